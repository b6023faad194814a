package io.tensorhold.server.training.sink;

import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.RankProgress;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Pushes to CHECKPOINTED models on one shard: applied in the overlay, which is memory of its leader
 * alone, and logged at the next checkpoint.
 *
 * <p>While a version of a model is sealed, pushes to it are held. The version is what the overlay
 * has when all shards hold; it is logged like a checkpoint while pushes go on.
 */
public final class OverlayWriter implements PushSink {
  private static final Logger logger = LoggerFactory.getLogger(OverlayWriter.class);

  private final ShardLog log;
  private final VersionGate gate;
  private final PushQueue queue;
  private final Runnable checkpointAll;

  /** Pushes that the overlay has no room for until a checkpoint has ended, in their order. */
  private final Deque<Waiting> waiting = new ArrayDeque<>();

  /** Ends with the latest checkpoint, well or not; the gate's lock guards it. */
  private CompletableFuture<?> lastCheckpoint = CompletableFuture.completedFuture(null);

  /** What has passed the gate late, with the answers that it gets without the gate's lock. */
  private final Map<Delayed, CompletableFuture<PushAck>> passed = new LinkedHashMap<>();

  /** A push, or the sealing of a version, that waits for its turn. */
  private record Delayed(
      OverlayWriter writer,
      Set<ParameterRecord> parameters,
      @Nullable StepPart stepPart,
      Supplier<CompletableFuture<PushAck>> work,
      CompletableFuture<PushAck> done)
      implements VersionGate.Turn {
    @Override
    public void pass() {
      writer.passed.put(this, answer(work));
    }
  }

  /** A push, held in memory, and its answer. */
  private record Waiting(
      Push push,
      @Nullable StepPart stepPart,
      Supplier<CompletableFuture<PushAck>> work,
      CompletableFuture<PushAck> done) {}

  /**
   * The writer of a shard that logs by a queue.
   *
   * @param checkpointAll makes checkpoints of all models on the shard; returns when they have ended
   */
  public OverlayWriter(ShardLog log, PushQueue queue, LongSupplier nanos, Runnable checkpointAll) {
    this.log = log;
    this.queue = queue;
    this.checkpointAll = checkpointAll;
    this.gate = new VersionGate(log, nanos, () -> lastCheckpoint.isDone());
  }

  /** Holds pushes while a version is sealed. */
  public VersionGate gate() {
    return gate;
  }

  @Override
  public ShardState state() {
    return log.state();
  }

  @Override
  public @Nullable Outcome objection(StepPart stepPart, Push push) {
    long term = log.leadership().requireLeads().term();
    return log.state().overlay().rejection(term, stepPart.model(), push, stepPart);
  }

  /**
   * Refuses a push of a worker that believes in a former leader, whose overlay is gone.
   *
   * @param expectTerm 0: it has heard of none yet
   */
  public void requireTerm(Model model, long term, long expectTerm, @Nullable WorkerSession worker) {
    if (expectTerm == 0 || expectTerm == term) {
      return;
    }
    log.state().dropOverlay(term);
    RankProgress survived =
        worker == null ? null : ranks(ParameterIds.of(model).first()).get(worker.getRank());
    long step = survived == null ? 0 : survived.step();
    throw new Refusal(
            Reason.OVERLAY_LOST,
            "the shard's leader changed (term %d to %d): pushes since the last checkpoint are lost; %s"
                .formatted(
                    expectTerm,
                    term,
                    worker == null
                        ? "go back to it; a worker joins again, and goes on after lastStep"
                        : "step %d of rank %d survived here: join again, and go on after lastStep"
                            .formatted(step, worker.getRank())))
        .with("expected-term", expectTerm)
        .with("term", term)
        .with("survived-step", step);
  }

