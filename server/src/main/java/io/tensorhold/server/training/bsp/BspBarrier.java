package io.tensorhold.server.training.bsp;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushRefusals;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.Roster;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * The barrier at which the gradients of a bulk synchronous step wait for each other, on one shard.
 *
 * <p>What counts once is a block, or a piece of a table's rows: when all ranks have sent their
 * gradient of it, the mean is applied, in the order of the ranks. Ranks may cut a step into pushes
 * as they like; a push is acknowledged when all that it has is applied. What the same pushes have
 * in common is applied together, as one push with the tags of those that end with it.
 *
 * <p>A rank whose worker has left is not waited for, until another one joins under it. When a rank
 * is late, the model's straggler policy decides by this leader's clock, once for the whole step on
 * this shard. The result enters the log as the set of ranks in the push, and nothing else does, so
 * every replica and every retry sees the same; a rank that one push of a step is made without is
 * not waited for in the rest of it. Pushes that wait are memory of one leader in one term: when it
 * loses the lead they are refused, and the workers retry with its successor.
 *
 * <p>A step that needs sums over all blocks has two phases. First the means are measured, and every
 * rank is answered with the squared norms; then the first rank that brings the scale factors made
 * of them completes what it had pushed. Factors that another part of the step was made with on this
 * shard come before any that a rank brings. Measuring holds the barrier's lock.
 *
 * <p>What is sent stays here until the log has answered. Pushes that have something of it come too
 * late, and are looked at again then; so are all pushes of an entry that the log refused because
 * one of its ranks had been taken over.
 */
public final class BspBarrier implements GradientBuffer.Holder {
  private final Kernels kernels;
  private final PushSink sink;
  private final Roster roster;
  private final LongSupplier nanos;
  private final RecentWaits recentWaits;
  private final GradientBuffer buffer;

  /** Whether entries must be readable by servers that know messages by their numbers alone. */
  private final BooleanSupplier numbered;

  private final WaitingSteps steps;

  /** Of steps, apart from the pushes that wait. */
  private final StepMemory memory;

  private final ReadyItems ready;

  /** Of its pushes; the replica can't be asked once it has moved to another server. */
  private volatile int shard = -1;

  public BspBarrier(
      GradientBuffer buffer,
      Kernels kernels,
      PushSink sink,
      Roster roster,
      LongSupplier nanos,
      BooleanSupplier numbered) {
    this.buffer = buffer;
    this.kernels = kernels;
    this.sink = sink;
    this.steps = new WaitingSteps(sink, roster);
    this.memory = new StepMemory(sink, roster);
    this.roster = roster;
    this.nanos = nanos;
    this.recentWaits = new RecentWaits(nanos);
    this.numbered = numbered;
    this.ready = new ReadyItems(kernels, sink, roster, steps, memory, nanos, numbered);
  }

  /**
   * Adds a rank's gradients, or the scale factors that it brings. The payload is not copied: its
   * memory is held here.
   *
   * @param term in which this server leads the shard
   */
  public CompletableFuture<PushAck> contribute(ClientPush push, long term) {
    BspStep.Key key = new BspStep.Key(term, push.stepModel(), push.ofStep().number());
    try {
      if (answerAgain(key, push) || retry(key, push)) {
        return push.done();
      }
      if (push.ofStep().withoutPayload()) {
        Outcome objection = objection(key, push);
        if (objection == null) {
          throw PushRefusals.unknownStep();
        }
        answer(key, push, objection, false);
        return push.done();
      }
    } catch (RuntimeException e) {
      push.done().completeExceptionally(e);
      return push.done();
    }
    shard = push.shard();
    push.push().retain();
    OptionalLong firstCame;
    try {
      firstCame = buffer.take(push, this);
    } catch (Refusal full) {
      push.push().release();
      push.done().completeExceptionally(full);
      return push.done();
    }
    firstCame.ifPresent(time -> admit(key, push, time));
    return push.done();
  }

  @Override
  public synchronized @Nullable BlockKey awaited(RefCountedMemory payload) {
    return steps.awaited(payload);
  }

