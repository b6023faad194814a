package io.tensorhold.server.raft.ratis;

import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;

/**
 * Flow control of a leader's messages to one follower, which holds them in its heap until they are
 * written. Ratis limits only their number, to 64 MiB for each shard. Used by the sender's thread.
 *
 * <p>The window opens when no message is unanswered. So it needs no record of which were answered,
 * failed or timed out, and a message of any size can be sent.
 *
 * <p>It shrinks on a slow link. Messages that wait there past their timeout are sent again behind
 * themselves, until the link carries nothing else.
 */
final class AppendWindow {
  /** A full window that takes longer to be answered is halved; one that is quick grows again. */
  private static final long SLOW_NANOS = 3_000_000_000L;

  private static final long QUICK_NANOS = SLOW_NANOS / 3;

  private final LongSupplier limit;
  private final BooleanSupplier anyUnanswered;
  private final LongSupplier nanos;
  private long bytes;
  private long lastSent;
  private long linkBytes = Integer.MAX_VALUE;

  /** A window that is full from so many bytes on. */
  AppendWindow(LongSupplier limit, BooleanSupplier anyUnanswered, LongSupplier nanos) {
    this.nanos = nanos;
    this.limit = limit;
    this.anyUnanswered = anyUnanswered;
  }

  /** Counts a message that is about to be sent. */
  void add(int messageBytes) {
    long now = nanos.getAsLong();
    if (!anyUnanswered.getAsBoolean()) {
      if (bytes >= linkBytes && now - lastSent < QUICK_NANOS) {
        linkBytes = 2 * bytes;
      }
      bytes = 0;
    }
    bytes += messageBytes;
    lastSent = now;
  }

  boolean isFull() {
    boolean full = bytes >= Math.min(limit.getAsLong(), linkBytes) && anyUnanswered.getAsBoolean();
    if (full && nanos.getAsLong() - lastSent > SLOW_NANOS) {
      linkBytes = bytes / 2;
    }
    return full;
  }
}
