package io.tensorhold.server.training.bsp;

import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushRefusals;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.MissingRanks;
import io.tensorhold.server.training.worker.RankSet;
import io.tensorhold.server.training.worker.Roster;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The bulk synchronous steps that have pushes waiting on a shard, and the ranks that take part in
 * each. The lock of {@link BspBarrier} guards it.
 */
final class WaitingSteps {
  private final PushSink sink;
  private final Roster roster;
  private final TreeMap<BspStep.Key, BspStep> steps = new TreeMap<>();

  /**
   * The pushes that waited for memory at the last sweep. A step that fills the memory may learn
   * only from these that a rank has gone on to the next one.
   */
  private List<ClientPush> dropped = List.of();

  /**
   * Steps that waited for ranks when their last pushes were dropped, until those come again or one
   * of these ranks does. Were the wait to begin anew each time, no straggler policy would apply
   * beside a job that keeps filling the memory.
   */
  private final Map<BspStep.Key, BspStep> emptied = new HashMap<>();

  /** By session, the highest {@code acked_below} of its gradients. */
  private final Map<Long, Long> endedBelow = new HashMap<>();

  WaitingSteps(PushSink sink, Roster roster) {
    this.sink = sink;
    this.roster = roster;
  }

  @Nullable BspStep get(BspStep.Key key) {
    return steps.get(key);
  }

  void add(BspStep step) {
    steps.put(step.key, step);
    BspStep former = emptied.remove(step.key);
    if (former != null) {
      step.resume(former);
    }
  }

  /** Notes that a rank has sent something of a step, whether or not there is memory for it. */
  void noteSender(BspStep.Key key, int rank) {
    emptied.computeIfPresent(key, (_, step) -> step.lacks(rank) ? null : step);
    BspStep step = steps.get(key);
    if (step != null && step.stragglers.contains(rank)) {
      step.stragglers = Set.of(); // until the next sweep
    }
  }

  /** Notes which pushes of its session a push says have ended. */
  void noteEnded(ClientPush push) {
    endedBelow.merge(push.session(), push.tag().ackedBelow(), Math::max);
  }

  void forgetEndedSessions() {
    endedBelow.keySet().removeIf(roster::ended);
  }

  /**
   * Removes and returns the pushes of a step that have ended for their workers without an answer.
   * They would count in place of what the workers send next.
   */
  List<ClientPush> removeGivenUp(BspStep step) {
    List<Arrival> givenUp = step.arrivals.below(session -> endedBelow.getOrDefault(session, 0L));
    givenUp.removeIf(one -> one.push.done().isDone() || one.underWay());
    if (givenUp.isEmpty()) {
      return List.of();
    }
    givenUp.forEach(step::remove);
    removeIfEmpty(step);
    return givenUp.stream().map(one -> one.push).toList();
  }

  /** Removes the pushes of attempts that all ranks give up; returns them with their norms. */
  Map<Arrival, PushAck.Norms> removeOverflown(BspStep step) {
    Map<Arrival, PushAck.Norms> removed = new LinkedHashMap<>();
    for (Arrival arrival : List.copyOf(step.arrivals)) {
      PushAck.Norms norms = step.known.ofOverflown(arrival.push);
      if (norms != null && !arrival.underWay()) {
        step.remove(arrival);
        removed.put(arrival, norms);
      }
    }
    removeIfEmpty(step);
    return removed;
  }

  /** A copy, in order. */
  List<BspStep> all() {
    return List.copyOf(steps.values());
  }

  Set<BspStep.Key> keys() {
    return steps.keySet();
  }

  /** Notes the pushes that wait for memory: the latest of those that give up the same steps. */
  void setDropped(Collection<ClientPush> pushes) {
    record Alike(long session, long step, long open, boolean first) {}
    Map<Alike, ClientPush> latest = new LinkedHashMap<>();
    for (ClientPush push : pushes) {
      ClientPush.Step step = push.ofStep();
      boolean first = push.tag().ackedBelow() == push.tag().seq();
      latest.merge(
          new Alike(push.session(), step.number(), step.open(), first), push, WaitingSteps::later);
    }
    dropped = latest.values().stream().filter(push -> !roster.ended(push.session())).toList();
    emptied.keySet().removeIf(key -> dropped.stream().noneMatch(push -> isOf(push, key)));
  }

  private static boolean isOf(ClientPush push, BspStep.Key key) {
    return push.stepModel() == key.model() && push.ofStep().number() == key.number();
  }

  private static ClientPush later(ClientPush one, ClientPush other) {
    return one.tag().seq() > other.tag().seq() ? one : other;
  }

  /** The lowest step of a model that has pushes here; null if there is none. */
  @Nullable BspStep first(BspStep.Key of) {
    Map.Entry<BspStep.Key, BspStep> first = steps.ceilingEntry(of.at(0));
    return first == null || first.getKey().model() != of.model() ? null : first.getValue();
  }

