package io.tensorhold.server.raft.statemachine;

import io.tensorhold.server.raft.log.LogHeap;
import java.util.Arrays;
import java.util.concurrent.TimeUnit;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The log that follows a copy of a shard's database. It stays while the copy is made, and then
 * while the follower gains on the leader: without it the follower needs the next copy. Thread-safe.
 *
 * <p>Each entry takes heap, and nobody knows how long a copy lasts. So the pause between entries
 * grows as the space for them shrinks, and more pushes share one.
 */
final class HeldLog {
  static final long NONE = Long.MAX_VALUE;

  private static final Logger log = LoggerFactory.getLogger(HeldLog.class);

  /** Time in which a follower has to come closer. */
  private static final long PATIENCE_NANOS = TimeUnit.SECONDS.toNanos(60);

  /** The pause when half of the space is used. */
  private static final double HALF_FULL_NANOS = 10e6;

  private static final double LONGEST_NANOS = 500e6;

  private final LogHeap heap;

  /** Index of the last copy, until its follower is no longer waited for. */
  private long copied = NONE;

  /** Index of a copy whose log did not fit. */
  private long givenUp = NONE;

  private long lag;
  private long lagMeasured;

  /** Entries beyond the shard's own share of the heap. */
  private long extra;

  private boolean closed;
  private volatile long pauseNanos;

  HeldLog(LogHeap heap) {
    this.heap = heap;
  }

  /**
   * The index after which the log stays, or {@link #NONE}.
   *
   * @param leased index of the oldest copy that is being read, or {@link #NONE}
   * @param followers last indexes of those that may be waited for
   * @param last index of the log
   */
  synchronized long index(long leased, long[] followers, long last, long now) {
    if (leased == givenUp && leased != NONE) {
      return NONE;
    }
    if (leased != NONE) {
      copied = leased;
      lag = last - leased;
      lagMeasured = now;
    }
    long wanted = leased != NONE ? leased : replayed(followers, last, now);
    long own = heap.entries();
    long needed = wanted == NONE || closed ? 0 : Math.max(0, last - wanted - own);
    extra = heap.resizeExtra(extra, needed);
    if (extra < needed) {
      log.warn(
          "the heap can't hold the {} entries that follow a copy of a shard, so it will be copied again: raise TENSORHOLD_HEAP",
          last - wanted);
      givenUp = leased;
      copied = NONE;
      release();
      return NONE;
    }
    pauseNanos = needed == 0 ? 0 : pauseAt(heap.extraUsed());
    return wanted;
  }

  private void release() {
    extra = heap.resizeExtra(extra, 0);
    pauseNanos = 0;
  }

  private long replayed(long[] followers, long last, long now) {
    long slowest = Arrays.stream(followers).filter(one -> one >= copied).min().orElse(NONE);
    if (now - lagMeasured >= PATIENCE_NANOS) {
      if (slowest == NONE || last - slowest >= lag) {
        copied = NONE;
        return NONE;
      }
      lag = last - slowest;
      lagMeasured = now;
    }
    return slowest;
  }

  private static long pauseAt(double used) {
    double odds = used / (1 - used);
    return used < 0.25 ? 0 : (long) Math.min(LONGEST_NANOS, HALF_FULL_NANOS * odds * odds);
  }

  /** How long the leader is to wait after each entry. */
  long pauseNanos() {
    return pauseNanos;
  }

  /** Gives its part of the heap to other shards. */
  synchronized void close() {
    closed = true;
    release();
  }
}
