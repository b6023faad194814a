package io.tensorhold.server.raft.ratis;

import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;

/**
 * Flow control of a leader's messages to one follower, which holds them in its heap until they are
 * written. Ratis limits only their number, to 64 MiB for each shard. Used by the sender's thread.
 *
 * <p>The window opens when no message is unanswered. So it needs no record of which were answered,
 * failed or timed out, and a message of any size can be sent.
 */
final class AppendWindow {
  private final LongSupplier limit;
  private final BooleanSupplier anyUnanswered;
  private long bytes;

  /** A window that is full from so many bytes on. */
  AppendWindow(LongSupplier limit, BooleanSupplier anyUnanswered) {
    this.limit = limit;
    this.anyUnanswered = anyUnanswered;
  }

  /** Counts a message that is about to be sent. */
  void add(int messageBytes) {
    bytes = anyUnanswered.getAsBoolean() ? bytes + messageBytes : messageBytes;
  }

  boolean isFull() {
    return bytes >= limit.getAsLong() && anyUnanswered.getAsBoolean();
  }
}
