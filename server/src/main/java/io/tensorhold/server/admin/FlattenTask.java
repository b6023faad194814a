package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.PendingFlatten;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.ParameterRecords;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.StoredBlocks;
import io.tensorhold.server.shard.command.Command.EvictRows;
import io.tensorhold.server.shard.command.Command.TakeRows;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.training.ForkedSteps;
import io.tensorhold.wire.ShardHash;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.LongConsumer;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * Copies to a fork the blocks and rows that it reads in a deleted version. The version is freed
 * once no fork depends on it.
 */
final class FlattenTask implements CleanupTask {
  private static final int PAGE_BLOCKS = 1024;

  /** A run ends where a shard lacks so many of the blocks that it would have on average. */
  private static final int GAP_BLOCKS = 16;

  /** A count of what is left is used for so many times as long as it took, and at least 5 s. */
  private static final int COUNT_PAUSES = 100;

  private static final long COUNT_PAUSE_NANOS = 5_000_000_000L;

  private final PendingFlatten due;
  private final CatalogState catalog;
  private final List<ParameterRecord> heirs;
  private final int shards;

  /** The id whose hash places the blocks of each heir. */
  private final Map<Long, Long> placedAs = new HashMap<>();

  /** A table on a shard, in a term of its leader. */
  private record Place(int shard, long term, long heir) {}

  /** The last key that was taken over: after a failure, the work goes on from there. */
  private final Map<Place, Long> reached = new ConcurrentHashMap<>();

  /** What a shard had left to copy; that only gets less. */
  private record Rest(long bytes, long validUntil) {}

  private final Map<Integer, Rest> rests = new ConcurrentHashMap<>();

  FlattenTask(PendingFlatten due, CatalogState catalog) {
    this.catalog = catalog;
    this.shards = catalog.map().getShardCount();
    this.due = due;
    this.heirs = due.fork().inspect(this::findHeirs);
  }

  PendingFlatten due() {
    return due;
  }

  private List<ParameterRecord> findHeirs(Model fork) {
    for (ParameterSpec one : fork.getSpec().getParametersList()) {
      placedAs.put(one.getId(), one.getPlacedAs() == 0 ? one.getId() : one.getPlacedAs());
    }
    return ParameterRecords.of(fork).values().stream()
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
    return known == null
        ? !isDeleted(shard, heir) && isPlacedOn(shard.shard(), heir)
        : known.parent(due.version()) != null;
  }