  @Override
  public synchronized @Nullable ClientPush giveBack(RefCountedMemory payload, boolean answered) {
    return steps.giveBack(payload, answered);
  }

  @Override
  public synchronized boolean isAnswered(RefCountedMemory payload) {
    return steps.isAnswered(payload);
  }

  /** Refuses a push, and frees its payload if that is held. */
  private void refuse(ClientPush push, Throwable why) {
    push.done().completeExceptionally(why);
    if (push.push().memory() != null) {
      buffer.release(push);
    }
    if (why instanceof Refusal refusal && refusal.reason() == Reason.STEP_CLOSED) {
      buffer.tooLate(push);
    }
  }

  private void answer(BspStep.Key key, ClientPush push, Outcome objection, boolean missed) {
    try {
      PushAck ack = PushAck.of(objection, 0, key.term());
      push.done().complete(locked(() -> memory.repeated(key, missed ? ack.asMissed() : ack)));
    } catch (Refusal refused) {
      push.done().completeExceptionally(refused);
      if (objection == Outcome.CLOSED) {
        buffer.tooLate(push);
      }
    }
  }

  /**
   * The outcome with which the shard would not apply a push now; null if it would. One of a step
   * that can't begin yet is none: it waits.
   */
  private @Nullable Outcome objection(BspStep.Key key, ClientPush push) {
    Outcome objection = sink.objection(push.alone(true, numbered.getAsBoolean()), push.push());
    if (objection == Outcome.CLOSED
        && sink.objection(push.alone(true, true), push.push()) == Outcome.DUPLICATE) {
      return Outcome.DUPLICATE; // it was logged just before an upgrade ended
    }
    if (objection == Outcome.CLOSED
        && sink.state().overlay().isSkippedByFormer(key.model(), key.number(), push.rank())) {
      return Outcome.DUPLICATE;
    }
    return objection == Outcome.UNFINISHED && key.number() > sink.begunStep(key.model())
        ? null
        : objection;
  }

  /**
   * Keeps the attempts at a step apart that ranks make after norms that are not finite. The
   * gradients of one that a push's rank has given up are removed. Whoever sends such a gradient
   * again, or has lost an answer, gets the former norms: new ones would be of the others' next
   * batches.
   *
   * @return whether the push is answered
   */
  private boolean answerAgain(BspStep.Key key, ClientPush push) {
    if (!push.needs().any() || push.ofStep().factors() != null) {
      return false;
    }
    Map<Arrival, PushAck.Norms> givenUp = new LinkedHashMap<>();
    PushAck.Norms former;
    synchronized (this) {
      KnownNorms known = memory.norms(key);
      if (known == null) {
        return false;
      }
      BspStep step = steps.get(key);
      if (known.noteOverflow(push) && step != null) {
        givenUp.putAll(steps.removeOverflown(step));
      }
      former = known.ofOverflown(push);
      PushAck.Norms lost = known.ofRetry(push);
      // Not if its gradients were dropped for lack of memory, and are needed.
      boolean held = step != null && step.arrivals.retriedBy(push) != null;
      if (former == null && lost != null && (held || key.sums(lost).hasNonFiniteNorm())) {
        former = lost;
      }
    }
    givenUp.forEach((arrival, norms) -> arrival.push.done().complete(key.sums(norms)));
    if (!givenUp.isEmpty()) {
      buffer.release(pushes(givenUp.keySet()));
    }
    if (former != null) {
      push.done().complete(key.sums(former));
    }
    return former != null;
  }

  /**
   * Gives a waiting push the answer and the factors of its retry, and keeps its payload; false if
   * the push is not here, or the shard would refuse it now.
   */
  private boolean retry(BspStep.Key key, ClientPush push) {
    BspStep step;
    Arrival arrival;
    ClientPush former;
    synchronized (this) {
      steps.noteEnded(push);
      steps.noteSender(key, push.rank());
      step = steps.get(key);
      arrival = step == null ? null : step.arrivals.retriedBy(push);
      if (arrival == null
          || (!arrival.underWay() && (push.renews(arrival.push) || objection(key, push) != null))) {
        return false;
      }
      former = arrival.push;
      step.arrivals.retry(arrival, push);
      arrival.since = nanos.getAsLong();
      arrival.firstCame = arrival.since;
    }
    former.answerBeside(push);
    buffer.changed(List.of(former));
    proceed(step, List.of(arrival), push.ofStep().factors());
    return true;
  }

