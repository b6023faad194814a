package io.tensorhold.server.raft.statemachine;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.TimeUnit;

/**
 * How much of a shard's log stays after flushes. A server that was away catches up from it; without
 * it, the whole database is copied. Thread-safe.
 */
final class LogRetention {
  /** Time in which nothing is kept after the disk was short of space. */
  private static final long SCARCE_NANOS = TimeUnit.SECONDS.toNanos(10);

  /** Parts in which the log of former starts is purged. */
  private static final int FORMER_PARTS = 16;

  /**
   * A flush.
   *
   * @param index of the last entry that it has
   * @param logged bytes that had been logged then
   */
  private record Flush(long index, long logged) {}

  private final Deque<Flush> flushes = new ArrayDeque<>();
  private long logged;

  /** Bytes of the log at the start, before or after the last flush. */
  private long existing;

  private long existingFrom;

  private long purgeable = -1;
  private boolean scarce;
  private long scarceSince;

  /** Begins with the log that is on disk: so many bytes, from an index on. */
  synchronized void open(long bytes, long firstIndex) {
    flushes.clear();
    existing = bytes;
    existingFrom = firstIndex;
    purgeable = -1;
  }

  /** Counts an entry. */
  synchronized void add(long bytes) {
    logged += bytes;
  }

  /** Keeps nothing for a while: the disk is short of space. */
  synchronized void release() {
    scarce = true;
    scarceSince = System.nanoTime();
  }

  /** Whether the disk was short of space a moment ago. */
  synchronized boolean isScarce() {
    scarce = scarce && System.nanoTime() - scarceSince < SCARCE_NANOS;
    return scarce;
  }

  /** Keeps no entry up to an index once it is flushed, however few bytes follow it. */
  synchronized void releaseUpTo(long index) {
    purgeable = Math.max(purgeable, index);
  }

  /**
   * Index up to which the log can be purged; negative if it is to stay.
   *
   * @param flushed index up to which the database has all entries
   * @param kept bytes that stay before the end of the log
   */
  synchronized long purgeable(long flushed, long kept) {
    if (existing > 0) {
      addFormerFlushes(flushed);
    }
    if (flushes.isEmpty() || flushes.getLast().index < flushed) {
      flushes.add(new Flush(flushed, logged));
    }
    while (!flushes.isEmpty() && (isScarce() || logged - flushes.getFirst().logged >= kept)) {
      releaseUpTo(flushes.removeFirst().index);
    }
    return Math.min(purgeable, flushed); // a copy of the database may end before the former one
  }

  /**
   * Takes the log on disk for entries of one size, with flushes at equal distances. As one part it
   * would go at once, and a server that is restarted next would have to copy the database.
   */
  private void addFormerFlushes(long flushed) {
    long entries = Math.max(0, flushed - existingFrom);
    for (int later = FORMER_PARTS - 1; later > 0; later--) {
      flushes.add(
          new Flush(
              flushed - Math.ceilDiv(entries * later, FORMER_PARTS),
              logged - existing * later / FORMER_PARTS));
    }
    existing = 0;
  }
}
