package io.tensorhold.server.raft.statemachine;

import io.tensorhold.server.base.DurationHistogram;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.log.LogHeap;
import io.tensorhold.server.shard.ShardFlush;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.row.VersionSweep;
import io.tensorhold.server.store.StoreException;
import io.tensorhold.server.store.StoreScan;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The flushes of one replica. They run in the background when its log is long enough ({@link
 * FlushPolicy}), has too many entries ({@link LogHeap}), or its memory fills up; apply waits for
 * one only when dirty blocks have filled the memory. After each flush the log is purged. A failed
 * flush is retried until it succeeds. What is deleted is flushed soon after, since only then is its
 * disk space freed.
 */
final class FlushScheduler {
  private static final Logger log = LoggerFactory.getLogger(FlushScheduler.class);
  private static final long RETRY_NANOS = 500_000_000L;

  /** Time in which entries that delete something share a flush. */
  private static final long FREE_NANOS = 5_000_000_000L;

  /** Pause between the steps of a sweep, so that they read less than 64 MiB a second. */
  private static final long SWEEP_PAUSE_NANOS = 60_000_000L;

  private static final long SWEEP_RETRY_NANOS = Duration.ofSeconds(2).toNanos();

  /** Each failure prolongs the wait before the next retry, up to so many times. */
  private static final int MAX_BACKOFF = 10;

  /** Failures in a row that take about ten seconds. */
  private static final int LASTING_FAILURES = 7;

  /** Held while the database is written, copied, replaced or closed. */
  final ReentrantLock lock = new ReentrantLock();

  private final int shard;
  private final FlushPolicy policy;
  private final MemoryBudget memory;
  private final LogHeap heap;
  private final Executor flusher;
  private final MergeScheduler merges;
  private final Executor sweeper;
  private final Supplier<@Nullable ShardState> state;
  private final Runnable syncLog;
  private final Runnable purgeLog;
  private final Runnable deleteSpares;
  private final BooleanSupplier isClosing;
  private final DurationHistogram durations;

  /** Log written since the last flush. */
  private final AtomicLong logBytes = new AtomicLong();

  /** When a flush was scheduled that has not begun, at once or after a failure; null: none is. */
  private final AtomicReference<@Nullable Long> scheduledAt = new AtomicReference<>();

  /** Whether a flush that {@link #flushSoon} has asked for is to come. */
  private final AtomicBoolean freeing = new AtomicBoolean();

  /** Whether a sweep waits for its thread. */
  private final AtomicBoolean sweeping = new AtomicBoolean();

  /** Whether a retry of failed sweeps is scheduled. */
  private final AtomicBoolean sweepWaits = new AtomicBoolean();

  /** Whether the last sweep has failed, which is logged then. */
  private volatile boolean sweepFails;

  /** Index that is to be flushed soon: of the last entry that deletes something, for example. */
  private final AtomicLong wantedIndex = new AtomicLong(-1);

  /** Since when an entry waits for a flush that has failed; null if none does. */
  private volatile @Nullable Long stalledSince;

  /** Flushes that have failed since the last successful one; written under the lock. */
  private final AtomicInteger failures = new AtomicInteger();

  private String lastFailure = "";
  private volatile boolean lackedSpace;

  /**
   * The flushes of a replica.
   *
   * @param state of the shard; null while it has none
   * @param syncLog makes durable what was written to the log
   * @param purgeLog purges the log before the last flush
   * @param deleteSpares frees the disk space that is kept for the log to come: a flush on a full
   *     disk needs it, and may free much more
   * @param isClosing whether the replica's group is being closed, which waits for apply
   */
  FlushScheduler(
      int shard,
      ShardResources resources,
      Supplier<@Nullable ShardState> state,
      Runnable syncLog,
      Runnable purgeLog,
      Runnable deleteSpares,
      BooleanSupplier isClosing) {
    this.shard = shard;
    this.policy = resources.flushPolicy();
    this.memory = resources.memory();
    this.heap = resources.heap();
    this.flusher = resources.flusher();
    this.merges = resources.merges();
    this.sweeper = resources.sweeper();
    this.state = state;
    this.syncLog = syncLog;
    this.purgeLog = purgeLog;
    this.deleteSpares = deleteSpares;
    this.isClosing = isClosing;
    this.durations = resources.flushDurations();
  }

