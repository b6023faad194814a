package io.tensorhold.server.training.bsp;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.bsp.BspStep.Item;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.Roster;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Finds the blocks and pieces of a step that all of its ranks have sent, and measures them or makes
 * batches of them. It runs under the lock of its {@link BspBarrier}, so it answers no push and
 * writes no entry: it returns what is to be done.
 */
final class ReadyItems {
  /**
   * What follows without the lock.
   *
   * @param batches for the log; their items are marked as sent
   * @param measured pushes to be answered with their squared norms
   * @param failed pushes that have left the step, and why
   * @param nonFinite those of the measured that have left the step; their payloads are still held
   */
  record Work(
      List<StepBatch> batches,
      Map<Arrival, PushAck> measured,
      Map<Arrival, Throwable> failed,
      List<Arrival> nonFinite) {
    private static final Work NONE = new Work(List.of(), Map.of(), Map.of(), List.of());
  }

  private final Kernels kernels;
  private final PushSink sink;
  private final Roster roster;
  private final WaitingSteps steps;
  private final StepMemory memory;
  private final LongSupplier nanos;
  private final BooleanSupplier numbered;

  ReadyItems(
      Kernels kernels,
      PushSink sink,
      Roster roster,
      WaitingSteps steps,
      StepMemory memory,
      LongSupplier nanos,
      BooleanSupplier numbered) {
    this.kernels = kernels;
    this.sink = sink;
    this.roster = roster;
    this.steps = steps;
    this.memory = memory;
    this.nanos = nanos;
    this.numbered = numbered;
  }

  /**
   * Takes what is complete of some arrivals; nothing while an earlier step is open.
   *
   * @param brought factors of the latest push
   */
  Work take(BspStep step, Collection<Arrival> some, @Nullable ScaleFactors brought) {
    if (steps.first(step.key) != step || !steps.unfinished(step).isEmpty()) {
      return Work.NONE;
    }
    List<StepBatch> batches = new ArrayList<>();
    Map<Arrival, PushAck> measured = new LinkedHashMap<>();
    Map<Arrival, Throwable> failed = new LinkedHashMap<>();
    Set<Integer> excluded = steps.excluded(step);
    Set<Item> seen = new HashSet<>();
    for (Arrival arrival : List.copyOf(some)) {
      for (List<Item> items : step.ready(arrival, excluded, seen)) {
        if (!step.complete(items.getFirst(), excluded)) {
          continue; // a push that it had has just failed with other items
        }
        try {
          StepBatch batch = next(step, items, brought, excluded, measured);
          if (batch != null) {
            batches.add(batch);
            items.forEach(seen::remove); // some may not have fitted
          }
        } catch (RuntimeException | OutOfMemoryError e) {
          for (Arrival one : BspStep.arrivals(items)) {
            if (!one.underWay()) {
              step.remove(one);
              failed.put(one, e);
            }
          }
        }
      }
    }
    for (Arrival arrival : some) {
      if (arrival.asksForNorms()
          && !measured.containsKey(arrival)
          && step.known.isMeasured(arrival, roster::ended)) {
        measure(step, arrival, excluded, measured);
      }
    }
    // Their ranks give the step up one by one: the next attempt of the first must not find these.
    List<Arrival> nonFinite =
        measured.keySet().stream()
            .filter(
                one ->
                    measured.get(one).hasNonFiniteNorm()
                        && !one.underWay()
                        && !failed.containsKey(one))
            .toList();
    nonFinite.forEach(step::removeKeepingNorms);
    steps.removeIfEmpty(step);
    return new Work(batches, measured, failed, nonFinite);
  }

  /** Marks complete items as sent; null if they can't be sent now. */
  private @Nullable StepBatch next(
      BspStep step,
      List<Item> items,
      @Nullable ScaleFactors brought,
      Set<Integer> excluded,
      Map<Arrival, PushAck> answers) {
    List<Arrival> arrivals = BspStep.arrivals(items);
    if (!memory.isAgreed(
        step, arrivals, () -> !steps.givenUpBy(step.key).isEmpty(), nanos.getAsLong())) {
      return null;
    }
    ClientPush any = arrivals.getFirst().push;
    ScaleFactors factors = null;
    if (any.needs().any()) {
      // What another part of the step was made with counts before anything that a rank says.
      factors = sink.factors(step.key.model(), step.key.number());
      for (int i = 0; factors == null && i < arrivals.size(); i++) {
        ScaleFactors known = step.known.factors(arrivals.get(i), items);
        factors = known != null && any.suffice(known) ? known : null;
      }
      if (factors == null) {
        Float scale = brought == null ? null : brought.gradientScale();
        if (items.stream().anyMatch(item -> item.measured == null)) {
          step.progressed(nanos.getAsLong());
        }
        new StepNorms(kernels, sink, step).measure(items, arrivals, scale);
        arrivals.forEach(arrival -> measure(step, arrival, excluded, answers));
        return null;
      }
    }
    StepBatch batch = StepBatch.of(step, items, factors);
    if (batch == null) {
      step.deferred = true;
      return null;
    }
    if (numbered.getAsBoolean() && !batch.cutAlike()) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "%s, which a server of an earlier release can't apply: finish the upgrade of the servers, or %s"
              .formatted(
                  batch.items().size() < items.size()
                      ? "the rows of all ranks on one shard exceed one entry of its log"
                      : "the ranks cut their gradients into different messages",
                  batch.items().size() < items.size()
                      ? "use the clients of that release"
                      : "give all ranks the same client"));
    }
    step.deferred |= batch.items().size() < items.size();
    batch.items().forEach(item -> item.sent = true);
    return batch;
  }

  /** Answers a push with the norms of what it has, if all of it is measured. */
  private static void measure(
      BspStep step, Arrival arrival, Set<Integer> excluded, Map<Arrival, PushAck> answers) {
    PushAck.Norms norms =
        arrival.push.done().isDone() ? null : StepNorms.of(step, arrival, excluded);
    if (norms != null) {
      step.known.tell(arrival, norms);
      answers.put(arrival, step.key.sums(norms));
    }
  }
}
