package io.tensorhold.server.training;

import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;

/**
 * A monotonic clock that stands still as long as this server does: in a suspended virtual machine,
 * say. What workers have sent meanwhile has not been read yet, so that time is no silence of
 * theirs. Thread-safe.
 *
 * <p>The sweep of {@link WritePath} reads it all the time. So a longer interval between two
 * readings is a standstill, of which only the first {@value #MOST_MILLIS} ms count.
 */
public final class AwakeClock implements LongSupplier {
  /** Less than the shortest lease. */
  private static final int MOST_MILLIS = 500;

  private final LongSupplier nanos;
  private long last;
  private long awake;

  /** A clock that goes by another one. */
  public AwakeClock(LongSupplier nanos) {
    this.nanos = nanos;
    this.last = nanos.getAsLong();
  }

  @Override
  public synchronized long getAsLong() {
    long now = nanos.getAsLong();
    awake += Math.min(now - last, TimeUnit.MILLISECONDS.toNanos(MOST_MILLIS));
    last = now;
    return awake;
  }
}
