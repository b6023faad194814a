package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.Command.AppliedPushes;
import io.tensorhold.server.shard.command.Command.SessionRange;
import io.tensorhold.server.shard.command.Command.VersionChange.Kind;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterKind;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Member;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.metadata.StepTable;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.wire.RowRange;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.RepetitionInfo;
import org.junit.jupiter.api.io.TempDir;

/**
 * Entries of all kinds in any order, as no leader would write them: pushes to parameters that don't
 * exist or have another shape, steps of ranks that nobody claimed, copies from versions that were
 * never sealed. What can't be applied is answered, alike on all replicas, and the log goes on.
 */
@org.junit.jupiter.api.Tag("long")
class AnyOrderTest {
  private static final int BLOCK = 256;
  private static final int DIM = 4;
  private static final int IDS = 8;

  @TempDir private Path folder;
  private Random random = new Random(0);
  private long seq;
  private final Set<Outcome> outcomes = EnumSet.noneOf(Outcome.class);

  @RepeatedTest(10)
  void noEntryEndsTheLog(RepetitionInfo repetition) {
    long seed = repetition.getCurrentRepetition();
    long allocated = OffHeap.allocated();
    random = new Random(seed);
    List<byte[]> log = new ArrayList<>();
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard lives = new ReplayedShard(folder.resolve("lives"), 64 << 20, rocks);
        ReplayedShard tiny = new ReplayedShard(folder.resolve("tiny"), 2500, rocks);
        ReplayedShard killed = new ReplayedShard(folder.resolve("killed"), 64 << 20, rocks)) {
      for (int index = 0; index < 1000; index++) {
        byte[] command = command(index);
        log.add(command);
        if (tiny.state.pressure() == FlushPressure.NOW) {
          tiny.flush();
        }
        byte[] outcome = apply(lives, command, index);
        assertThat(apply(tiny, command, index)).as("seed %d, %d", seed, index).isEqualTo(outcome);
        outcomes.add(Outcome.of(outcome[0]));
        if (index % 20 == 0) {
          killed.replayOrNot(random, log, index);
        }
      }
      killed.replay(log, log.size() - 1);
      long expected = lives.state.checksum();
      assertThat(tiny.state.checksum()).as("tiny, seed %d", seed).isEqualTo(expected);
      assertThat(killed.state.checksum()).as("killed, seed %d", seed).isEqualTo(expected);
      assertThat(outcomes).contains(Outcome.APPLIED, Outcome.DUPLICATE, Outcome.INVALID);
      byte[] last = EntryFormat.register(tensor(IDS + 10, "", List.of()));
      assertThat(apply(lives, last, log.size())).containsExactly(Outcome.APPLIED.id);
    }
    assertThat(OffHeap.allocated()).isEqualTo(allocated);
  }

  private static byte[] apply(ReplayedShard shard, byte[] command, long index) {
    List<ByteBuffer> entry = List.of(ByteBuffer.wrap(command));
    if (shard.state.deletesRows(entry)) {
      shard.endFlush();
    }
    return shard.state.apply(1, index, entry);
  }

  private byte[] command(long index) {
    return switch (random.nextInt(24)) {
      case 0, 1, 2 -> EntryFormat.register(record(id()));
      case 3 -> random.nextInt(4) > 0 ? EntryFormat.compare() : drop();
      case 4 -> put();
      case 5 -> EntryFormat.claim(model(), rank(), session(), random.nextBoolean(), step());
      case 6 -> EntryFormat.steps(model(), steps());
      case 7 -> EntryFormat.time(random.nextLong());
      case 8 -> version(random.nextInt(3) > 0);
      case 9 -> EntryFormat.take(id(), version(), random.nextInt(4) - 1, random.nextInt(5) - 1);
      case 10 -> EntryFormat.takeRows(new Command.TakeRows(id(), keys()));
      case 11 -> putRows();
      case 12 -> evict(index);
      case 13 -> random.nextInt(8) > 0 ? pushes() : forget();
      case 14, 15, 16 -> EntryFormat.step(null, rowPush(1));
      case 17, 18 -> {
        int tags = 1 + random.nextInt(3);
        yield EntryFormat.step(stepPart(tags, true), rowPush(tags));
      }
      case 19, 20, 21 -> {
        int tags = 1 + random.nextInt(3);
        yield EntryFormat.step(stepPart(tags, false), blockPush(tags));
      }
      default -> EntryFormat.push(blockPush(1));
    };
  }

  private long id() {
    return 1L + random.nextInt(IDS);
  }

  /** The first parameter of one of two models, or another one. */
  private long model() {
    return random.nextInt(8) == 0 ? id() : random.nextBoolean() ? 1 : 5;
  }

  private int rank() {
    return random.nextInt(3);
  }

  private long session() {
    long count = 1L + random.nextInt(4);
    return random.nextInt(4) == 0
        ? count
        : SessionNumber.untagged(count, random.nextBoolean(), random.nextInt(2));
  }

  private long step() {
    return 1 + random.nextInt(4) + seq / 100;
  }

  private long version() {
    return 1 + random.nextInt(3) + seq / 200;
  }

  private ParameterRecord record(long id) {
    return switch ((int) id) {
      case 1 -> tensor(id, "sgd", List.of());
      case 2 -> tensor(id, "adam", List.of());
      case 3 -> table(id, "adagrad", List.of());
      case 4 -> tensor(id, "lamb", List.of());
      case 5 -> tensor(id, "sgd", List.of(new ForkParent(1, version(), random.nextBoolean())));
      case 6 -> tensor(id, "", List.of());
      case 7 -> table(id, "adagrad", List.of(new ForkParent(3, version(), false)));
      default -> table(id, "", List.of());
    };
  }

  private static @Nullable UpdateRule rule(String optimizer) {
    return optimizer.isEmpty() ? null : UpdateRule.of(Optimizer.of(optimizer, Map.of()));
  }

  private static ParameterRecord tensor(long id, String optimizer, List<ForkParent> parents) {
    UpdateRule rule = rule(optimizer);
    return new ParameterRecord(
        id, DType.F32, Codec.F32, 3 * BLOCK, BLOCK, rule, ParameterKind.Tensor.DENSE, parents);
  }

  private static ParameterRecord table(long id, String optimizer, List<ForkParent> parents) {
    TableSettings settings = new TableSettings(DIM, Initializer.of("normal", Map.of(), DIM), id);
    UpdateRule rule = rule(optimizer);
    return new ParameterRecord(id, DType.F32, Codec.F32, 0, 262_144, rule, settings, parents);
  }

  private byte[] drop() {
    long first = id();
    return EntryFormat.drop(first, first + random.nextInt(3));
  }

  private byte[] version(boolean seals) {
    long first = model();
    Kind kind = !seals ? Kind.DELETE : random.nextBoolean() ? Kind.SEAL : Kind.SEAL_COMPARING;
    return EntryFormat.version(new Command.VersionChange(kind, version(), first, first + 3));
  }

  private byte[] put() {
    ParameterRecord parameter = tensor(id(), random.nextBoolean() ? "sgd" : "adam", List.of());
    MemorySegment block = MemorySegment.ofArray(new byte[(int) parameter.blockBytes(0)]);
    BlockLayout.clear(
        block, Codec.F32.id(), BLOCK, parameter.weightBytes(0), parameter.stateBytes(0));
    LogEntry entry = LogEntry.put(new BlockKey(parameter.id(), random.nextInt(5) - 1), block);
    try {
      byte[] bytes = new byte[entry.size()];
      ByteBuffer all = ByteBuffer.wrap(bytes);
      entry.pieces().forEach(piece -> all.put(piece.duplicate()));
      return bytes;
    } finally {
      entry.release();
    }
  }

  private byte[] putRows() {
    long[] keys = keys();
    int rowBytes = table(1, random.nextBoolean() ? "adagrad" : "", List.of()).rowBytes();
    MemorySegment rows = MemorySegment.ofArray(new byte[keys.length * rowBytes]);
    return EntryFormat.putRows(new Command.PutRows(id(), keys, rows));
  }

  private byte[] evict(long index) {
    long[] keys = keys();
    long[] indexes = random.longs(keys.length, 0, index + 1).toArray();
    return EntryFormat.evict(
        new Command.EvictRows(id(), random.nextLong(index + 1), keys, indexes));
  }

  private byte[] pushes() {
    long[] seqs = random.longs(random.nextInt(3), seq, seq + 9).distinct().sorted().toArray();
    return EntryFormat.pushes(List.of(new AppliedPushes(session(), seq, seqs)));
  }

  private byte[] forget() {
    long session = SessionNumber.untagged(1 + random.nextInt(4), true, random.nextInt(2));
    return EntryFormat.forget(List.of(SessionRange.of(session)));
  }

  /** Steps as a checkpoint of another shard has them, or what is left of them. */
  private byte[] steps() {
    StepTable table = new StepTable();
    for (int i = 0; i < 4; i++) {
      StepPart step = stepPart(1, false).with(null);
      BlockPush push = blockPush(1);
      if (table.rejection(step, push) == null) {
        table.applied(step, push);
      }
    }
    byte[] bytes = table.toBytes(1);
    return random.nextInt(4) > 0 ? bytes : Arrays.copyOf(bytes, bytes.length / 2);
  }

  /** A few keys, in order with few exceptions. */
  private long[] keys() {
    long[] keys = random.longs(random.nextInt(6), 0, 12).distinct().toArray();
    if (random.nextInt(8) > 0) {
      Arrays.sort(keys);
    }
    return keys;
  }

  private List<Tag> tags(int count) {
    return IntStream.range(0, count)
        .mapToObj(i -> new Tag(session(), random.nextInt(9) == 0 ? seq : ++seq, 1))
        .toList();
  }

  private Operation operation() {
    Operation[] all = Operation.values();
    return random.nextBoolean() ? Operation.GRADIENT : all[random.nextInt(all.length)];
  }

  private Map<String, Double> hyper() {
    return random.nextInt(6) > 0
        ? Map.of()
        : Map.of(random.nextBoolean() ? "lr" : "alpha", random.nextDouble() - 0.2);
  }

  private RowPush rowPush(int tags) {
    long[] keys = keys();
    int missing = random.nextInt(12) == 0 ? 1 : 0;
    MemorySegment values = MemorySegment.ofArray(new byte[4 * DIM * keys.length + missing]);
    return new RowPush(tags(tags), operation(), id(), Codec.F32, keys, values, null).with(hyper());
  }

  private BlockPush blockPush(int tags) {
    List<Part> parts = new ArrayList<>();
    int bytes = 0;
    for (int left = random.nextInt(4); left > 0; left--) {
      int[] runs = random.nextInt(4) > 0 ? new int[0] : new int[] {random.nextInt(300), 4};
      int size = runs.length > 0 ? 16 : random.nextInt(12) > 0 ? 4 * BLOCK : 12;
      Codec codec = random.nextInt(12) > 0 ? Codec.F32 : Codec.Q8_0;
      Part part = new Part(id(), random.nextInt(14) % 4, codec, size, runs);
      parts.add(part.with(hyper()).at(random.nextInt(3) - 1));
      bytes += size;
    }
    return new BlockPush(tags(tags), operation(), parts, MemorySegment.ofArray(new byte[bytes]));
  }

  private StepPart stepPart(int tags, boolean ofRows) {
    int parts = 1 + random.nextInt(3);
    int part = random.nextInt(parts);
    boolean numbered = random.nextInt(3) == 0;
    List<Message> messages =
        IntStream.range(0, tags)
            .mapToObj(i -> new Message(rank(), part, parts, random.nextInt(3)))
            .toList();
    boolean together = random.nextBoolean();
    List<Member> members =
        together && !numbered ? List.of(new Member(rank(), session())) : List.of();
    List<BlockKey> absent =
        numbered || random.nextBoolean() ? List.of() : List.of(new BlockKey(id(), 1));
    RowRange range =
        ofRows && !numbered && random.nextBoolean()
            ? new RowRange(id(), 0, random.nextLong())
            : null;
    ScaleFactors factors =
        switch (random.nextInt(4)) {
          case 0 -> ScaleFactors.scale(random.nextFloat());
          case 1 -> new ScaleFactors(1, new float[] {1, 1, 1, random.nextFloat()});
          default -> null;
        };
    return new StepPart(
        model(), step(), together, members, messages, absent, range, factors, numbered);
  }
}
