package io.tensorhold.server.training.bsp;

import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.worker.Roster;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The ranks that a bulk synchronous step has waited for longer than its model allows.
 *
 * @param ranks as they were under the lock of {@link BspBarrier}
 * @param policy the model's, or WAIT if no rank could proceed without them
 */
record Stragglers(BspStep step, Set<Integer> ranks, StragglerPolicy policy) {
  private static final Logger logger = LoggerFactory.getLogger(Stragglers.class);

  /**
   * Advances the clock of a model's first step; under PROCEED, leaves late ranks out of it.
   *
   * @param deferred gradients that have come, and that the server had no memory for
   * @param reopened receives pushes that were too late, and are to be sent again
   * @return empty unless ranks have just become late
   */
  static Optional<Stragglers> of(
      BspStep step,
      WaitingSteps steps,
      Set<SendPosition> deferred,
      long now,
      List<ClientPush> reopened) {
    Set<Integer> excluded = steps.excluded(step);
    Set<Integer> before = steps.unfinished(step);
    Set<Integer> missing = step.stragglers(before, excluded, deferred);
    step.stragglers = missing;
    boolean timedOut = now - step.since >= Roster.patience(step.spec);
    if (missing.isEmpty()
        && (step.leftOut.isEmpty() || !step.stragglers(before, excluded, Set.of()).isEmpty())) {
      step.progressed(now); // it waits for memory or for other shards, and for no rank
    } else if (timedOut && !missing.isEmpty() && !step.reported) {
      step.reported = true;
      if (step.spec.getOnStraggler() == StragglerPolicy.PROCEED) {
        // The clock is the step's. A rank that is a moment behind when it runs out is not late.
        Set<Integer> late =
            step.awaitedSince(now - Roster.patience(step.spec) / 2, missing, excluded);
        missing = late.isEmpty() || !before.isEmpty() ? missing : late;
        if (before.isEmpty() && !isAnyRankLeft(step, steps, missing)) {
          step.progressed(now);
          return Optional.of(new Stragglers(step, missing, StragglerPolicy.WAIT));
        }
        step.without.addAll(missing);
        step.progressed(now); // others may be late with what follows, such as the factors
      }
      return Optional.of(new Stragglers(step, missing, step.spec.getOnStraggler()));
    } else if (timedOut && missing.isEmpty()) {
      // Nobody brings the factors: the ranks in it may be dead, those that are late are not.
      step.without.clear();
      reopened.addAll(step.leftOut);
      step.leftOut.clear();
      steps.removeIfEmpty(step);
      step.progressed(now);
    }
    return Optional.empty();
  }

  /**
   * Whether a rank can proceed without the late ones: in this step, or one that is out of it and
   * waits behind it. All may be late, each for another part. Only a rank that is in every part
   * completes a step, so it then waits for the first to catch up, which is known to be alive.
   */
  private static boolean isAnyRankLeft(BspStep step, WaitingSteps steps, Set<Integer> late) {
    Set<Integer> excluded = steps.excluded(step);
    return IntStream.range(0, step.spec.getWorkers())
            .anyMatch(rank -> !late.contains(rank) && !excluded.contains(rank))
        || !step.leftOut.isEmpty()
        || !steps.givenUpBy(step.key).isEmpty();
  }

  /** Logs them. Returns what the step fails with, if its policy is FAIL. */
  Optional<Refusal> report(Roster roster) {
    String what =
        "step %d of model \"%s\" lacks %s after %d ms"
            .formatted(
                step.key.number(),
                step.spec.getName(),
                roster.describe(step.modelId, ranks),
                TimeUnit.NANOSECONDS.toMillis(Roster.patience(step.spec)));
    switch (policy) {
      case PROCEED -> logger.warn("{}: it is made without", what);
      case FAIL -> {
        logger.warn("{}: it fails", what);
        return Optional.of(
            new Refusal(Reason.STEP_FAILED, what)
                .with("step", step.key.number())
                .with("missing-ranks", ranks.toString()));
      }
      default -> logger.warn("{}: it waits", what);
    }
    return Optional.empty();
  }
}