  /**
   * The ranks that have yet to complete an earlier step, and still take part in it. The shard has a
   * part of that step, or they have sent this one ahead of it: it may have been refused for all.
   */
  Set<Integer> unfinished(BspStep step) {
    long begun = sink.begunStep(step.key.model());
    long closed = sink.closedStep(step.key.model());
    long before = step.key.number() - 1;
    if (begun > before || closed == before) {
      return Set.of();
    }
    Set<Integer> unfinished = step.sentAhead();
    unfinished.removeAll(givenUpBy(step.key.at(before)));
    Set<Integer> members = sink.members(step.key.model(), begun);
    if (members != null) {
      Set<Integer> goneOn = givenUpBy(step.key.at(begun));
      members.stream().filter(rank -> !goneOn.contains(rank)).forEach(unfinished::add);
    }
    unfinished.removeAll(gone(step));
    unfinished.removeAll(step.without);
    return unfinished;
  }

  /**
   * The ranks that have gone on to a later step, and make no more of this one. Other shards may
   * have made it without them, or their workers have failed.
   */
  Set<Integer> givenUpBy(BspStep.Key earlier) {
    Set<Integer> ranks = new TreeSet<>();
    for (BspStep later : steps.tailMap(earlier, false).values()) {
      if (later.key.term() != earlier.term() || later.key.model() != earlier.model()) {
        break;
      }
      ranks.addAll(later.without(earlier.number()));
    }
    for (ClientPush push : dropped) {
      if (push.stepModel() == earlier.model() && push.givesUp(earlier.number())) {
        ranks.add(push.rank());
      }
    }
    return ranks;
  }

  private Set<Integer> gone(BspStep step) {
    return roster.gone(step.modelId, step.spec, () -> sink.newestSession(step.key.model()));
  }

  /** The ranks that a step is made without, if they do not come all the same. */
  Set<Integer> excluded(BspStep step) {
    Set<Integer> excluded = new RankSet();
    excluded.addAll(gone(step));
    excluded.addAll(step.without);
    excluded.addAll(givenUpBy(step.key));
    Set<Integer> members = sink.members(step.key.model(), step.key.number());
    for (int rank = 0; members != null && rank < step.spec.getWorkers(); rank++) {
      if (!members.contains(rank)) {
        excluded.add(rank);
      }
    }
    return excluded;
  }

  /**
   * By session, its last push that waits or was dropped. That tells which steps the session has
   * given up: it does not send their gradients again, and others must not wait behind these.
   */
  Map<Long, ClientPush> latestPushes() {
    Stream<ClientPush> waiting =
        steps.values().stream().flatMap(step -> step.arrivals.stream()).map(one -> one.push);
    return Stream.concat(waiting, dropped.stream())
        .collect(Collectors.toMap(ClientPush::session, push -> push, WaitingSteps::later));
  }

  void removeIfEmpty(BspStep step) {
    if (step.isEmpty()) {
      steps.remove(step.key, step);
    }
  }

  /** The next block that a push waits for; see {@link GradientBuffer.Holder}. */
  @Nullable BlockKey awaited(RefCountedMemory payload) {
    for (BspStep step : steps.values()) {
      Arrival arrival = step.arrivals.holding(payload);
      if (arrival != null) {
        boolean asksForNorms = arrival.asksForNorms();
        Set<Integer> excluded = excluded(step);
        return arrival.items.stream()
            .filter(item -> !item.sent && !step.complete(item, excluded))
            .filter(item -> !asksForNorms || step.known.of(item, arrival) == null)
            .map(item -> item.key)
            .findFirst()
            .orElse(null);
      }
    }
    return null;
  }

  /** Whether the push of a payload has its answer; see {@link GradientBuffer.Holder}. */
  boolean isAnswered(RefCountedMemory payload) {
    for (BspStep step : steps.values()) {
      Arrival arrival = step.arrivals.holding(payload);
      if (arrival != null) {
        return arrival.push.done().isDone();
      }
    }
    return false;
  }

  /** Removes a push that is not under way; see {@link GradientBuffer.Holder}. */
  @Nullable ClientPush giveBack(RefCountedMemory payload, boolean answered) {
    for (BspStep step : steps.values()) {
      Arrival arrival = step.arrivals.holding(payload);
      if (arrival != null) {
        if (arrival.underWay() || (answered && !arrival.push.done().isDone())) {
          return null;
        }
        step.remove(arrival);
        removeIfEmpty(step);
        if (step.isEmpty() && !(step.stragglers.isEmpty() && step.without.isEmpty())) {
          emptied.put(step.key, step);
        }
        return arrival.push;
      }
      for (ClientPush late : step.late) {
        if (!answered && late.push().memory() == payload) {
          step.late.remove(late);
          removeIfEmpty(step);
          return late;
        }
      }
    }
    return null;
  }

