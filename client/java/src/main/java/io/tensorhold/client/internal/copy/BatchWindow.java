package io.tensorhold.client.internal.copy;

import java.time.Duration;

/**
 * The number of a copy's batches that may be in flight; it follows their times. Thread-safe.
 *
 * <p>Batches share the link while their deadlines run, and the server holds each until it is whole.
 * So a slow link gets few.
 */
final class BatchWindow {
  private static final int FIRST = 2;
  private static final Duration QUICK = Duration.ofSeconds(1);
  private static final Duration SLOW = Duration.ofSeconds(4);

  private final int most;
  private int batches;

  BatchWindow(int most) {
    this.most = most;
    this.batches = Math.min(FIRST, most);
  }

  synchronized int batches() {
    return batches;
  }

  synchronized void answeredAfter(Duration time) {
    if (time.compareTo(QUICK) < 0) {
      batches = Math.min(batches + 1, most);
    } else if (time.compareTo(SLOW) > 0) {
      batches = Math.max(batches - 1, 1);
    }
  }
}
