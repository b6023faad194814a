package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.PendingFlatten;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.ParameterRecords;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.Command.EvictRows;
import io.tensorhold.server.shard.command.Command.TakeRows;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.wire.ShardHash;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.IntPredicate;
import java.util.function.LongConsumer;
import java.util.stream.IntStream;

/**
 * Copies to a fork the blocks and rows that it reads in a deleted version. The version is freed
 * once no fork depends on it.
 */
final class FlattenTask implements CleanupTask {
  private final PendingFlatten due;
  private final List<ParameterRecord> heirs;
  private final int shards;

  /** The id whose hash places the blocks of each heir. */
  private final Map<Long, Long> placedAs = new HashMap<>();

  FlattenTask(PendingFlatten due, int shards) {
    Model fork = due.fork().created();
    for (ParameterSpec one : fork.getSpec().getParametersList()) {
      placedAs.put(one.getId(), one.getPlacedAs() == 0 ? one.getId() : one.getPlacedAs());
    }
    this.shards = shards;
    this.due = due;
    this.heirs =
        ParameterRecords.of(fork).values().stream()
            .filter(parameter -> parameter.parent(due.version()) != null)
            .toList();
  }

  @Override
  public String name() {
    return "take over version %d by model %d".formatted(due.version(), due.fork().id());
  }

  @Override
  public String describe() {
    return "flatten the fork %s (id %d), which reads the deleted version with id %d"
        .formatted(due.fork().name(), due.fork().id(), due.version());
  }

  @Override
  public boolean done(ShardLog shard) {
    return heirs.stream().noneMatch(heir -> dependsOnVersion(shard, heir));
  }

  private boolean dependsOnVersion(ShardLog shard, ParameterRecord heir) {
    ParameterRecord known = shard.state().parameter(heir.id());
    return known == null ? isPlacedOn(shard.shard(), heir) : known.parent(due.version()) != null;
  }

  /** Other shards get no record of it: the catalog's limit counts one for a small tensor. */
  private boolean isPlacedOn(int shard, ParameterRecord heir) {
    long id = Objects.requireNonNull(placedAs.get(heir.id()));
    return heir.isTable()
        || IntStream.range(0, heir.blocks())
            .anyMatch(block -> ShardHash.shard(id, block, shards) == shard);
  }

  /** Logs the commands of a shard, with as many blocks in an entry as pushes may touch. */
  @Override
  public void work(ShardLog shard, LongConsumer space) {
    long most = mostBytes(shard.state());
    Consumer<byte[]> log =
        entry -> {
          space.accept(most);
          shard.append(LogEntry.of(entry)).join();
        };
    List<byte[]> commands = new ArrayList<>();
    long touched = 0;
    int bytes = 0;
    for (ParameterRecord heir : heirs) {
      if (!dependsOnVersion(shard, heir)) {
        continue;
      }
      if (bytes > Limits.ENTRY_TARGET_BYTES) { // many small tensors
        append(log, commands);
        touched = 0;
        bytes = 0;
      }
      commands.add(EntryFormat.register(heir)); // changes nothing where the shard knows it
      bytes += commands.getLast().length;
      if (heir.isTable()) {
        append(log, commands);
        takeRows(shard, heir, log);
      }
      int from = 0;
      do {
        int to = from;
        while (to < heir.blocks() && touched < Limits.TOUCHED_BYTES) {
          touched += heir.blockBytes(to++);
        }
        commands.add(EntryFormat.take(heir.id(), due.version(), from, to));
        bytes += commands.getLast().length;
        from = to;
        if (touched >= Limits.TOUCHED_BYTES) {
          append(log, commands);
          touched = 0;
        }
      } while (from < heir.blocks());
    }
    append(log, commands);
  }

  /** An estimate of what an entry copies at most. */
  private long mostBytes(ShardState shard) {
    long bytes = 0;
    for (ParameterRecord heir : heirs) {
      if (heir.isTable()) {
        bytes += shard.rowBytes(Objects.requireNonNull(heir.parent(due.version())).parameter());
      } else if (heir.blocks() > 0) {
        bytes += heir.blocks() * heir.blockBytes(0);
      }
    }
    return Math.min(bytes, Limits.TOUCHED_BYTES);
  }

  private void takeRows(ShardLog shard, ParameterRecord heir, Consumer<byte[]> log) {
    ForkParent parent = Objects.requireNonNull(heir.parent(due.version()));
    ParameterRecord source = shard.state().parameter(parent.parameter());
    if (source == null) {
      return;
    }
    TakenRows taken = new TakenRows(log, heir);
    boolean hiding = heir.parents().size() > 1; // tombstones hide the rows of parents that stay
    // What the source inherits, the heir reads in those parents itself, or has taken from them.
    try (RowScan own = shard.state().rows().scanOwn(source, due.version())) {
      taken.addAll(own, i -> hiding || !own.evicted(i));
    }
    taken.log();
  }

  /** Keys that a fork takes over, in order, logged as many at a time as pushes may touch. */
  private static final class TakenRows {
    private final Consumer<byte[]> log;
    private final ParameterRecord heir;
    private final long[] keys;
    private int count;

    TakenRows(Consumer<byte[]> log, ParameterRecord heir) {
      this.log = log;
      this.heir = heir;
      this.keys = new long[Math.clamp(Limits.TOUCHED_BYTES / heir.rowBytes(), 1, EvictRows.MOST)];
    }

    void addAll(RowScan scan, IntPredicate wanted) {
      for (int found = scan.next(); found > 0; found = scan.next()) {
        for (int i = 0; i < found; i++) {
          if (wanted.test(i)) {
            keys[count++] = scan.key(i);
          }
          if (count == keys.length) {
            log();
          }
        }
      }
    }

    void log() {
      if (count > 0) {
        TakeRows command = new TakeRows(heir.id(), Arrays.copyOf(keys, count));
        log.accept(EntryFormat.takeRows(command));
        count = 0;
      }
    }
  }

  private static void append(Consumer<byte[]> log, List<byte[]> commands) {
    if (!commands.isEmpty()) {
      log.accept(EntryFormat.of(commands));
      commands.clear();
    }
  }

  @Override
  public CatalogCommand over() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getTakenOverBuilder().setModelId(due.fork().id()).setVersion(due.version());
    return command.build();
  }
}
