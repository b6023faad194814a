package io.tensorhold.server.raft.statemachine;

import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.StateChecksum;
import io.tensorhold.server.store.StoreException;
import io.tensorhold.server.store.StoreScan;
import java.util.OptionalLong;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Checksums of one replica's state at the last {@value #KEPT} COMPARE entries. Thread-safe.
 *
 * <p>At the entry the state is flushed, so that the database holds just that index. It is then
 * scanned in the background, at {@value #BYTES_PER_SECOND} bytes a second at most, while entries
 * are applied and flushed as usual. There is one scan at a time: an entry that comes meanwhile ends
 * it, since only a new leader appends one before the last comparison has ended.
 */
public final class ReplicaChecksums {
  private static final Logger log = LoggerFactory.getLogger(ReplicaChecksums.class);
  static final int KEPT = 2;

  /** Limit of the scan, which must not slow down training. */
  static final long BYTES_PER_SECOND = 64 << 20;

  private final int shard;
  private final Executor executor;
  private final TreeMap<Long, Long> byIndex = new TreeMap<>();

  /** Index whose checksum is being computed; −1: none. */
  private long computing = -1;

  private @Nullable StoreScan current;

  public ReplicaChecksums(int shard, Executor executor) {
    this.shard = shard;
    this.executor = executor;
  }

  /** The checksum of a scan, as fast as the disk is. */
  public static ReplicaChecksum of(StoreScan scan) {
    StateChecksum checksum = new StateChecksum();
    while (scan.step(checksum) >= 0) {}
    return new ReplicaChecksum(checksum.index(), checksum.value());
  }

  /** The checksum at an index; empty as long as there is none. */
  public synchronized OptionalLong at(long index) {
    Long checksum = byIndex.get(index);
    return checksum == null ? OptionalLong.empty() : OptionalLong.of(checksum);
  }

  /** Whether the checksum at an index is being computed. */
  public synchronized boolean isComputing(long index) {
    return computing == index;
  }

  /**
   * Starts to compute the checksum at an index.
   *
   * @param state opens a scan, which is closed at the end; it may have to flush much
   */
  void begin(long index, Supplier<CompletableFuture<StoreScan>> state) {
    replace(index);
    var _ =
        state
            .get()
            .thenAccept(scan -> start(index, scan))
            .exceptionally(
                failure -> {
                  log.warn(
                      "shard {} has no checksum at index {}: {}",
                      shard,
                      index,
                      Refusal.textOf(failure));
                  end(index);
                  return null;
                });
  }

  private void start(long index, StoreScan scan) {
    synchronized (this) {
      if (computing == index) { // else it was given up during the flush
        try {
          executor.execute(() -> read(index, scan));
          current = scan;
          return;
        } catch (RejectedExecutionException stopping) {
          computing = -1;
        }
      }
    }
    scan.close();
  }

  /** Ends the scan that is under way, without a checksum. */
  void giveUp() {
    replace(-1);
  }

  private void replace(long index) {
    StoreScan former;
    synchronized (this) {
      computing = index;
      former = current;
      current = null;
    }
    if (former != null) {
      former.close();
    }
  }

  private void read(long index, StoreScan scan) {
    try {
      StateChecksum checksum = new StateChecksum();
      long start = System.nanoTime();
      long bytes = 0;
      for (long step = 0; step >= 0; step = scan.step(checksum)) {
        bytes += step;
        long ahead = bytes * 1000 / BYTES_PER_SECOND * 1_000_000 - (System.nanoTime() - start);
        if (ahead > 0) {
          LockSupport.parkNanos(ahead);
        }
      }
      synchronized (this) {
        byIndex.put(index, checksum.value());
        while (byIndex.size() > KEPT) {
          byIndex.pollFirstEntry();
        }
      }
    } catch (StoreException e) {
      if (isComputing(index)) {
        log.info("shard {} has no checksum at index {}: {}", shard, index, e.getMessage());
      }
    } catch (RuntimeException e) {
      log.error("the checksum of shard {} at index {} failed", shard, index, e);
    } finally {
      scan.close();
      end(index);
    }
  }

  private synchronized void end(long index) {
    if (computing == index) {
      computing = -1;
      current = null;
    }
  }
}
