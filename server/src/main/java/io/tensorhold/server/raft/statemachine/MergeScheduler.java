package io.tensorhold.server.raft.statemachine;

import io.tensorhold.server.store.Compactions;
import io.tensorhold.server.store.ShardStore;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;

/**
 * Runs the merges of a server's databases ({@link Compactions#mergeFlushes}), one at a time.
 *
 * <p>A merge takes as long as its files are large, minutes for a large table, so no flush waits for
 * its end. Flushes that outrun the merges are delayed by a bounded time each, as RocksDB slows
 * writes down: their files would fill the disk. Thread-safe.
 */
public final class MergeScheduler {
  /** Longest delay of a flush; well below the deadlines of the pushes that may wait for it. */
  public static final Duration SLOWDOWN = Duration.ofSeconds(3);

  private static final long POLL_NANOS = 100_000_000L;

  private final Executor merger;
  private final Duration slowdown;
  private final Set<ShardStore> queued = ConcurrentHashMap.newKeySet();

  private final Set<ShardStore> toReclaim = ConcurrentHashMap.newKeySet();
  private final LongSupplier diskSpace;

  /**
   * The merges of a server.
   *
   * @param diskSpace bytes that are free beyond the reserve
   */
  public MergeScheduler(Executor merger, Duration slowdown, LongSupplier diskSpace) {
    this.diskSpace = diskSpace;
    this.merger = merger;
    this.slowdown = slowdown;
  }

  /** Schedules a merge, and delays the caller if the database has far too many files. */
  void afterFlush(ShardStore store, BooleanSupplier isClosing) {
    if (!schedule(store)) {
      return;
    }
    long left = slowdown.toNanos();
    for (;
        left > 0 && store.compactions().outrunsMerges() && !isClosing.getAsBoolean();
        left -= POLL_NANOS) {
      LockSupport.parkNanos(POLL_NANOS);
    }
  }

  /** Schedules a merge; false if the server stops. */
  boolean schedule(ShardStore store) {
    return submit(
        queued,
        store,
        () -> {
          store.compactions().reclaim(diskSpace.getAsLong());
          store.compactions().mergeFlushes();
        });
  }

  /**
   * Schedules only {@link Compactions#reclaim}, which writes nothing that a full disk can't hold.
   */
  void reclaim(ShardStore store) {
    var _ = submit(toReclaim, store, () -> store.compactions().reclaim(0));
  }

  private boolean submit(Set<ShardStore> waiting, ShardStore store, Runnable work) {
    try {
      if (waiting.add(store)) {
        merger.execute(
            () -> {
              waiting.remove(store); // first: a flush during the merge needs another
              work.run();
            });
      }
      return true;
    } catch (RejectedExecutionException stopping) {
      return false;
    }
  }
}