  @Override
  public CompletableFuture<PushAck> append(
      long term,
      long model,
      @Nullable StepPart stepPart,
      Push push,
      Set<ParameterRecord> parameters) {
    ScaleFactors factors = stepPart == null ? null : stepPart.factors();
    Push complete =
        factors != null && push instanceof BlockPush blocks
            ? blocks.with(factors.of(model, blocks.parts()))
            : push;
    CompletableFuture<PushAck> later = new CompletableFuture<>();
    synchronized (gate) {
      if (gate.holdsBack(
          stepPart,
          parameters,
          () -> delayed(term, model, complete, stepPart, parameters, later))) {
        return later;
      }
      CompletableFuture<PushAck> done = apply(term, model, complete, stepPart, parameters);
      if (gate.holdsAny()) {
        Thread.ofVirtual().start(this::releaseHeld); // it may have ended a step that is waited for
      }
      return done;
    }
  }

  /** Applies a push, or has it wait until there is room for it; the gate's lock is held. */
  private CompletableFuture<PushAck> apply(
      long term,
      long model,
      Push push,
      @Nullable StepPart stepPart,
      Set<ParameterRecord> parameters) {
    if (waiting.isEmpty()) {
      try {
        return applied(term, model, push, stepPart, parameters);
      } catch (Refusal e) {
        if (e.reason() != Reason.LIMIT) {
          throw e;
        }
        Thread.ofVirtual().start(this::makeRoom);
      }
    }
    CompletableFuture<PushAck> later = new CompletableFuture<>();
    push.retain();
    Supplier<CompletableFuture<PushAck>> work =
        () -> {
          queue.requireLead(term);
          return applied(term, model, push, stepPart, parameters);
        };
    waiting.add(new Waiting(push, stepPart, work, later));
    return later;
  }

  private CompletableFuture<PushAck> applied(
      long term,
      long model,
      Push push,
      @Nullable StepPart stepPart,
      Set<ParameterRecord> parameters) {
    Outcome outcome =
        log.state().overlay().push(term, model, push, stepPart, ParameterRecord.byId(parameters));
    return CompletableFuture.completedFuture(PushAck.of(outcome, 0, term));
  }

  /** Has the log take over what fills the overlay, until no push waits for room any more. */
  private void makeRoom() {
    for (boolean done = false; !done; ) {
      try {
        checkpointAll.run();
      } catch (RuntimeException | OutOfMemoryError e) { // or what waits would wait for ever
        logger.warn("shard {}: no checkpoint, though the overlay is full", log.shard(), e);
      }
      Map<Waiting, CompletableFuture<PushAck>> answers = new LinkedHashMap<>();
      synchronized (gate) {
        boolean room = false;
        for (Waiting next = waiting.peek(); next != null; next = waiting.peek()) {
          CompletableFuture<PushAck> answer = answer(next.work());
          if (room && isFull(answer)) {
            break; // those before it have filled the overlay again
          }
          room |= !isFull(answer);
          answers.put(waiting.remove(), answer);
        }
        done = waiting.isEmpty();
      }
      answers.forEach(
          (one, answer) -> {
            one.push().release();
            complete(one.done(), answer);
          });
      releaseHeld(); // they may have ended a step that is waited for
    }
  }

  private static boolean isFull(CompletableFuture<PushAck> answer) {
    return answer.isCompletedExceptionally()
        && answer.exceptionNow() instanceof Refusal refusal
        && refusal.reason() == Reason.LIMIT;
  }

  private static CompletableFuture<PushAck> answer(Supplier<CompletableFuture<PushAck>> work) {
    try {
      return work.get();
    } catch (RuntimeException | OutOfMemoryError e) {
      return CompletableFuture.failedFuture(e);
    }
  }

  private static void complete(CompletableFuture<PushAck> done, CompletableFuture<PushAck> answer) {
    var _ =
        answer.whenComplete(
            (ack, failure) -> {
              if (failure == null) {
                done.complete(ack);
              } else {
                done.completeExceptionally(failure);
              }
            });
  }

