package io.tensorhold.server.raft.statemachine;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.raft.log.LogHeap;
import io.tensorhold.server.raft.snapshot.NoPeers;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.DiskFaults;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import io.tensorhold.server.store.StoreScan;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** The disk is full for a while, or slow. */
@Timeout(60)
class FlushSchedulerTest {
  /** How often spare files were deleted. */
  private final AtomicInteger spares = new AtomicInteger();

  /** The applied index at each fsync of the log. */
  private final List<Long> synced = new CopyOnWriteArrayList<>();

  private final BlockingQueue<Runnable> merger = new LinkedBlockingQueue<>();

  private final LogHeap heap = new LogHeap(1 << 20, () -> 1);

  private FlushScheduler scheduler(
      RocksDbResources rocks,
      SnapshotFetcher fetches,
      ShardState state,
      Executor flusher,
      Runnable purge) {
    ShardResources resources =
        new ShardResources(
            rocks,
            new MemoryBudget(1 << 20, 1, () -> new long[1]),
            heap,
            new FlushPolicy(64L << 20, 0, () -> 0),
            flusher,
            new DurationHistogram(),
            new MergeScheduler(merger::add, Duration.ZERO, () -> Long.MAX_VALUE),
            flusher,
            flusher,
            fetches,
            () -> {
              throw new UnsupportedOperationException();
            });
    return new FlushScheduler(
        0,
        resources,
        () -> state,
        () -> synced.add(state.appliedIndex()),
        purge,
        spares::incrementAndGet,
        () -> false);
  }

  private static List<ByteBuffer> entry(byte[] command) {
    return List.of(ByteBuffer.wrap(command));
  }