  /** Adds a push, whose payload is held, to its step, or answers it and frees the payload. */
  private void admit(BspStep.Key key, ClientPush push, long firstCame) {
    List<ClientPush> replaced = new ArrayList<>();
    Runnable next;
    try {
      next = place(key, push, firstCame, replaced);
    } catch (RuntimeException e) {
      next = () -> refuse(push, e);
    }
    replaced.forEach(former -> refuse(former, replacement(former, push)));
    next.run();
  }

  /**
   * Adds a push to its step.
   *
   * @param replaced receives the pushes that it replaces
   * @return what is to be done without the lock
   * @throws Refusal if it can't be in the step
   */
  private synchronized Runnable place(
      BspStep.Key key, ClientPush push, long firstCame, List<ClientPush> replaced) {
    BspStep known = steps.get(key);
    BspStep step =
        known != null
            ? known
            : new BspStep(
                key, memory.norms(key, push), push.modelId(), push.spec(), nanos.getAsLong());
    step.late.removeIf(other -> other.retriedBy(push) && replaced.add(other));
    step.leftOut.removeIf(other -> other.retriedBy(push) && replaced.add(other));
    boolean late = step.underWay(push);
    // Before the objection: once an entry that is under way ends the step, this is empty.
    BitSet applied = BspStep.applied(sink.state().overlay(), push);
    if (!late) {
      Outcome objection = objection(key, push);
      boolean missed = objection == Outcome.DUPLICATE && memory.misses(key, push);
      if (objection != null) {
        return () -> {
          answer(key, push, objection, missed);
          buffer.release(push);
        };
      }
      Set<Integer> members = sink.members(key.model(), key.number());
      if (members != null && !members.contains(push.rank())) {
        throw PushRefusals.of(Outcome.CLOSED);
      }
      if (step.without.contains(push.rank())) {
        step.leftOut.add(push.withoutContent());
        return () -> buffer.release(push);
      }
      List<Arrival> former = step.replacedBy(push);
      late = former.stream().anyMatch(Arrival::underWay);
      if (!late) {
        for (Arrival one : former) {
          step.remove(one);
          replaced.add(one.push);
        }
        if (!former.isEmpty() && step.isEmpty()) {
          step.progressed(nanos.getAsLong()); // what has waited so far was given up
        }
      }
    }
    if (late) {
      step.late.add(push);
      steps.add(step);
      return () -> {};
    }
    memory.begin(key, push);
    Arrival arrival = step.add(push, applied, nanos.getAsLong());
    if (arrival == null) {
      return () -> end(key, push);
    }
    arrival.firstCame = firstCame;
    steps.add(step);
    return () -> proceed(step, List.of(arrival), push.ofStep().factors());
  }

  private static Refusal replacement(ClientPush former, ClientPush push) {
    return former.session() != push.session()
        ? PushRefusals.fenced()
        : new Refusal(Reason.UNAVAILABLE, "the step was sent anew; this is a former gradient");
  }

  /** Logs that a push has come of which the shard has everything: its rank's step goes on. */
  private void end(BspStep.Key key, ClientPush push) {
    BlockPush nothing =
        new BlockPush(push.push().tags(), Operation.GRADIENT, List.of(), MemorySegment.NULL);
    StepPart all = push.alone(true, false);
    StepPart last =
        new StepPart(
            all.model(), all.step(), true, List.of(), all.messages(), List.of(), null, null, false);
    CompletableFuture<PushAck> sent;
    try {
      sent = sink.append(key.term(), key.model(), last, nothing, Set.of());
    } catch (RuntimeException e) {
      sent = CompletableFuture.failedFuture(e);
    }
    Trampoline.whenComplete(
        sent,
        (done, failure) -> {
          if (done == null) {
            refuse(push, failure);
          } else {
            answerRepeated(key, push, new PushAck(done.logIndex(), done.term(), true));
          }
          proceedNext(key);
        });
  }

