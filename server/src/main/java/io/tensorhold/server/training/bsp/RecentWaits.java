package io.tensorhold.server.training.bsp;

import io.tensorhold.proto.v1.StepWait;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.LongFunction;
import java.util.function.LongSupplier;

/**
 * Shares an expensive status among those who ask for it at once. All waiting ranks poll at the same
 * moments, and each answer walks over the gradients of all under the barrier's lock.
 *
 * <p>An answer is used again for a few times as long as it took, up to a second. Thread-safe.
 */
final class RecentWaits {
  /** Cheaper answers are not kept. */
  private static final long EXPENSIVE_NANOS = 10_000_000;

  private static final int KEPT_FACTOR = 4;
  private static final long KEPT_NANOS = 1_000_000_000;

  private record Answer(List<StepWait> waits, long endNanos) {}

  private final LongSupplier nanos;
  private final Map<Long, Answer> byModel = new HashMap<>();

  RecentWaits(LongSupplier nanos) {
    this.nanos = nanos;
  }

  /** The waits of a model: a recent answer, or a new one. */
  synchronized List<StepWait> of(long model, LongFunction<List<StepWait>> compute) {
    long began = nanos.getAsLong();
    byModel.values().removeIf(answer -> began - answer.endNanos >= 0);
    Answer recent = byModel.get(model);
    if (recent != null) {
      return recent.waits;
    }
    List<StepWait> waits = compute.apply(model);
    long took = nanos.getAsLong() - began;
    if (took >= EXPENSIVE_NANOS) {
      byModel.put(
          model, new Answer(waits, began + took + Math.min(KEPT_FACTOR * took, KEPT_NANOS)));
    }
    return waits;
  }
}