  /** Removes and returns some pushes of some steps, except those that are under way. */
  List<ClientPush> remove(Predicate<BspStep> ofSteps, Predicate<ClientPush> which) {
    List<ClientPush> removed = new ArrayList<>();
    for (BspStep step : all()) {
      if (ofSteps.test(step)) {
        for (Arrival arrival : List.copyOf(step.arrivals)) {
          if (!arrival.underWay() && which.test(arrival.push)) {
            step.remove(arrival);
            removed.add(arrival.push);
          }
        }
        step.late.removeIf(push -> which.test(push) && removed.add(push));
        step.leftOut.removeIf(push -> which.test(push) && removed.add(push));
        removeIfEmpty(step);
      }
    }
    return removed;
  }

  /**
   * Whether a step waits for scale factors alone, and all ranks that could bring them have gone on:
   * later steps would wait for it for ever. This can become true after the last push has come, when
   * a session ends or a late gradient is measured.
   */
  private boolean isAbandoned(BspStep step) {
    return step.arrivals.stream().allMatch(one -> one.push.done().isDone() && !one.underWay())
        && givenUpBy(step.key)
            .containsAll(step.arrivals.stream().map(one -> one.push.rank()).toList());
  }

  /** Removes and returns the measured pushes of abandoned steps. */
  List<ClientPush> removeAbandoned() {
    List<ClientPush> answered = new ArrayList<>();
    for (BspStep step : all()) {
      if (isAbandoned(step)) {
        for (Arrival one : List.copyOf(step.arrivals)) {
          step.remove(one);
          answered.add(one.push);
        }
        removeIfEmpty(step);
      }
    }
    return answered;
  }

  /** Removes the pushes with {@link UnmatchedGradients}, and returns them with their refusals. */
  Map<Arrival, Refusal> removeUnmatched(Map<SendPosition, ClientPush> deferred, long now) {
    Map<Arrival, Refusal> all = new LinkedHashMap<>();
    for (BspStep step : all()) {
      List<Arrival> due =
          first(step.key) != step
              ? List.of()
              : step.arrivals.stream().filter(one -> UnmatchedGradients.isDue(one, now)).toList();
      if (due.isEmpty()) {
        continue;
      }
      if (sink.closedStep(step.key.model()) < step.key.number()) {
        all.putAll(
            UnmatchedGradients.of(step, excluded(step), deferred, sink.state().overlay(), now));
      } else { // as new pushes, they are told whether it was made with them
        due.forEach(one -> all.put(one, PushRefusals.sendAgain("the step was made meanwhile")));
      }
    }
    // Only now: a replica that is closed meanwhile throws, and nobody would answer these.
    for (BspStep step : all.isEmpty() ? List.<BspStep>of() : all()) {
      all.keySet().stream().filter(step.arrivals::contains).forEach(step::remove);
      removeIfEmpty(step);
    }
    return all;
  }

  /**
   * Who waits for whom in the steps of a model.
   *
   * @param toSendAgain by step, the ranks with pushes that were dropped
   */
  List<StepWait.Builder> waits(long model, Map<Long, Set<Integer>> toSendAgain, long now) {
    List<StepWait.Builder> waits = new ArrayList<>();
    Set<Integer> before = new RankSet();
    MissingRanks names = new MissingRanks();
    for (BspStep step : steps.values()) {
      if (step.key.model() == model) {
        Set<Integer> excluded = excluded(step);
        before.addAll(unfinished(step));
        waits.addAll(StepStatus.of(step, excluded, before, now, names));
        waits.addAll(step.wantedAgain(excluded));
        before.addAll(step.missing(excluded));
      }
    }
    toSendAgain.forEach((step, ranks) -> waits.add(waitOfDropped(model, step, ranks, now, names)));
    return waits;
  }

  /** Dropped pushes wait for the ranks that their step lacks; if it lacks none, for memory. */
  private StepWait.Builder waitOfDropped(
      long model, long number, Set<Integer> ranks, long now, MissingRanks names) {
    StepWait.Builder wait = StepWait.newBuilder().setStep(number).addAllWaiting(ranks);
    return Stream.concat(steps.values().stream(), emptied.values().stream())
        .filter(step -> step.key.model() == model && step.key.number() == number)
        .filter(step -> !step.stragglers.isEmpty())
        .findFirst()
        .map(
            step ->
                wait.addAllMissing(names.ofWait(RankSet.bits(step.stragglers)))
                    .setAgeMs(TimeUnit.NANOSECONDS.toMillis(now - step.since)))
        .orElseGet(() -> wait.addAllMissing(ranks).setForMemory(true));
  }
}
