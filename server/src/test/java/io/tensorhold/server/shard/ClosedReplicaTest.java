package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * A replica that is closed while others use it, as it is when its shard moves to another server.
 */
class ClosedReplicaTest {
  private static final int BLOCK = 1024;
  private static final int BLOCKS = 16;
  private static final int DIM = 4;
  private static final int ROWS = 600;
  private static final int ROUNDS = 20;
  private static final long BUDGET = 64 << 20;
  private static final ParameterRecord TENSOR =
      new ParameterRecord(7, DType.F32, Codec.F32, (long) BLOCKS * BLOCK, BLOCK, null);
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          8,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          null,
          new TableSettings(DIM, Initializer.of("zeros", Map.of(), DIM), 0));

  @TempDir private Path folder;
  private long allocatedBefore;
  private RocksDbResources rocks;
  private long seq;

  @BeforeEach
  void start() {
    allocatedBefore = OffHeap.allocated();
    rocks = new RocksDbResources(1 << 20);
  }

  @AfterEach
  void everyByteIsGivenBack() {
    rocks.close();
    assertThat(OffHeap.allocated()).isEqualTo(allocatedBefore);
  }

  private ReplayedShard open() {
    return new ReplayedShard(folder, BUDGET, rocks);
  }

  private List<byte[]> log() {
    return List.of(
        EntryFormat.register(TENSOR),
        EntryFormat.register(TABLE),
        EntryFormat.of(List.of(blocks(), rows(1))));
  }

  private byte[] blocks() {
    List<Part> parts = new ArrayList<>();
    for (int i = 0; i < BLOCKS; i++) {
      parts.add(new Part(TENSOR.id(), i, Codec.F32, 4 * BLOCK, new int[0]));
    }
    MemorySegment values = MemorySegment.ofArray(new float[BLOCKS * BLOCK]);
    return EntryFormat.push(
        new BlockPush(List.of(new Tag(1, ++seq, 0)), Operation.ASSIGN, parts, values));
  }

  private byte[] rows(float value) {
    long[] keys = new long[ROWS];
    float[] values = new float[ROWS * DIM];
    for (int i = 0; i < ROWS; i++) {
      keys[i] = i;
      values[i * DIM] = value;
    }
    return EntryFormat.step(
        null,
        new RowPush(
            new Tag(1, ++seq, 0),
            Operation.ASSIGN,
            TABLE.id(),
            Codec.F32,
            keys,
            MemorySegment.ofArray(values)));
  }

  private static void replay(ReplayedShard shard, List<byte[]> log) {
    for (long i = shard.state.appliedIndex() + 1; i < log.size(); i++) {
      shard.apply(log, i);
    }
  }

  /** RocksDB would end the process. */
  @Test
  void readsAreRefusedWhileAReplicaIsClosed() throws Exception {
    AtomicReference<ShardState> target = new AtomicReference<>();
    AtomicLong refused = new AtomicLong();
    try (ExecutorService readers = Executors.newFixedThreadPool(4)) {
      List<Future<?>> all = new ArrayList<>();
      for (int round = 0; round < ROUNDS; round++) {
        ReplayedShard shard = open();
        if (round == 0) {
          replay(shard, log());
          shard.flush();
        }
        target.set(shard.state);
        AtomicLong reads = new AtomicLong();
        for (int reader = 0; reader < 4; reader++) {
          int first = reader * BLOCKS / 4;
          all.add(readers.submit(() -> readUntilRefused(target.get(), first, reads, refused)));
        }
        while (reads.get() < BLOCKS / 2) {
          Thread.onSpinWait();
        }
        shard.close();
      }
      for (Future<?> one : all) {
        one.get();
      }
    }
    assertThat(refused).hasValue(4L * ROUNDS);
  }

  private static void readUntilRefused(
      ShardState state, int first, AtomicLong reads, AtomicLong refused) {
    for (int i = first; ; i++) {
      try {
        state.read(TENSOR, i % BLOCKS).release();
        reads.incrementAndGet();
      } catch (Refusal closed) {
        refused.incrementAndGet();
        return;
      }
    }
  }

  @Test
  void closedReplicaRefusesWhateverReadsItsState() {
    ReplayedShard shard = open();
    replay(shard, log());
    ShardState state = shard.state;
    RowScan scan = state.rows().scan(TABLE, 0);
    shard.close();
    long[] keys = {1};
    try (Arena arena = Arena.ofConfined()) {
      MemorySegment out = arena.allocate(4 * DIM);
      List<ThrowingCallable> uses =
          List.of(
              () -> shard.apply(log(), 2),
              () -> state.read(TENSOR, 0),
              () -> state.read(TENSOR, 0, 1),
              () -> state.unchanged(TENSOR, 0, 1, 0),
              () -> state.seal(7, 1),
              () -> state.stored(TENSOR, 1),
              () -> state.checksum(),
              () -> state.parameters(),
              () -> state.parameter(7),
              () -> state.overlay().blocks(1, 7, 8),
              () -> state.overlay().ranks(7),
              () -> state.overlay().checkpoint(7),
              () -> state.overlay().freezeRows(1, 7, 8),
              () -> state.rows().read(TABLE, keys, 0, 1, Codec.F32, out, 0, null),
              () -> state.rows().scan(TABLE, 0),
              () -> state.rows().updatedBefore(0),
              () -> scan.next());
      for (ThrowingCallable use : uses) {
        assertThatThrownBy(use)
            .isInstanceOfSatisfying(
                Refusal.class,
                refusal -> assertThat(refusal.reason()).isEqualTo(Reason.UNAVAILABLE));
      }
    }
    scan.close();
    assertThat(state.memoryBytes()).isZero();
    assertThat(state.beginFlush()).isNull();
  }

  /** A flush must not say that it holds rows which it could not copy any more. */
  @Test
  void flushOfAClosedReplicaFailsAndLosesNothing() {
    List<byte[]> log = new ArrayList<>(log());
    ReplayedShard shard = open();
    replay(shard, log);
    shard.flush();
    log.add(EntryFormat.of(List.of(blocks(), rows(2))));
    replay(shard, log);
    ShardFlush flush = shard.state.beginFlush();
    assertThat(flush).isNotNull();
    log.add(blocks()); // so that the blocks being flushed are no longer the newest
    replay(shard, log);
    shard.state.close();
    assertThatThrownBy(flush::run).isInstanceOf(Refusal.class);
    shard.state.endFlush(flush, false);
    shard.close();
    try (ReplayedShard again = open();
        Arena arena = Arena.ofConfined()) {
      assertThat(again.state.appliedIndex()).isEqualTo(2);
      replay(again, log);
      MemorySegment out = arena.allocate(4 * DIM);
      long[] keys = {ROWS - 1};
      again.state.rows().read(TABLE, keys, 0, 1, Codec.F32, out, 0, null);
      assertThat(out.get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0)).isEqualTo(2);
    }
  }
}