  private void answerRepeated(BspStep.Key key, ClientPush push, PushAck ack) {
    try {
      push.done().complete(locked(() -> memory.repeated(key, ack)));
    } catch (RuntimeException closed) { // the replica, since the entry was applied
      refuse(push, closed);
      return;
    }
    buffer.release(push);
  }

  /**
   * Applies what some arrivals have that is complete, or measures it and answers their ranks with
   * the squared norms.
   *
   * @param brought factors of the latest push
   */
  private void proceed(BspStep step, Collection<Arrival> some, @Nullable ScaleFactors brought) {
    locked(() -> steps.removeGivenUp(step))
        .forEach(push -> refuse(push, PushRefusals.sendAgain("its session has gone on")));
    ReadyItems.Work work = locked(() -> ready.take(step, some, brought));
    work.failed().forEach((arrival, why) -> refuse(arrival.push, why));
    work.measured().forEach((arrival, sums) -> arrival.push.done().complete(sums));
    buffer.changed(pushes(work.measured().keySet()));
    buffer.release(pushes(work.nonFinite()));
    work.batches().forEach(this::send);
  }

  private static List<ClientPush> pushes(Collection<Arrival> arrivals) {
    return arrivals.isEmpty() ? List.of() : arrivals.stream().map(one -> one.push).toList();
  }

  private void send(StepBatch batch) {
    long growth = batch.growth();
    batch.step().means.submit(growth, () -> send(batch, growth));
  }

  private void send(StepBatch batch, long growth) {
    CompletableFuture<PushAck> sent;
    try {
      StepPart stepPart = batch.stepPart(numbered.getAsBoolean());
      Push mean = batch.mean(kernels, stepPart);
      try {
        ClientPush any = batch.arrivals().getFirst().push;
        BspStep.Key key = batch.step().key;
        sent = sink.append(key.term(), key.model(), stepPart, mean, any.parameters());
      } finally {
        mean.release();
      }
    } catch (RuntimeException | OutOfMemoryError e) {
      sent = CompletableFuture.failedFuture(e);
    }
    Trampoline.whenComplete(
        sent,
        (done, failure) -> {
          batch.step().means.release(growth);
          settle(batch, done == null ? null : done.with(batch.factors(), batch.skipped()), failure);
        });
  }

  /** Handles the answer of the log: pushes are acknowledged, or looked at again. */
  private void settle(StepBatch batch, @Nullable PushAck done, @Nullable Throwable failure) {
    BspStep step = batch.step();
    boolean applied = done != null && !done.duplicate();
    List<Arrival> over = new ArrayList<>();
    List<Arrival> refused = new ArrayList<>();
    List<ClientPush> late;
    List<ClientPush> leftOut;
    boolean again;
    synchronized (this) {
      batch.items().forEach(item -> item.sent = false);
      if (applied) {
        over.addAll(step.applied(batch.items()));
        memory.applied(batch);
        step.progressed(nanos.getAsLong());
      } else {
        boolean ofOneRank = failure == null || PushRefusals.ofOneRank(failure);
        if (!ofOneRank) {
          memory.applied(batch); // the log may have it all the same
        }
        // The rank that is to blame has sent more: nothing of it goes on before it is looked at.
        (ofOneRank ? step.arrivals : batch.arrivals()).forEach(arrival -> arrival.refused = true);
      }
      for (Arrival arrival : List.copyOf(step.arrivals)) {
        if (arrival.refused && !arrival.underWay()) {
          step.remove(arrival);
          refused.add(arrival);
        }
      }
      late = List.copyOf(step.late);
      step.late.clear();
      leftOut = List.copyOf(step.leftOut);
      step.leftOut.clear();
      again = step.deferred;
      step.deferred = false;
      steps.removeIfEmpty(step);
    }
    over.forEach(arrival -> arrival.push.done().complete(done));
    buffer.release(pushes(over));
    for (Arrival arrival : refused) {
      arrival.refused = false;
      if (failure == null || PushRefusals.ofOneRank(failure)) {
        admit(step.key, arrival.push, nanos.getAsLong());
      } else {
        refuse(arrival.push, failure);
      }
    }
    late.forEach(push -> admit(step.key, push, nanos.getAsLong()));
    leftOut.forEach(GradientBuffer::askFor); // they learn then what has become of the step
    if (again) {
      proceed(step, step.arrivals, null);
    }
    proceedNext(step.key);
  }

