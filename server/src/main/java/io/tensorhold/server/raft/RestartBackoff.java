package io.tensorhold.server.raft;

import java.time.Duration;

/**
 * Exponential backoff of a group's restarts: one that ends at each start must not do so in a loop.
 * It spaces the restarts, so a group that has run for the whole pause does not wait. Thread-safe.
 */
final class RestartBackoff {
  private static final long FIRST_NANOS = Duration.ofMillis(500).toNanos();

  /** Well below the deadline of clients, which wait for a shard that has no other replica. */
  private static final long MAX_NANOS = Duration.ofSeconds(8).toNanos();

  /** After so long without a restart the pauses begin anew. */
  private static final long RESET_NANOS = 4 * MAX_NANOS;

  private boolean restarted;
  private long pause;
  private long last;

  /**
   * Nanoseconds to wait before the next restart.
   *
   * @param now in {@link System#nanoTime}
   */
  synchronized long next(long now) {
    long ran = restarted ? now - last : Long.MAX_VALUE;
    pause = ran > RESET_NANOS ? 0 : Math.clamp(2 * pause, FIRST_NANOS, MAX_NANOS);
    long wait = Math.max(0, pause - ran);
    restarted = true;
    last = now + wait;
    return wait;
  }
}
