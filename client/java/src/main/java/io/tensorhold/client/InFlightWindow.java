package io.tensorhold.client;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;

/**
 * The limit on the bytes of a session that are not acknowledged. One thread at a time waits for it.
 *
 * <p>It is soft for messages whose acknowledgement waits for other ranks, since these may wait for
 * what this rank has not sent yet. If nothing is acknowledged for a second while such a message
 * waits, it exceeds the limit, and so do those behind it until something is.
 */
final class InFlightWindow {
  private static final long STALL_NANOS = TimeUnit.SECONDS.toNanos(1);

  private final long limit;
  private long taken;
  private boolean stalled;

  /** When the limit is exceeded if nothing is acknowledged until then. */
  private volatile long stalls;

  private @Nullable Thread waiting;

  InFlightWindow(long limit) {
    this.limit = limit;
  }

  /**
   * Takes the bytes of a message, when they fit or nothing else is in flight.
   *
   * @param soft whether its acknowledgement waits for other ranks
   */
  void take(long bytes, boolean soft) {
    boolean interrupted = false;
    synchronized (this) {
      stalls = System.nanoTime() + STALL_NANOS;
    }
    while (!tryTake(bytes, soft)) {
      if (soft) {
        LockSupport.parkNanos(stalls - System.nanoTime());
      } else {
        LockSupport.park();
      }
      interrupted |= Thread.interrupted(); // the message is sent all the same
    }
    if (interrupted) {
      Thread.currentThread().interrupt();
    }
  }

  private synchronized boolean tryTake(long bytes, boolean soft) {
    stalled |= soft && System.nanoTime() - stalls >= 0;
    boolean fits = taken == 0 || taken + bytes <= limit || (soft && stalled);
    taken += fits ? bytes : 0;
    waiting = fits ? null : Thread.currentThread();
    return fits;
  }

  /** Gives the bytes of a message back that has ended. */
  synchronized void release(long bytes) {
    taken -= bytes;
    stalled = false;
    stalls = System.nanoTime() + STALL_NANOS;
    if (waiting != null) {
      LockSupport.unpark(waiting);
    }
  }
}
