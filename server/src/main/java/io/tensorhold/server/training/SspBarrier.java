package io.tensorhold.server.training;

import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushRefusals;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.MissingRanks;
import io.tensorhold.server.training.worker.RankSet;
import io.tensorhold.server.training.worker.Roster;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Function;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The barrier of a stale synchronous model on one shard, which bounds how far its workers are
 * apart.
 *
 * <p>A push of step t is applied at once, and acknowledged when every other rank that counts has
 * made step t − s here. So what a worker pulls for step t + 1 lacks at most the last s steps of any
 * rank (Ho et al., "More effective distributed ML via a stale synchronous parallel parameter
 * server", 2013). A worker that does not wait for its acknowledgement and would exceed the bound is
 * refused (STALE).
 *
 * <p>The clocks are the step counters of the shard's replicated state. Only answers wait here, of
 * one leader in one term: after a change of leader the workers retry, their pushes are duplicates,
 * and the answers wait again. Answers to sessions that have ended are dropped. The slowest rank
 * never waits, so there is always progress.
 */
final class SspBarrier {
  private static final Logger logger = LoggerFactory.getLogger(SspBarrier.class);

  private final PushSink sink;
  private final Roster roster;
  private final LongSupplier nanos;
  private final List<Held> held = new ArrayList<>();

  /** Those that wait before the log, until they are queued for it: that is after their release. */
  private final Set<Held> unlogged = ConcurrentHashMap.newKeySet();

  /** By session, its unanswered steps with the number of their pushes. */
  private final Map<Long, TreeMap<Long, Integer>> unanswered = new HashMap<>();

  /** A push that waits until other ranks have made a step. */
  private static final class Held {
    final ClientPush push;
    final long term;

    /** The step after which it is held. */
    final long step;

    final CompletableFuture<Void> free = new CompletableFuture<>();
    final long since;
    boolean reported;

    Held(ClientPush push, long term, long step, long since) {
      this.push = push;
      this.term = term;
      this.step = step;
      this.since = since;
    }

    boolean isBeforeLog() {
      return step < push.ofStep().number();
    }
  }

  private final LongAdder waited = new LongAdder();

  SspBarrier(PushSink sink, Roster roster, LongSupplier nanos) {
    this.sink = sink;
    this.roster = roster;
    this.nanos = nanos;
  }

  /**
   * Applies a part of a step; completes when the worker may go on. Its {@link ClientPush#done}
   * completes as soon as it only waits for other ranks.
   *
   * @param term in which this server leads the shard
   * @param part the step as it is logged
   * @throws Refusal STALE if an earlier step of the rank is unanswered, and this one would exceed
   *     the bound to a rank that has a worker
   */
  CompletableFuture<PushAck> push(ClientPush push, long term, StepPart part) {
    enter(push);
    CompletableFuture<PushAck> applied;
    try {
      // It waits here only if its worker was started again, or has skipped steps.
      requireSpaceToWait(push);
      Held before = hold(push, term, part.step() - 1);
      if (before.free.isDone()) {
        applied = append(push, term, part);
      } else {
        unlogged.add(before);
        push.push().retain();
        push.done().complete(new PushAck(0, term, false)); // not logged yet
        applied =
            before
                .free
                .thenCompose(
                    free -> {
                      CompletableFuture<PushAck> queued = append(push, term, part);
                      unlogged.remove(before);
                      return queued;
                    })
                .whenComplete(
                    (done, failure) -> {
                      unlogged.remove(before);
                      push.push().release();
                    });
      }
    } catch (RuntimeException e) {
      leave(push);
      throw e;
    }
    return applied
        .thenCompose(
            done -> {
              push.done().complete(done);
              Held after = hold(push, term, part.step());
              release(push.modelId());
              return after.free.thenApply(free -> done);
            })
        .whenComplete((done, failure) -> leave(push));
  }

  private CompletableFuture<PushAck> append(ClientPush push, long term, StepPart part) {
    return sink.append(term, push.stepModel(), part, push.push(), push.parameters());
  }

  private synchronized void enter(ClientPush push) {
    TreeMap<Long, Integer> steps =
        unanswered.computeIfAbsent(push.session(), session -> new TreeMap<>());
    long step = push.ofStep().number();
    boolean waited = steps.isEmpty() || steps.firstKey() >= step;
    Set<Integer> behind = waited ? Set.of() : behind(push, step - 1);
    if (!behind.isEmpty() && Collections.disjoint(behind, roster.of(push.modelId()).keySet())) {
      throw untilAnswered(push, behind);
    } else if (!behind.isEmpty()) {
      throw new Refusal(
              Reason.STALE,
              "rank %d pushed step %d before step %d was acknowledged, and is more than %d steps ahead of %s: wait for the acknowledgement"
                  .formatted(
                      push.rank(),
                      step,
                      steps.firstKey(),
                      push.spec().getStaleness(),
                      roster.describe(push.modelId(), behind)))
          .with("step", step)
          .with("limit", push.spec().getStaleness());
    }
    if (!waited) {
      requireEarlierLogged(push);
    }
    steps.merge(step, 1, Integer::sum);
  }

  /** A step that overtook one which is about to be released would close it. */
  private void requireEarlierLogged(ClientPush push) {
    for (Held one : unlogged) {
      if (one.push.session() == push.session()
          && one.push.ofStep().number() < push.ofStep().number()) {
        throw new Refusal(Reason.UNAVAILABLE, "an earlier step is not logged yet")
            .lastingUntil(one.free);
      }
    }
  }

  /**
   * Has a step that is ahead only of ranks without a worker sent again, after the one before it.
   * The worker could not foresee them: a server that has just started waits anew for ranks that
   * steps have long gone on without.
   */
  private Refusal untilAnswered(ClientPush push, Set<Integer> absent) {
    Refusal later =
        new Refusal(
            Reason.UNAVAILABLE,
            "an earlier step waits for " + roster.describe(push.modelId(), absent));
    return held.stream()
        .filter(one -> one.push.session() == push.session())
        .findFirst()
        .map(one -> later.lastingUntil(one.free))
        .orElse(later);
  }

  /** Bounds the payloads that wait for their turn. Each rank gets one in, and is seen to wait. */
  private synchronized void requireSpaceToWait(ClientPush push) {
    if (behind(push, push.ofStep().number() - 1).isEmpty()) {
      return;
    }
    long bytes = 0;
    Held own = null;
    for (Held one : held) {
      if (one.isBeforeLog()) {
        bytes += one.push.push().heldBytes();
        own = own == null && one.push.session() == push.session() ? one : own;
      }
    }
    if (own != null && bytes >= Limits.EARLY_SSP_BYTES) {
      throw new Refusal(
              Reason.UNAVAILABLE,
              "gradients of ranks that are too far ahead take %d bytes: limit=%d; try again"
                  .formatted(bytes, Limits.EARLY_SSP_BYTES))
          .lastingUntil(own.free);
    }
  }

  private synchronized void leave(ClientPush push) {
    TreeMap<Long, Integer> steps = unanswered.get(push.session());
    if (steps != null) {
      steps.computeIfPresent(push.ofStep().number(), (step, n) -> n == 1 ? null : n - 1);
      if (steps.isEmpty()) {
        unanswered.remove(push.session());
      }
    }
  }

  /** Holds a push until the other ranks are within the bound of a step. */
  private Held hold(ClientPush push, long term, long step) {
    Held mine = new Held(push, term, step, nanos.getAsLong());
    if (behind(push, step).isEmpty()) {
      mine.free.complete(null);
      return mine;
    }
    synchronized (this) {
      held.add(mine);
    }
    var _ = mine.free.whenComplete((may, refused) -> waited.add(nanos.getAsLong() - mine.since));
    release(push.modelId()); // the others may have come in between
    return mine;
  }

  /** Total nanoseconds that answers have waited. */
  long waitedNanos() {
    return waited.sum();
  }

  /** Answers the pushes of a model that need not wait any longer. */
  void release(long modelId) {
    Function<Held, BitSet> awaited = awaited();
    List<Held> free = removeIf(h -> h.push.modelId() == modelId && awaited.apply(h).isEmpty());
    free.forEach(one -> one.free.complete(null));
  }

  /** The ranks that pushes wait for, in one pass: found once for all parts of a rank's step. */
  private Function<Held, BitSet> awaited() {
    record Step(long model, int rank, long step) {}
    Map<Step, BitSet> found = new HashMap<>();
    return one ->
        found.computeIfAbsent(
            new Step(one.push.modelId(), one.push.rank(), one.step),
            _ -> RankSet.bits(behind(one.push, one.step)));
  }

  private synchronized List<Held> removeIf(Predicate<Held> filter) {
    List<Held> removed = held.stream().filter(filter).toList();
    held.removeAll(Set.copyOf(removed));
    return removed;
  }

  /** The other ranks that are more than the bound behind a rank that has made {@code step}. */
  private Set<Integer> behind(ClientPush push, long step) {
    ModelSpec spec = push.spec();
    if (step <= spec.getStaleness()) {
      return Set.of();
    }
    Map<Integer, RankProgress> ranks = sink.ranks(push.stepModel());
    Set<Integer> behind = counted(push, ranks);
    behind.remove(push.rank());
    behind.removeIf(
        rank ->
            step - clock(spec, rank, ranks) <= spec.getStaleness()
                || step - skippedTo(ranks.get(rank)) <= spec.getStaleness());
    return behind;
  }

  /**
   * The step before the lowest that a rank has under way; 0 if it has none. What its clock lacks up
   * to there it has skipped, and ranks that skip steps would wait for each other's for ever.
   */
  private synchronized long skippedTo(@Nullable RankProgress rank) {
    TreeMap<Long, Integer> steps = rank == null ? null : unanswered.get(rank.session());
    return steps == null ? 0 : steps.firstKey() - 1;
  }

  /** How far a rank has come, with what it had made when the model was restored. */
  private static long clock(ModelSpec spec, int rank, Map<Integer, RankProgress> ranks) {
    RankProgress own = ranks.get(rank);
    return Math.max(made(spec, rank), own == null ? 0 : own.clock());
  }

  private static long made(ModelSpec spec, int rank) {
    return rank < spec.getMadeStepsCount() ? spec.getMadeSteps(rank) : 0;
  }

  /**
   * The step after which a rank begins whose worker joins: its own last one. If others have gone on
   * without the rank, it begins beside the slowest live one, which would wait until it has caught
   * up; without live ones, beside the one that came furthest, as the others will.
   *
   * @param workers by rank. Only those count as live that have claimed their ranks here: the
   *     workers of a job join at once, and the clock of one that has yet to claim is the former
   *     job's
   */
  static long base(
      ModelSpec spec,
      int rank,
      Map<Integer, RankProgress> ranks,
      Map<Integer, WorkerSession> workers) {
    Set<Integer> live = claimed(ranks, workers);
    Set<Integer> others = new TreeSet<>(ranks.keySet());
    others.remove(rank);
    boolean alone = Collections.disjoint(others, live);
    if (!alone) {
      others.retainAll(live);
    }
    LongStream clocks = others.stream().mapToLong(other -> clock(spec, other, ranks));
    long beside = (alone ? clocks.max() : clocks.min()).orElse(0);
    // Who waits for a rank has applied one step more than the bound, and has no answer to it. After
    // a restore, ranks may be further apart: then who is ahead applies none. Any rank that is
    // further counts, or a job could begin so far apart that a killed rank would seem left behind.
    long waiting = clock(spec, rank, ranks) + spec.getStaleness() + 1;
    boolean left =
        beside > clock(spec, rank, ranks)
            && ranks.entrySet().stream()
                .anyMatch(
                    one -> one.getValue().step() > Math.max(waiting, made(spec, one.getKey())));
    if (left) {
      return beside;
    }
    return spec.getWorkers() > 0 || clock(spec, rank, ranks) > 0
        ? made(spec, rank)
        : baseOfNewRank(spec);
  }

  /**
   * In a restored model that takes any number of workers, a new rank begins beside the one that
   * came furthest: the others would wait for all their steps.
   */
  private static long baseOfNewRank(ModelSpec spec) {
    long furthest = spec.getMadeStepsList().stream().reduce(0L, Math::max);
    return furthest > spec.getStaleness() + 1L ? furthest : 0;
  }

  /** The ranks whose present workers have claimed them here. */
  private static Set<Integer> claimed(
      Map<Integer, RankProgress> ranks, Map<Integer, WorkerSession> workers) {
    Set<Integer> claimed = new TreeSet<>();
    workers.forEach(
        (rank, worker) -> {
          RankProgress progress = ranks.get(rank);
          if (progress != null && progress.session() == worker.getSession()) {
            claimed.add(rank);
          }
        });
    return claimed;
  }

  /**
   * The ranks that others wait for: all of the model's but those that are gone. If it takes any
   * number of workers, the live ones that have begun here.
   */
  private Set<Integer> counted(ClientPush push, Map<Integer, RankProgress> begun) {
    Set<Integer> counted = RankSet.below(push.spec().getWorkers());
    if (push.spec().getWorkers() == 0) {
      counted.addAll(roster.of(push.modelId()).keySet());
      counted.retainAll(begun.keySet());
    } else {
      counted.removeAll(
          roster.gone(push.modelId(), push.spec(), () -> sink.newestSession(push.stepModel())));
    }
    return counted;
  }

  /** Refuses pushes of terms other than the one in which this server leads. */
  void drop(Leadership now, Refusal refusal) {
    removeIf(one -> !now.leads() || one.term != now.term())
        .forEach(one -> one.free.completeExceptionally(refusal));
  }

  /** Answers pushes that need not wait for ended sessions any more, and logs long waits. */
  void sweep() {
    removeIf(one -> roster.ended(one.push.session()))
        .forEach(one -> one.free.completeExceptionally(PushRefusals.ended(one.push.session())));
    Function<Held, BitSet> awaited = awaited();
    removeIf(one -> awaited.apply(one).isEmpty()).forEach(one -> one.free.complete(null));
    List<Held> overdue = new ArrayList<>();
    long now = nanos.getAsLong();
    synchronized (this) {
      for (Held one : held) {
        if (!one.reported && now - one.since >= Roster.patience(one.push.spec())) {
          one.reported = true;
          overdue.add(one);
        }
      }
    }
    Set<Long> sessions = new HashSet<>();
    for (Held one : overdue) {
      ClientPush push = one.push;
      if (!sessions.add(push.session())) {
        continue; // another part of its step
      }
      logger.warn(
          "rank {} of model \"{}\" waits since {} ms at step {} for {}",
          push.rank(),
          push.spec().getName(),
          Roster.patience(push.spec()) / 1_000_000,
          push.ofStep().number(),
          roster.describe(push.modelId(), behind(push, one.step)));
    }
  }

  /** The steps of a model that wait now. */
  synchronized List<StepWait> waits(long model) {
    List<StepWait> waits = new ArrayList<>();
    Function<Held, BitSet> awaited = awaited();
    MissingRanks names = new MissingRanks();
    for (Held one : held) {
      if (one.push.stepModel() == model) {
        waits.add(
            StepWait.newBuilder()
                .setStep(one.push.ofStep().number())
                .setPart(one.push.ofStep().message().part())
                .addWaiting(one.push.rank())
                .addAllMissing(names.ofWait(awaited.apply(one)))
                .setAgeMs((nanos.getAsLong() - one.since) / 1_000_000)
                .build());
      }
    }
    return waits;
  }
}