  /** A full disk gets no flush. */
  @Test
  void failedSweepGoesOnWithoutAFlush(@TempDir Path directory) throws Exception {
    Path staging = directory.resolve("staging");
    BlockingQueue<Runnable> tasks = new LinkedBlockingQueue<>();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store = new ShardStore(directory.resolve("db"), staging, rocks, _ -> false);
        ShardState state = new ShardState(0, store, () -> 64 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, tasks::add, () -> {});
      TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0);
      long index = 0;
      for (byte[] command :
          List.of(
              EntryFormat.register(
                  new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, null, rows)),
              addToRow(1),
              EntryFormat.version(VersionChange.seal(1, 7, 7)),
              addToRow(2),
              EntryFormat.version(VersionChange.delete(1, 7, 7)))) {
        var _ = flushes.apply(state, 1, ++index, entry(command));
        flushes.flush();
      }
      Files.delete(staging);
      Files.createFile(staging); // in the place of the folder: nothing can be written there
      while (!tasks.isEmpty()) {
        tasks.take().run();
      }
      Files.delete(staging);
      assertThat(store.keptRows().any(7)).isTrue();

      while (store.keptRows().any(7)) {
        tasks.take().run();
      }
    }
  }

  private static byte[] addToRow(long seq) {
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    Push.Tag tag = new Push.Tag(1, seq, 0);
    return EntryFormat.step(
        null, new RowPush(tag, Push.Operation.ADD, 7, Codec.F32, new long[] {1}, one));
  }

  private static DiskFaults beforeWrites(Runnable action) {
    return new DiskFaults() {
      @Override
      public void beforeWrite() {
        action.run();
      }
    };
  }

  @Test
  void entriesWaitForTheFlushOfAComparisonOnlyIfRowsAreDirty(@TempDir Path directory) {
    AtomicReference<CompletableFuture<Boolean>> mayWrite =
        new AtomicReference<>(CompletableFuture.completedFuture(true));
    DiskFaults slow = beforeWrites(() -> mayWrite.get().join());
    Path staging = directory.resolve("staging");
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), staging, rocks, _ -> false, slow);
        ShardState state = new ShardState(0, store, () -> 64 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, _ -> {}, () -> {});
      TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0);
      ParameterRecord table = new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, null, rows);
      var _ = flushes.apply(state, 1, 1, entry(EntryFormat.register(table)));
      var _ = flushes.apply(state, 1, 2, entry(addToRow(1)));
      CompletableFuture<StoreScan> withRows = flushes.scanPresent(store::scan);
      assertThat(state.flushedIndex()).isEqualTo(2);
      withRows.join().close();

      var _ = flushes.apply(state, 1, 3, entry(EntryFormat.version(VersionChange.seal(1, 7, 7))));
      long then = state.checksum();
      mayWrite.set(new CompletableFuture<Boolean>().completeOnTimeout(true, 30, TimeUnit.SECONDS));
      CompletableFuture<StoreScan> withoutRows = flushes.scanPresent(store::scan);
      var _ = flushes.apply(state, 1, 4, entry(addToRow(2))); // keeps the former row
      assertThat(state.flushedIndex()).isEqualTo(2);
      mayWrite.get().complete(true);
      try (StoreScan scan = withoutRows.join()) {
        assertThat(ReplicaChecksums.of(scan)).isEqualTo(new ReplicaChecksum(3, then));
      }
    }
  }

  /** Forks may have taken the rows over since the state that the flush writes. */
  @Test
  void onlyEntriesThatDeleteRowsWaitForAFlush(@TempDir Path directory) throws Exception {
    CountDownLatch writes = new CountDownLatch(1);
    CompletableFuture<Void> goesOn = new CompletableFuture<>();
    Executor threads = task -> Thread.ofPlatform().daemon().start(task);
    DiskFaults slow =
        beforeWrites(
            () -> {
              writes.countDown();
              goesOn.join();
            });
    Path staging = directory.resolve("staging");
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), staging, rocks, damage -> false, slow);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, task -> {}, () -> {});
      TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 1);
      ParameterRecord table =
          new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, null, rows, List.of());
      var _ = flushes.apply(state, 1, 1, entry(EntryFormat.register(table)));
      CompletableFuture<Void> flush = CompletableFuture.runAsync(flushes::flush, threads);
      writes.await();
      var _ = flushes.apply(state, 1, 2, entry(EntryFormat.drop(8, 8)));
      CompletableFuture<byte[]> drop =
          CompletableFuture.supplyAsync(
              () -> flushes.apply(state, 1, 3, entry(EntryFormat.drop(7, 7))), threads);
      while (!flushes.lock.hasQueuedThreads() && !drop.isDone() && !Thread.interrupted()) {
        Thread.onSpinWait();
      }
      long during = state.appliedIndex();
      goesOn.complete(null);
      flush.join();
      drop.join();
      assertThat(during).isEqualTo(2);
      assertThat(state.flushedIndex()).isEqualTo(1);
      assertThat(state.appliedIndex()).isEqualTo(3);
    }
  }

  @Test
  @Tag("long")
  void deletedVersionsAreSweptOnceInEveryTableOfTheLargestModel(@TempDir Path directory) {
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), directory.resolve("staging"), rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      Queue<Runnable> background = new ArrayDeque<>();
      FlushScheduler flushes = scheduler(rocks, fetches, state, background::add, () -> {});
      TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 1);
      for (int id = 1; id <= Limits.PARAMETERS; id++) {
        ParameterRecord table =
            new ParameterRecord(id, DType.F32, Codec.F32, 0, 256, null, rows, List.of());
        var _ = state.apply(1, id, entry(EntryFormat.register(table)));
      }
      for (long version = 1; version <= 3; version++) { // faster than they are swept
        VersionChange deletion = VersionChange.delete(version, 1, Limits.PARAMETERS);
        var _ = state.apply(1, state.appliedIndex() + 1, entry(EntryFormat.version(deletion)));
        flushes.flush();
      }
      int tasks = 0;
      for (; !background.isEmpty(); tasks++) {
        background.remove().run();
      }
      assertThat(tasks).isEqualTo(Limits.PARAMETERS);
    }
  }

  /** A fork that the catalog has as flattened would read zeros after a loss of power. */
  @Test
  void entriesThatTheCatalogReliesOnAreFsyncedBeforeTheyAreApplied(@TempDir Path directory) {
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), directory.resolve("staging"), rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, task -> {}, () -> {});
      VersionChange seal = new VersionChange(VersionChange.Kind.SEAL, 1, 7, 7);
      var _ = flushes.apply(state, 1, 1, entry(EntryFormat.time(0)));
      var _ = flushes.apply(state, 1, 2, entry(EntryFormat.version(seal)));
      var _ = flushes.apply(state, 1, 3, entry(EntryFormat.take(8, 1, 0, 1)));
      var _ = flushes.apply(state, 1, 4, entry(EntryFormat.drop(7, 7)));
      assertThat(synced).containsExactly(1L, 2L, 3L);
    }
  }

  /** A merge of a large table takes minutes, and entries wait for flushes. */
  @Test
  void flushesLeaveOneMergeToAnotherThread(@TempDir Path directory) {
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), directory.resolve("staging"), rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, task -> {}, () -> {});
      for (long index = 1; index <= 6; index++) {
        var _ = flushes.apply(state, 1, index, entry(EntryFormat.time(0)));
        flushes.flush();
        assertThat(state.flushedIndex()).isEqualTo(index);
        assertThat(merger).hasSize(1);
        if (index == 3) {
          merger.remove().run();
        }
      }
    }
  }

  /** Ratis has each entry in the heap until it is purged, however short it is. */
  @Test
  void logOfManyShortEntriesIsFlushed(@TempDir Path directory) {
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), directory.resolve("staging"), rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      AtomicInteger purges = new AtomicInteger();
      FlushScheduler flushes =
          scheduler(rocks, fetches, state, Runnable::run, purges::incrementAndGet);
      for (long index = 0; index < 3 * heap.entries(); index++) {
        var _ = flushes.apply(state, 1, index, entry(EntryFormat.time(0)));
        flushes.afterEntry(state, 14);
        assertThat(index - state.flushedIndex()).isLessThanOrEqualTo(heap.entries());
      }
      assertThat(purges).hasValue(2);
    }
  }

  @Test
  void failedFlushIsRetriedWithoutAnotherEntry(@TempDir Path directory)
      throws IOException, InterruptedException {
    BlockingQueue<Runnable> flusher = new LinkedBlockingQueue<>();
    AtomicInteger purges = new AtomicInteger();
    Path staging = directory.resolve("staging");
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store = new ShardStore(directory.resolve("db"), staging, rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes =
          scheduler(rocks, fetches, state, flusher::add, purges::incrementAndGet);
      state.apply(1, 5, entry(EntryFormat.drop(7, 7)));
      FileUtil.delete(staging);
      Files.createFile(staging); // in the place of the folder: nothing can be written there

      flushes.afterEntry(state, 1L << 30);
      flusher.take().run();
      assertThat(state.flushedIndex()).isLessThan(0);
      assertThat(purges).hasValue(0);
      assertThat(spares).hasValue(1);

      Files.delete(staging);
      Files.createDirectory(staging);
      flusher.take().run();
      assertThat(state.flushedIndex()).isEqualTo(5);
      assertThat(purges).hasValue(1);
      assertThat(flusher).isEmpty();
    }
  }

  /** Such as that of a comparison, which may have left the database closed. */
  @Test
  void failedFlushThatOthersAskedForIsRetried(@TempDir Path directory)
      throws IOException, InterruptedException {
    BlockingQueue<Runnable> flusher = new LinkedBlockingQueue<>();
    Path staging = directory.resolve("staging");
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store = new ShardStore(directory.resolve("db"), staging, rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, flusher::add, () -> {});
      state.apply(1, 5, entry(EntryFormat.compare()));
      FileUtil.delete(staging);
      Files.createFile(staging);
      assertThatThrownBy(flushes::flush).isInstanceOf(StoreException.class);

      Files.delete(staging);
      flusher.take().run();

      assertThat(state.flushedIndex()).isEqualTo(5);
      assertThat(flushes.isFailing()).isFalse();
    }
  }

  @Test
  @Tag("long")
  void deletionIsFlushedThoughNoEntryFollows(@TempDir Path directory)
      throws IOException, InterruptedException {
    BlockingQueue<Runnable> flusher = new LinkedBlockingQueue<>();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), directory.resolve("staging"), rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, flusher::add, () -> {});
      var _ = flushes.apply(state, 1, 5, entry(EntryFormat.drop(7, 7)));
      flushes.afterEntry(state, 25);

      flusher.take().run();

      assertThat(state.flushedIndex()).isEqualTo(5);
    }
  }

  /** All shards share a thread, on which the flush of any may hang. */
  @Test
  void replicaIsBehindWhileItsFlushWaitsForItsTurn(@TempDir Path directory) {
    Queue<Runnable> flusher = new ArrayDeque<>();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store =
            new ShardStore(directory.resolve("db"), directory.resolve("staging"), rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best());
        SnapshotFetcher fetches =
            new SnapshotFetcher(new NoPeers(), id -> null, Duration.ofSeconds(1))) {
      FlushScheduler flushes = scheduler(rocks, fetches, state, flusher::add, () -> {});
      var _ = flushes.apply(state, 1, 2 * heap.entries(), entry(EntryFormat.compare()));
      flushes.afterEntry(state, 25);
      assertThat(flushes.isBehind(Duration.ZERO)).isTrue();
      assertThat(flushes.isBehind(Duration.ofDays(1))).isFalse();

      flusher.remove().run();

      assertThat(flushes.isBehind(Duration.ZERO)).isFalse();
    }
  }
}