  /**
   * Applies an entry once there is memory for it; one that deletes rows, while there is no flush.
   *
   * <p>The log is fsynced before an entry whose effect the catalog records, whatever the policy.
   * The catalog could otherwise outlast it in a loss of power, and have a version that the shard
   * lacks, or a flattened fork that has not copied its parent's blocks.
   */
  byte[] apply(ShardState target, long term, long index, List<ByteBuffer> entry) {
    awaitMemory(target);
    if (!EntryFormat.isRecordedInCatalog(entry)) {
      return target.apply(term, index, entry);
    }
    syncLog.run();
    if (EntryFormat.deletions(entry).isEmpty()) {
      return target.apply(term, index, entry);
    }
    boolean rows = target.deletesRows(entry);
    if (rows) {
      lock.lock();
    }
    try {
      return target.apply(term, index, entry);
    } finally {
      if (rows) {
        lock.unlock();
      }
      flushSoon(index);
    }
  }

  /** Waits for a flush if there is no memory for another entry. */
  private void awaitMemory(ShardState target) {
    if (target.pressure() == FlushPressure.NOW && pressure(target) == FlushPressure.NOW) {
      boolean full;
      lock.lock(); // a flush that is running may be enough
      try {
        full = target.pressure() == FlushPressure.NOW;
      } finally {
        lock.unlock();
      }
      if (full) {
        flushWithRetries();
      }
    }
  }

  /** Counts an applied entry, and schedules a flush if one is due. */
  void afterEntry(ShardState target, long bytes) {
    addLog(bytes);
    if (scheduledAt.get() == null && due(target) && markScheduled()) {
      flusher.execute(this::flushInBackground);
    }
  }

  /** Schedules a flush that the state asks for without an entry, as for sweeps after a start. */
  void flushIfWanted(ShardState target) {
    try {
      if (target.flushedIndex() < target.appliedIndex()
          && target.pressure() != FlushPressure.NONE) {
        afterEntry(target, 0);
      }
    } catch (Refusal | StoreException | RejectedExecutionException closed) {
      // The next call tries again.
    }
  }

  private boolean markScheduled() {
    return scheduledAt.compareAndSet(null, System.nanoTime());
  }

  /** Schedules a flush up to an entry, though none may follow it. */
  void flushSoon(long index) {
    wantedIndex.accumulateAndGet(index, Math::max);
    if (freeing.compareAndSet(false, true)) {
      Thread.ofVirtual()
          .name("flush-deleted")
          .start(
              () -> {
                LockSupport.parkNanos(FREE_NANOS);
                freeing.set(false);
                executeFlush();
              });
    }
  }

  private boolean due(ShardState target) {
    return (target.flushedIndex() < wantedIndex.get() && !freeing.get())
        || target.flushedIndex() < target.appliedIndex() - heap.entries()
        || policy.flushDue(logBytes.get(), target.dirtyBytes())
        || pressure(target) != FlushPressure.NONE;
  }

  private void addLog(long bytes) {
    logBytes.addAndGet(bytes);
    policy.addLog(bytes);
  }

  /** Resets the length of the log; it was so many bytes. */
  private long clearLog() {
    long bytes = logBytes.getAndSet(0);
    policy.addLog(-bytes);
    return bytes;
  }

  /** How urgent a flush is once the shard has got the memory that others do not need. */
  private FlushPressure pressure(ShardState target) {
    if (target.pressure() != FlushPressure.NONE) {
      memory.divide();
    }
    return target.pressure();
  }

  private void flushInBackground() {
    scheduledAt.set(null);
    try {
      ShardState target = state.get();
      if (isFailing() || (target != null && due(target))) { // not so if the one before was enough
        flush();
      }
    } catch (RuntimeException e) {
      retryLater();
    }
  }

  /** Schedules another flush after a while, even if no entry comes: the disk may recover. */
  private void retryLater() {
    if (markScheduled()) {
      Thread.ofVirtual().name("flush-retry").start(this::retry);
    }
  }

  private void retry() {
    LockSupport.parkNanos(Math.min(failures.get(), MAX_BACKOFF) * RETRY_NANOS);
    executeFlush();
  }

  private void executeFlush() {
    try {
      flusher.execute(this::flushInBackground);
    } catch (RejectedExecutionException stopping) {
      scheduledAt.set(null);
    }
  }

  /** Flushes while the memory is full: the next entry has no place until it succeeds. */
  private void flushWithRetries() {
    long begun = System.nanoTime();
    while (true) {
      try {
        flush();
        stalledSince = null;
        return;
      } catch (RuntimeException e) {
        stalledSince = begun;
        LockSupport.parkNanos(RETRY_NANOS);
        if (Thread.currentThread().isInterrupted() || isClosing.getAsBoolean()) {
          throw e;
        }
      }
    }
  }

  /** Flushes the state as it is now, and purges the log before it. */
  void flush() {
    flush(() -> {});
  }