  /** Proceeds with the step behind one that may be made now. */
  private void proceedNext(BspStep.Key made) {
    BspStep next;
    synchronized (this) {
      next = steps.first(made);
      if (next != null && next.key.number() > made.number()) {
        next.progressed(nanos.getAsLong()); // until now it waited for others, and not for ranks
      }
    }
    if (next != null && next.key.number() != made.number()) {
      proceed(next, next.arrivals, null);
    }
  }

  /** Refuses pushes of terms other than the one in which this server leads. */
  public void drop(Leadership now, Refusal refusal) {
    synchronized (this) {
      memory.drop(now);
      if (!now.leads()) {
        steps.setDropped(List.of());
      }
    }
    refuseAll(step -> !now.leads() || step.key.term() != now.term(), refusal);
    if (!now.leads()) {
      buffer.forget(shard, _ -> true); // they are sent to the next leader
    }
  }

  /** Refuses the pushes of steps, except those that are under way. */
  private void refuseAll(Predicate<BspStep> filter, Refusal refusal) {
    locked(() -> steps.remove(filter, _ -> true)).forEach(push -> refuse(push, refusal));
  }

  /** Runs work under the lock. Pushes are answered outside of it. */
  private synchronized <T> T locked(Supplier<T> work) {
    return work.get();
  }

  /** Frees the gradients of sessions that have ended, and of steps that nobody makes any more. */
  private void freeUnused() {
    locked(() -> steps.remove(_ -> true, push -> roster.ended(push.session())))
        .forEach(push -> refuse(push, PushRefusals.ended(push.session())));
    buffer.release(locked(steps::removeAbandoned));
    synchronized (this) {
      memory.forget(steps.keys());
      steps.forgetEndedSessions();
    }
    Map<Long, ClientPush> latest = locked(steps::latestPushes);
    buffer.forget(
        shard,
        push ->
            roster.ended(push.session())
                || (push.done().isDone()
                    && sink.closedStep(push.stepModel()) >= push.ofStep().number())
                || latest.getOrDefault(push.session(), push).givesUp(push.ofStep().number()));
  }

  /** Applies straggler policies to the steps whose ranks are late. */
  public void sweep() {
    freeUnused();
    // The buffer's lock is taken before this one.
    Map<SendPosition, ClientPush> deferred = buffer.deferred(shard);
    long now = nanos.getAsLong();
    locked(() -> steps.removeUnmatched(deferred, now))
        .forEach((arrival, why) -> refuse(arrival.push, why));
    List<Stragglers> overdue = new ArrayList<>();
    List<ClientPush> reopened = new ArrayList<>();
    List<BspStep> all;
    synchronized (this) {
      steps.setDropped(deferred.values());
      all = steps.all();
      for (BspStep step : all) {
        if (steps.first(step.key) == step) {
          Stragglers.of(step, steps, deferred.keySet(), now, reopened).ifPresent(overdue::add);
        }
      }
    }
    reopened.forEach(GradientBuffer::askFor);
    for (Stragglers late : overdue) {
      late.report(roster).ifPresent(failed -> refuseAll(late.step()::equals, failed));
    }
    all.forEach(step -> proceed(step, step.arrivals, null));
  }

  /**
   * The messages of a model's steps that wait now, by their numbers. A client knows by them that it
   * has to be patient; so all are here that wait for something but the log.
   */
  public List<StepWait> waits(long model) {
    return recentWaits.of(model, this::presentWaits);
  }

  private List<StepWait> presentWaits(long model) {
    Map<Long, Set<Integer>> dropped = buffer.dropped(model, shard);
    return locked(() -> steps.waits(model, dropped, nanos.getAsLong())).stream()
        .map(StepWait.Builder::build)
        .toList();
  }
}
