package io.tensorhold.client;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The sums that were not finite, for which a client's ranks have given up their last attempts. The
 * next attempt names them, also if another worker makes it. Thread-safe.
 */
final class Overflows {
  private record Rank(long model, int rank) {}

  private record Overflow(long step, long madeOf) {}

  private final Map<Rank, Overflow> last = new ConcurrentHashMap<>();

  void note(ModelHandle model, PushMessage.Step step, long madeOf) {
    last.put(new Rank(model.id(), step.rank()), new Overflow(step.step(), madeOf));
  }

  /** What the sums were made of that the last attempt at a step was given up for; else 0. */
  long before(ModelHandle model, PushMessage.Step step) {
    Overflow overflow = last.get(new Rank(model.id(), step.rank()));
    return overflow != null && overflow.step == step.step() ? overflow.madeOf : 0;
  }

  /** Forgets the attempts up to a step that is made; one that is only sent may be ahead of them. */
  void made(ModelHandle model, PushMessage.Step step) {
    last.computeIfPresent(
        new Rank(model.id(), step.rank()), (_, one) -> one.step <= step.step() ? null : one);
  }
}