  /**
   * Opens a scan of exactly the present state, which is flushed first on a thread of its own. This
   * returns as soon as further entries can't change what the flush writes: when it has begun, or
   * with dirty rows, which are not frozen, at its end.
   *
   * @param open runs while the database holds that state
   */
  CompletableFuture<StoreScan> scanPresent(Supplier<StoreScan> open) {
    CompletableFuture<Void> frozen = new CompletableFuture<>();
    CompletableFuture<StoreScan> scan =
        CompletableFuture.supplyAsync(
            () -> {
              lock.lock();
              try {
                flush(() -> frozen.complete(null));
                return open.get();
              } finally {
                lock.unlock();
                frozen.complete(null);
              }
            },
            Thread.ofPlatform().name("flush-compared").daemon()::start);
    frozen.join();
    return scan;
  }

  /** Runs {@code frozen} before it writes, unless later entries can change what it writes. */
  private void flush(Runnable frozen) {
    ShardFlush flush;
    lock.lock();
    try {
      ShardState target = state.get();
      flush = target == null ? null : target.beginFlush();
      if (target == null || flush == null) {
        return;
      }
      long begun = System.nanoTime();
      long logged = clearLog();
      boolean written = false;
      try {
        if (!flush.dirtyRows().hasRows()) {
          frozen.run();
        }
        flush.run(syncLog);
        written = true;
      } catch (RuntimeException e) {
        addLog(logged);
        failed(e);
        throw e;
      } finally {
        target.endFlush(flush, written);
      }
      durations.recordSince(begun);
      succeeded();
    } finally {
      lock.unlock();
    }
    purgeLog.run();
    merges.afterFlush(flush.store(), isClosing);
    sweep();
  }

  /**
   * Frees rows of deleted versions in the background. A sweep is chosen only when its turn has
   * come: until then, each flush replaces that of a table by one that frees more.
   */
  private void sweep() {
    ShardState target = state.get();
    if (target != null && target.rows().hasSweep() && sweeping.compareAndSet(false, true)) {
      try {
        sweeper.execute(this::sweepNext);
      } catch (RejectedExecutionException stopping) {
        // The next start begins anew.
      }
    }
  }

  private void sweepNext() {
    sweeping.set(false);
    ShardState target = state.get();
    VersionSweep next = null;
    try {
      next = target == null ? null : target.rows().nextSweep();
      while (next != null && next.step()) {
        LockSupport.parkNanos(SWEEP_PAUSE_NANOS);
      }
      sweepFails = false;
    } catch (Refusal | StoreException e) {
      if (!sweepFails && !isClosing.getAsBoolean()) {
        log.warn(
            "rows of deleted versions of shard {} are not freed yet: {}", shard, e.getMessage());
      }
      sweepFails = true;
      if (sweepWaits.compareAndSet(false, true)) {
        Thread.ofVirtual().name("sweep-retry").start(this::retrySweeps);
      }
    }
    if (next != null) {
      sweep();
    }
  }

  private void retrySweeps() {
    LockSupport.parkNanos(SWEEP_RETRY_NANOS);
    sweepWaits.set(false);
    ShardState target = state.get();
    if (target != null) {
      target.rows().retrySweeps();
      sweep();
    }
  }

  boolean isFailing() {
    return failures.get() > 0;
  }

  /** Whether flushes fail, or one has waited for so long behind another, of any shard. */
  boolean isBehind(Duration patience) {
    Long since = scheduledAt.get();
    return isFailing() || (since != null && System.nanoTime() - since >= patience.toNanos());
  }

  /** Whether the last flush has failed on a full disk. */
  boolean lacksSpace() {
    return isFailing() && lackedSpace;
  }

  /** Whether flushes have failed for some seconds. */
  boolean keepsFailing() {
    return failures.get() >= LASTING_FAILURES;
  }

  /** Whether an entry has waited for so long for memory, which failing flushes don't free. */
  boolean isStalledFor(Duration time) {
    Long since = stalledSince;
    return since != null && System.nanoTime() - since >= time.toNanos();
  }

  /** Logs the first of several failures, and each that has another reason. */
  private void failed(RuntimeException e) {
    String reason = e.toString().replaceAll("[0-9]+", ""); // each attempt has files of its own
    if (!reason.equals(lastFailure)) {
      log.error("flush of shard {} failed; its blocks stay in memory", shard, e);
    }
    lastFailure = reason;
    lackedSpace = e instanceof StoreException store && store.lacksSpace();
    failures.incrementAndGet();
    deleteSpares.run(); // the disk may be full
    retryLater();
  }

  private void succeeded() {
    int failed = failures.getAndSet(0);
    if (failed > 0) {
      log.info("shard {} is flushed again after {} failures", shard, failed);
      lastFailure = "";
    }
  }

  /** The database is closed: nothing is left to flush. */
  void clear() {
    var _ = clearLog();
    failures.set(0);
    lastFailure = "";
    stalledSince = null;
  }
}