  private Delayed delayed(
      long term,
      long model,
      Push push,
      @Nullable StepPart stepPart,
      Set<ParameterRecord> parameters,
      CompletableFuture<PushAck> done) {
    push.retain();
    Supplier<CompletableFuture<PushAck>> later =
        () -> {
          try {
            queue.requireLead(term);
            return apply(term, model, push, stepPart, parameters);
          } finally {
            push.release();
          }
        };
    return new Delayed(this, parameters, stepPart, later, done);
  }

  /** Logs what changed of a model since its last checkpoint, when those before it have ended. */
  public CompletableFuture<Checkpointed> checkpoint(
      Model model, long term, Map<Long, ParameterRecord> parameters) {
    if (parameters.isEmpty()) {
      return CompletableFuture.completedFuture(new Checkpointed(0, 0, 0));
    }
    ParameterIds ids = ParameterIds.of(model);
    return inTurn(
        () -> {
          queue.requireLead(term);
          return new OverlayCheckpoint(queue, term, parameters, ids.first(), ids.last()).log();
        });
  }

  /**
   * Begins a checkpoint when those before it have ended, well or not. Its caller may give up
   * waiting: the next one begins when it has ended all the same.
   */
  private <T> CompletableFuture<T> inTurn(Supplier<CompletableFuture<T>> checkpoint) {
    CompletableFuture<?> before;
    CompletableFuture<Void> ended = new CompletableFuture<>();
    synchronized (gate) {
      before = lastCheckpoint;
      lastCheckpoint = ended;
    }
    return before
        .thenCompose(free -> checkpoint.get())
        .whenComplete((done, failure) -> ended.complete(null))
        .copy();
  }

  /**
   * Begins to hold the pushes to a model; see {@link VersionGate#hold}.
   *
   * @param parameters of the model
   * @return the latest step of which a part has passed, if together
   */
  public long hold(
      Map<Long, ParameterRecord> parameters, long term, VersionChange version, boolean together) {
    log.state().dropOverlay(term); // steps of an earlier term are no longer in the memory
    CompletableFuture<PushAck> sealed = new CompletableFuture<>();
    Supplier<CompletableFuture<PushAck>> seal = () -> seal(parameters, term, version);
    synchronized (gate) {
      long begun = together ? latestStep(version.first()) : 0;
      gate.hold(version, together, begun, new Delayed(this, Set.of(), null, seal, sealed), sealed);
      return begun;
    }
  }

  /** The latest step of which something is applied, or has passed the gate and waits for room. */
  private long latestStep(long model) {
    return waiting.stream()
        .map(Waiting::stepPart)
        .filter(step -> step != null && step.together() && step.model() == model)
        .mapToLong(StepPart::step)
        .reduce(begunStep(model), Math::max);
  }

  /**
   * Notes what the overlay has, when no checkpoint is under way: that might log newer blocks first,
   * over which these would be logged. To log it takes long, and holds up nobody.
   */
  private CompletableFuture<PushAck> seal(
      Map<Long, ParameterRecord> parameters, long term, VersionChange version) {
    queue.requireLead(term);
    OverlayCheckpoint now =
        new OverlayCheckpoint(queue, term, parameters, version.first(), version.last());
    LogEntry seal = LogEntry.of(EntryFormat.version(version));
    return inTurn(() -> now.log().thenCompose(logged -> queue.command(term, seal, Set.of(), 0)));
  }

  /**
   * Seals a version; see {@link VersionGate#seal}. Checkpoints go on until its last step is
   * complete, since pushes of that may wait for the room that they make.
   */
  public CompletableFuture<PushAck> seal(long version, long step, boolean unfinished) {
    CompletableFuture<PushAck> sealed = gate.seal(version, step, unfinished);
    releaseHeld();
    return sealed;
  }

  /** Applies what is held no more. */
  public void releaseHeld() {
    Map<Delayed, CompletableFuture<PushAck>> made;
    synchronized (gate) {
      gate.open();
      made = new LinkedHashMap<>(passed);
      passed.clear();
    }
    made.forEach((held, answer) -> complete(held.done, answer));
  }
}
