package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.Rounding;
import io.tensorhold.numerics.Schedule;
import io.tensorhold.numerics.StateCodec;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.shard.command.Command.TakeRows;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.row.RowHistograms;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Random;
import java.util.TreeMap;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Walks over rows that are on disk, in memory, on their way between them, and in the overlay. */
class RowScanTest {
  private static final int DIM = 6;
  private static final long TERM = 1;
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          7,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          new UpdateRule(
              Optimizer.of("adam", Map.of("lr", 1.0)),
              Schedule.CONSTANT,
              0,
              0,
              StateCodec.F32,
              Rounding.NEAREST),
          new TableSettings(DIM, Initializer.of("zeros", Map.of(), DIM), 7));

  @TempDir private Path folder;
  private final RocksDbResources rocks = new RocksDbResources(4 << 20);
  private final Random random = new Random(5);
  private long allocatedBefore;
  private ReplayedShard shard;
  private long seq;

  @BeforeEach
  void start() {
    allocatedBefore = OffHeap.allocated();
    shard = new ReplayedShard(folder.resolve("a"), 32 << 10, rocks);
    apply(shard, EntryFormat.register(TABLE));
  }

  @AfterEach
  void everyByteIsGivenBack() {
    shard.close();
    rocks.close();
    assertThat(OffHeap.allocated()).isEqualTo(allocatedBefore);
  }

  private static void apply(ReplayedShard to, byte[] command) {
    if (to.state.pressure() != FlushPressure.NONE) {
      to.flush();
    }
    byte[] done =
        to.state.apply(TERM, to.state.appliedIndex() + 1, List.of(ByteBuffer.wrap(command)));
    assertThat(Outcome.of(done[0])).isEqualTo(Outcome.APPLIED);
  }

  private RowPush command(Operation operation, float value, long... keys) {
    MemorySegment values = MemorySegment.ofArray(new byte[4 * DIM * keys.length]);
    for (int i = 0; i < DIM * keys.length; i++) {
      values.set(F32, 4L * i, value);
    }
    seq++;
    return new RowPush(new Tag(1, seq, seq), operation, TABLE.id(), Codec.F32, keys, values);
  }

  private void push(float value, long... keys) {
    apply(shard, EntryFormat.step(null, command(Operation.ASSIGN, value, keys)));
  }

  private static long[] keys(long from, long to) {
    return LongStream.range(from, to).toArray();
  }

  /** First values of the rows of a walk. */
  private static void take(RowScan scan, int count, NavigableMap<Long, Float> into) {
    MemorySegment row = MemorySegment.ofArray(new byte[4 * DIM]);
    for (int i = 0; i < count; i++) {
      scan.weights(i, Codec.F32, row, 0);
      assertThat(into.isEmpty() || into.lastKey() < scan.key(i)).isTrue();
      into.put(scan.key(i), row.get(F32, 0));
    }
  }

  private static NavigableMap<Long, Float> all(ReplayedShard of, long from) {
    TreeMap<Long, Float> rows = new TreeMap<>();
    try (RowScan scan = of.state.rows().scan(TABLE, from)) {
      for (int count = scan.next(); count > 0; count = scan.next()) {
        take(scan, count, rows);
      }
    }
    return rows;
  }

  @Test
  void everyRowIsScannedOnceDuringAFlush() {
    TreeMap<Long, Float> expected = new TreeMap<>();
    for (int i = 0; i < 40; i++) {
      long[] some = random.longs(60, -3000, 3000).distinct().sorted().toArray();
      push(i, some);
      for (long key : some) {
        expected.put(key, (float) i);
      }
    }
    assertThat(all(shard, Long.MIN_VALUE)).isEqualTo(expected);
    assertThat(all(shard, 17)).isEqualTo(expected.tailMap(17L));
    TreeMap<Long, Float> met = new TreeMap<>();
    try (RowScan scan = shard.state.rows().scan(TABLE, Long.MIN_VALUE)) {
      int count = scan.next();
      while (count > 0) {
        take(scan, count, met);
        shard.flush();
        push(1000, keys(4000 + met.size(), 4100 + met.size())); // pushes the others out
        count = scan.next();
      }
    }
    assertThat(met.headMap(3000L)).isEqualTo(expected);
  }

  /** A read across many deleted rows can outlast each pause between two flushes. */
  @Test
  void aPageThatAFlushOvertakesIsNotReadAgainAndHasThePresentValues() throws Exception {
    push(1, 1, 2, 3);
    shard.flush();
    push(1, 4);
    TreeMap<Long, Float> met = new TreeMap<>();
    try (RowScan scan = shard.state.rows().scan(TABLE, Long.MIN_VALUE)) {
      Thread reader = new Thread(() -> take(scan, scan.next(), met));
      ShardState lock = shard.state;
      synchronized (lock) {
        reader.start();
        SingleServerNode.until("the read", () -> reader.getState() == Thread.State.BLOCKED);
        push(2, 2);
        for (long key = 1000; key < 4000; key += 100) { // push the others out of memory
          push(9, keys(key, key + 100));
        }
        shard.flush();
      }
      reader.join();
    }
    assertThat(met).isEqualTo(Map.of(1L, 1f, 2L, 2f, 3L, 1f, 4L, 1f));
  }

  @Test
  void scanContainsRowsOfTheOverlay() {
    push(1, keys(0, 300));
    shard.flush();
    RowPush beside = command(Operation.ASSIGN, 2, 5, 299, 700);
    shard.state.overlay().push(TERM, TABLE.id(), beside, null, Map.of(TABLE.id(), TABLE));
    NavigableMap<Long, Float> met = all(shard, Long.MIN_VALUE);
    assertThat(met).hasSize(301).containsEntry(4L, 1f).containsEntry(5L, 2f);
    assertThat(met).containsEntry(299L, 2f).containsEntry(700L, 2f);
  }

  @Test
  void scanOfAnEmptyTableIsEmpty() {
    assertThat(all(shard, Long.MIN_VALUE)).isEmpty();
    push(1, Long.MIN_VALUE, Long.MAX_VALUE);
    assertThat(all(shard, Long.MIN_VALUE)).hasSize(2);
    assertThat(all(shard, Long.MAX_VALUE)).hasSize(1);
  }

  @Test
  void restoredRowsHaveTheirOptimizerStateAndSteps() {
    for (int i = 0; i < 3; i++) {
      apply(shard, EntryFormat.step(null, command(Operation.GRADIENT, 0.5f + i, keys(0, 400))));
      apply(shard, EntryFormat.step(null, command(Operation.GRADIENT, -i, keys(100, 200))));
    }
    int bytes = TABLE.restoredRowBytes();
    try (ReplayedShard other = new ReplayedShard(folder.resolve("b"), 1 << 20, rocks);
        RowHistograms sums = new RowHistograms(TABLE, Kernels.best())) {
      apply(other, EntryFormat.register(TABLE));
      try (RowScan scan = shard.state.rows().scan(TABLE, Long.MIN_VALUE)) {
        for (int count = scan.next(); count > 0; count = scan.next()) {
          long[] keys = new long[count];
          MemorySegment rows = MemorySegment.ofArray(new byte[count * bytes]);
          for (int i = 0; i < count; i++) {
            keys[i] = scan.key(i);
            scan.whole(i, rows, (long) i * bytes);
            scan.sum(i, sums);
          }
          seq++;
          Tag tag = new Tag(1, seq, seq);
          apply(
              other,
              EntryFormat.step(
                  null, new RowPush(tag, Operation.RESTORE, TABLE.id(), Codec.F32, keys, rows)));
        }
      }
      assertThat(all(other, Long.MIN_VALUE)).hasSize(400).isEqualTo(all(shard, Long.MIN_VALUE));
      byte[] next = EntryFormat.step(null, command(Operation.GRADIENT, 0.25f, keys(50, 150)));
      apply(shard, next);
      apply(other, next);
      assertThat(all(other, Long.MIN_VALUE)).isEqualTo(all(shard, Long.MIN_VALUE));
      assertThat(sums.rows()).isEqualTo(400);
      assertThat(sums.steps()).containsOnly(Map.entry(1, 300L), Map.entry(2, 100L));
      assertThat(sums.noSteps() + sums.zero() + sums.nonfinite()).isZero();
      assertThat(sums.norms().values().stream().mapToLong(Long::longValue).sum()).isEqualTo(400);
    }
  }

  @Test
  void restoreOfAnotherSizeIsInvalid() {
    MemorySegment short1 = MemorySegment.ofArray(new byte[TABLE.restoredRowBytes() - 1]);
    RowPush wrong =
        new RowPush(new Tag(1, 1, 1), Operation.RESTORE, TABLE.id(), Codec.F32, keys(0, 1), short1);
    byte[] done =
        shard.state.apply(TERM, 1, List.of(ByteBuffer.wrap(EntryFormat.step(null, wrong))));
    assertThat(Outcome.of(done[0])).isEqualTo(Outcome.INVALID);
    assertThat(all(shard, Long.MIN_VALUE)).isEmpty();
  }

  @Test
  void keptRowThatIsOnDiskAndStillInMemoryIsCountedOnce() {
    push(1, 1, 2, 3);
    apply(shard, EntryFormat.version(VersionChange.seal(1, TABLE.id(), TABLE.id())));
    push(2, 1);
    shard.beginFlush();
    shard.endFlush(true, false);
    push(2, 2);
    List<Long> counted = new ArrayList<>();
    shard.state.rows().forEachOwn(TABLE, (key, _, _) -> counted.add(key));
    assertThat(counted).containsExactlyInAnyOrder(1L, 2L, 3L, 1L, 2L);
  }

  @Test
  void scanOfAForkOutlastsTheFlushThatFreesItsDeletedBase() {
    TableSettings settings = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 1);
    var base = new ParameterRecord(1, DType.F32, Codec.F32, 0, 256, null, settings);
    var parents = List.of(new ForkParent(1, 1, false));
    var fork = new ParameterRecord(2, DType.F32, Codec.F32, 0, 256, null, settings, parents);
    long[] keys = keys(0, 2000);
    MemorySegment values = MemorySegment.ofArray(new float[keys.length]);
    var assign = new RowPush(new Tag(2, 1, 1), Operation.ASSIGN, 1, Codec.F32, keys, values);
    try (ReplayedShard own = new ReplayedShard(folder.resolve("b"), 64 << 20, rocks)) {
      apply(own, EntryFormat.register(base));
      apply(own, EntryFormat.step(null, assign));
      apply(own, EntryFormat.version(VersionChange.seal(1, 1, 1)));
      apply(own, EntryFormat.register(fork));
      own.flush();
      try (RowScan scan = own.state.rows().scan(fork, 0, Long.MIN_VALUE)) {
        int seen = scan.next();
        apply(own, EntryFormat.takeRows(new TakeRows(2, keys)));
        apply(own, EntryFormat.take(2, 1, 0, 0));
        apply(own, EntryFormat.drop(1, 1));
        ShardFlush flush = own.state.beginFlush();
        flush.run();
        seen += scan.next();
        own.state.endFlush(flush, true);
        for (int page = scan.next(); page > 0; page = scan.next()) {
          seen += page;
        }
        assertThat(seen).isEqualTo(keys.length);
      }
    }
  }
}