  private static boolean isDeleted(ShardLog shard, ParameterRecord heir) {
    return shard.state().dropped(heir.id(), heir.id());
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
  public void work(ShardLog shard, Space space) {
    var _ = space.admit(mostBytes(shard.state())); // before the fence: hundreds may be waiting
    shard.fence().join(); // what is copied is listed here: a new leader may not have applied it yet
    Runnable requireSpace = space.admit(mostBytes(shard.state()));
    Entries entries =
        new Entries(
            entry -> {
              requireSpace.run();
              rests.remove(shard.shard());
              shard.append(LogEntry.of(entry)).join();
            });
    ForkedSteps.keep(due.fork().inspect(fork -> fork), catalog, shard.state())
        .forEach(claim -> entries.add(claim, 0));
    for (ParameterRecord heir : heirs) {
      if (dependsOnVersion(shard, heir)) {
        entries.add(EntryFormat.register(heir), 0); // changes nothing where the shard knows it
        ForkParent parent = Objects.requireNonNull(heir.parent(due.version()));
        ParameterRecord source = shard.state().parameter(parent.parameter());
        if (source != null && heir.isTable()) {
          entries.log();
          takeRows(shard, heir, source, entries.log);
        } else if (source != null) {
          takeBlocks(shard, heir, source, entries);
        }
        entries.add(EntryFormat.take(heir.id(), due.version(), heir.blocks(), heir.blocks()), 0);
      }
    }
    entries.log();
  }

  /**
   * Takes the runs of blocks that the source stores. A shard looks up each index of a command, and
   * a tensor can have 2³¹ of which few were ever written.
   */
  private void takeBlocks(
      ShardLog shard, ParameterRecord heir, ParameterRecord source, Entries entries) {
    StoredBlocks stored = shard.state().stored(source, PAGE_BLOCKS);
    while (stored.block() < heir.blocks() && !isDeleted(shard, heir)) {
      int from = stored.block();
      int to;
      long touched;
      do {
        to = stored.block() + 1;
        touched = (to - from) * heir.blockBytes(from);
        stored.take(new HashMap<>());
      } while (stored.block() < Math.min(heir.blocks(), to + (long) GAP_BLOCKS * shards)
          && (stored.block() + 1 - from) * heir.blockBytes(from) <= entries.room());
      entries.add(EntryFormat.take(heir.id(), due.version(), from, to), touched);
    }
  }

  /** Commands that are logged together. */
  private static final class Entries {
    private final Consumer<byte[]> log;
    private final List<byte[]> commands = new ArrayList<>();
    private long touched;
    private int bytes;

    Entries(Consumer<byte[]> log) {
      this.log = log;
    }

    /** Bytes of blocks that the next command may touch. */
    long room() {
      return Limits.TOUCHED_BYTES - touched;
    }

    void add(byte[] command, long touches) {
      commands.add(command);
      touched += touches;
      bytes += command.length;
      if (room() <= 0 || bytes > Limits.ENTRY_TARGET_BYTES) {
        log();
      }
    }

    void log() {
      if (!commands.isEmpty()) {
        log.accept(EntryFormat.of(commands));
      }
      commands.clear();
      touched = 0;
      bytes = 0;
    }
  }

  /** Bytes that a replica has yet to copy, at most; 0 while it can't be read. */
  long rest(ShardLog shard) {
    long begun = System.nanoTime();
    Rest rest = rests.get(shard.shard());
    if (rest == null || begun - rest.validUntil > 0) {
      long bytes = 0;
      try {
        for (ParameterRecord heir : heirs) {
          bytes += dependsOnVersion(shard, heir) ? rest(shard.state(), heir) : 0;
        }
      } catch (Refusal notReady) {
        return 0;
      }
      long now = System.nanoTime();
      rest = new Rest(bytes, now + Math.max(COUNT_PAUSE_NANOS, COUNT_PAUSES * (now - begun)));
      rests.put(shard.shard(), rest);
    }
    return rest.bytes;
  }

  /** A block is copied unless the fork has written it before its own first version. */
  private long rest(ShardState shard, ParameterRecord heir) {
    ParameterRecord source = sourceOf(shard, heir);
    if (source == null || heir.isTable()) {
      return rowBytes(shard, heir);
    }
    StoredBlocks inherited = shard.stored(source, PAGE_BLOCKS);
    StoredBlocks own = shard.stored(heir, PAGE_BLOCKS);
    long bytes = 0;
    for (int block; (block = inherited.block()) < heir.blocks(); inherited.take(new HashMap<>())) {
      Map<BlockKey, Boolean> keys = new HashMap<>();
      while (own.block() <= block) {
        own.take(own.block() == block ? keys : new HashMap<>());
      }
      if (keys.isEmpty() || keys.containsValue(false)) {
        bytes += heir.blockBytes(block);
      }
    }
    return bytes;
  }

  private @Nullable ParameterRecord sourceOf(ShardState shard, ParameterRecord heir) {
    return shard.parameter(Objects.requireNonNull(heir.parent(due.version())).parameter());
  }

  /**
   * What a copy of a table takes at most. Its source may have evicted the version's rows since, and
   * have less optimizer state in each.
   */
  private long rowBytes(ShardState shard, ParameterRecord heir) {
    ParameterRecord source = sourceOf(shard, heir);
    return source == null
        ? 0
        : Math.ceilDiv(shard.rowBytesWithKept(source.id()), source.rowBytes()) * heir.rowBytes();
  }

  /** An estimate of what an entry copies at most. */
  private long mostBytes(ShardState shard) {
    long bytes = 0;
    for (ParameterRecord heir : heirs) {
      if (heir.isTable()) {
        bytes += rowBytes(shard, heir);
      } else if (heir.blocks() > 0) {
        bytes += heir.blocks() * heir.blockBytes(0);
      }
    }
    return Math.min(bytes, Limits.TOUCHED_BYTES);
  }

  private void takeRows(
      ShardLog shard, ParameterRecord heir, ParameterRecord source, Consumer<byte[]> log) {
    Place place = new Place(shard.shard(), shard.leadership().term(), heir.id());
    long from = reached.getOrDefault(place, Long.MIN_VALUE);
    TakenRows taken = new TakenRows(log, heir, key -> reached.put(place, key));
    boolean hiding = heir.parents().size() > 1; // tombstones hide the rows of parents that stay
    // What the source inherits, the heir reads in those parents itself, or has taken from them.
    try (RowScan own = shard.state().rows().scanOwn(source, due.version(), from)) {
      for (int found = own.next(); found > 0 && !isDeleted(shard, heir); found = own.next()) {
        for (int i = 0; i < found; i++) {
          if (hiding || !own.evicted(i)) {
            taken.add(own.key(i));
          }
        }
      }
    }
    taken.log();
  }

  /** Keys that a fork takes over, in order, logged as many at a time as pushes may touch. */
  private static final class TakenRows {
    private final Consumer<byte[]> log;
    private final ParameterRecord heir;
    private final LongConsumer logged;
    private final long[] keys;
    private int count;

    TakenRows(Consumer<byte[]> log, ParameterRecord heir, LongConsumer logged) {
      this.logged = logged;
      this.log = log;
      this.heir = heir;
      this.keys = new long[Math.clamp(Limits.TOUCHED_BYTES / heir.rowBytes(), 1, EvictRows.MOST)];
    }

    void add(long key) {
      keys[count++] = key;
      if (count == keys.length) {
        log();
      }
    }

    void log() {
      if (count > 0) {
        TakeRows command = new TakeRows(heir.id(), Arrays.copyOf(keys, count));
        log.accept(EntryFormat.takeRows(command));
        logged.accept(keys[count - 1]);
        count = 0;
      }
    }
  }

  @Override
  public CatalogCommand over() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getTakenOverBuilder().setModelId(due.fork().id()).setVersion(due.version());
    return command.build();
  }
}
