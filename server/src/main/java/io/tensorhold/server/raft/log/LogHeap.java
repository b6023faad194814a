package io.tensorhold.server.raft.log;

import java.util.concurrent.atomic.AtomicLong;
import java.util.function.IntSupplier;

/**
 * What the logs of a server's shards may take of the Java heap: an eighth for each of Ratis's index
 * of their entries, payloads that followers have yet to apply, and messages that they have yet to
 * write. Ratis bounds none of these by its size. Thread-safe.
 */
public final class LogHeap {
  private static final int SHARE = 8;

  /** What Ratis keeps of an entry until it is purged, however short the entry is. */
  private static final int ENTRY_BYTES = 256;

  /** The same with the place of an external payload. */
  private static final int EXTRA_ENTRY_BYTES = 512;

  private final long share;
  private final IntSupplier shards;
  private final AtomicLong payloadBytes = new AtomicLong();
  private long extraEntries;

  /**
   * The shares of a heap.
   *
   * @param shards number of those that the server holds, at least 1
   */
  public LogHeap(long heapBytes, IntSupplier shards) {
    this.share = heapBytes / SHARE;
    this.shards = shards;
  }

  /**
   * What the segments that Ratis caches may take for each shard, of two further eighths. Their size
   * is fixed at the start, so all shards of the cluster count.
   */
  public static long segmentBytes(long heapBytes, int shardCount) {
    return 2 * (heapBytes / SHARE) / Math.max(1, shardCount);
  }

  /** Entries that the log of one shard may have. */
  public long entries() {
    return share / ENTRY_BYTES / shards.getAsInt();
  }

  /**
   * Changes how many entries a log has beyond {@link #entries}; all logs have two eighths for
   * these.
   *
   * @return as many of those that it needs as there is space for
   */
  public synchronized long resizeExtra(long had, long needed) {
    long granted = Math.min(needed, had + mostExtra() - extraEntries);
    extraEntries += granted - had;
    return granted;
  }

  /** The part of that space that is taken, from 0 to 1. */
  public synchronized double extraUsed() {
    return (double) extraEntries / mostExtra();
  }

  private long mostExtra() {
    return 2 * share / EXTRA_ENTRY_BYTES;
  }

  /** Bytes of the messages of one shard that a follower with such a heap may have yet to write. */
  public long messageBytes() {
    return share / shards.getAsInt();
  }

  /** Reserves memory for a payload, unless there is too little left. */
  boolean tryReserve(int bytes) {
    if (payloadBytes.addAndGet(bytes) <= share) {
      return true;
    }
    release(bytes);
    return false;
  }

  void release(int bytes) {
    payloadBytes.addAndGet(-bytes);
  }
}
