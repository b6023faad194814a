package io.tensorhold.client;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.WorkerReport;
import java.lang.foreign.MemorySegment;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.LongFunction;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A training process of a model: its rank, the session that holds the rank, and the last step it
 * made.
 *
 * <p>The shards count steps together with the weights. A worker that was killed joins again, reads
 * {@link #lastStep}, and sends the next step; shards that have applied it already recognize it. So
 * no step is lost or applied twice, whatever the worker computes the second time. Only an SSP step
 * that was refused with STALE is left out, if a later one is sent before it is repeated.
 *
 * <p>A heartbeat in the background keeps the session alive. If the process was stopped for longer
 * than its lease, or another one took the rank, the session ends and pushes fail with
 * SESSION_EXPIRED: join again. A worker is thread-safe.
 *
 * <p>Of a CHECKPOINTED model a shard loses what it has beyond its last checkpoint when its leader
 * changes. Pushes then fail with OVERLAY_LOST: join again, and continue after {@link #lastStep};
 * shards that kept a step recognize it.
 */
public final class Worker implements AutoCloseable {
  private static final Logger logger = LoggerFactory.getLogger(Worker.class);

  /**
   * Least timeout for telling the catalog that the worker leaves. One that has failed is as good as
   * killed when its lease ends; for one that has finished the others would wait, so it tries as
   * long as their steps outlast an outage: for the client's deadline.
   */
  private static final Duration LEAVE_DEADLINE = Duration.ofSeconds(2);

  /** Tells this process from later ones with the same host and pid. */
  private static final long PROCESS = ThreadLocalRandom.current().nextLong() | 1;

  private static final int REPORTED_VALUES = 16;
  private static final int REPORTED_NAME_BYTES = 64;
  private static final long CLOSING_POLL_NANOS = 250_000_000;

  /**
   * How long steps of a closing worker wait for absent ranks before they are left behind. Servers
   * go on without a rank that has finished after a second, and then this one can finish, too.
   */
  private static final Duration ABSENCE = Duration.ofSeconds(3);

  private final ClusterConnection cluster;
  private final ModelHandle model;
  private final JoinModelResponse joined;
  private final Session session;
  private final long lastStep;
  private final AtomicBoolean warnedOfMadeStep = new AtomicBoolean();
  private final StepWaits waits;
  private final StepProgress progress = new StepProgress();
  private final Heartbeat heartbeat;

  /** Of the client's checkpoints of the model, before this worker joined. */
  private final int refusals;

  /** Of the shards' leaders, when it joined. */
  private final Map<Integer, Long> terms;

  private volatile boolean closed;
  private volatile boolean leftStep;

  /**
   * Its last SSP step if the shards have that, as seen while closing; else 0. Only answers wait.
   */
  private volatile long applied;

  private volatile List<HyperGroup> hyper = List.of();
  private volatile PushMessage.Work work = PushMessage.Work.NOT_SAID;

  private Worker(
      ClusterConnection cluster,
      ModelHandle model,
      JoinModelResponse joined,
      Heartbeat heartbeat,
      Session session,
      RankClaim claim) {
    this.cluster = cluster;
    this.model = model;
    this.joined = joined;
    this.heartbeat = heartbeat;
    this.session = session;
    this.lastStep = claim.lastStep();
    this.terms = claim.terms();
    this.refusals = cluster.unsaved().refusals(model.id());
    this.waits = new StepWaits(cluster, model, joined.getRank());
  }

  static Worker join(
      ClusterConnection cluster,
      ModelHandle model,
      JoinOptions options,
      boolean alone,
      LongFunction<Session> sessions) {
    JoinModelRequest.Builder request =
        JoinModelRequest.newBuilder()
            .setModelId(model.id())
            .setWorkers(options.workers())
            .setLabel(options.label())
            .setLeaseMs(Math.toIntExact(options.lease().toMillis()))
            .setKeepHolder(!options.takeOver())
            .setAlone(alone)
            .setProcess(PROCESS)
            .setNonce(Nonces.next());
    if (options.rank() != null) {
      request.setRank(options.rank());
    }
    JoinModelResponse joined =
        cluster.training(cluster.deadlineNanos(), stub -> stub.joinModel(request.build()));
    // Before the claims, which take long while a shard has no leader.
    Heartbeat heartbeat = new Heartbeat(cluster, joined, !request.hasRank() && !alone);
    try {
      RankClaim claim = RankClaim.make(cluster, model, joined);
      Session session = sessions.apply(joined.getSession());
      claim.terms().forEach((shard, term) -> session.terms().join(model.id(), shard, term));
      long lastStep = claim.lastStep();
      Worker worker = new Worker(cluster, model, joined, heartbeat, session, claim);
      session.belongsTo(worker);
      session.gradients().made(worker.isOfAnotherModel(lastStep) ? 0 : lastStep);
      return worker;
    } catch (RuntimeException | Error e) {
      heartbeat.stop();
      drop(cluster, joined.getSession(), cluster.deadlineNanos()); // for the next attempt
      throw e;
    }
  }

  /** The model, as it was when this worker joined. */
  public ModelHandle model() {
    return model;
  }

  /** Its rank, from 0. */
  public int rank() {
    return joined.getRank();
  }

  /** Number of ranks of the model; 0: as many as join. */
  public int workers() {
    return joined.getWorkers();
  }

  /** The session that holds the rank. Wait for a step before pushing to its tensors with it. */
  public Session session() {
    return session;
  }

  /** The last step of this rank that every shard had when it joined; send the next one first. */
  public long lastStep() {
    return lastStep;
  }

  /** The live workers of the model and their steps. */
  TrainingView training() {
    return TrainingView.ask(cluster, cluster.map(), model.id());
  }

  /** Pulls the present values of the model. */
  Reader reader() {
    return new Reader(cluster, Duration.ZERO, 0);
  }

  StepProgress progress() {
    return progress;
  }

  /** Whether a step is of before a fork or restore. It counts: programs may begin a fork at 1. */
  private boolean isOfAnotherModel(long step) {
    ModelSpec spec = model.model().getSpec();
    return spec.getConsistency() != Consistency.BSP
        && rank() < spec.getMadeStepsCount()
        && step <= spec.getMadeSteps(rank());
  }

  /**
   * What the messages of a step say of it.
   *
   * @param updated takes the values afterwards; null: they are not sent
   */
  PushMessage.Step describe(
      long step, StepProgress.Attempt attempt, @Nullable UpdatedValues updated) {
    if (step > 0 && step <= lastStep && !warnedOfMadeStep.getAndSet(true)) {
      logger.warn(
          "step {} of model \"{}\" {}: rank {} had made {} steps when it joined. Go on"
              + " after lastStep()",
          step,
          model.name(),
          isOfAnotherModel(step) ? "may count a second time" : "changes nothing",
          rank(),
          lastStep);
    }
    Consistency consistency = model.model().getSpec().getConsistency();
    boolean bsp = consistency == Consistency.BSP;
    if (bsp && step > lastStep + 1 && attempt.isFirst() && workers() > 1) {
      logger.warn(
          "rank {} of model \"{}\" begins with step {}: other ranks make the steps from {} on without"
              + " it until then. Go on after lastStep()",
          rank(),
          model.name(),
          step,
          lastStep + 1);
    }
    boolean skips =
        consistency == Consistency.SSP && step > lastStep + 1 && step == progress.afterGap();
    return new PushMessage.Step(
        step,
        rank(),
        joined.getCatalogIndex(),
        updated,
        hyper,
        waits,
        bsp ? attempt : null,
        skips,
        work,
        attempt.repetition);
  }

  /**
   * Sets the hyper-parameters of the optimizers for the steps that are made from now on; at first
   * they are those of the model. All ranks of a BSP model give the same for a step, which otherwise
   * fails with OPTIMIZER_INVALID.
   *
   * @param byName by the name of a tensor or table, such as {@code Map.of("", Map.of("lr", 0.01))};
   *     "" stands for all that are not named. What is not given is as in the model
   * @throws TensorholdException PARAMETER_UNKNOWN; the servers check the values with each step
   */
  public void setHyper(Map<String, Map<String, Double>> byName) {
    hyper = NamedHyper.groups(model, byName);
  }

  /**
   * Says how much work the gradients of each step from now on stand for, from which a QUORUM model
   * makes their weight; other models do not read it. At first it is one step of one sample. {@link
   * DiLoCo} counts the work of its own steps.
   *
   * @param steps of this worker's own, such as batches whose gradients are accumulated; from 1
   * @param samples or tokens in all of them; from 1
   */
  public void setWork(long steps, long samples) {
    if (steps < 1 || samples < 1) {
      throw new IllegalArgumentException(
          "work: steps=%d samples=%d allowed=from 1".formatted(steps, samples));
    }
    work = new PushMessage.Work(steps, samples);
  }

  /** Sets the work of the steps from now on; returns the former. */
  PushMessage.Work swapWork(PushMessage.Work next) {
    PushMessage.Work former = work;
    work = next;
    return former;
  }

  /**
   * One step: f32 gradients of several tensors, sent as {@link Session#encodeGradients} says.
   *
   * <p>All ranks of a BSP model name the same tensors, with null for a gradient that a rank does
   * not have: it counts as zeros, and a tensor that no rank has a gradient for makes no step.
   *
   * <p>Waiting for other ranks takes as long as the model's straggler policy allows, and a log line
   * names them each time the client's deadline has passed.
   *
   * <p>A worker may send steps before the one in front of them has ended. If that fails, for
   * whatever reason but STEP_CLOSED, those of a BSP model fail too (CANCELLED): send it again, or
   * go on with the next. A step that is sent after the failure goes on without the failed one;
   * after STEP_FAILED, only once the caller has seen that or such a cancellation, by a future, any
   * stage that depends on it, or {@link Session#flush}; a warning says so. The client refuses some
   * steps at once, such as those with a NaN: check a step's future before sending the next.
   *
   * @param step the worker's clock: {@link #lastStep} + 1, and so on
   * @return ends when every shard has applied the step and the model's consistency lets this worker
   *     continue. Fails with STEP_CLOSED if the step was applied without this rank, STEP_FAILED if
   *     another rank did not arrive and the model's policy is FAIL, SESSION_EXPIRED, or
   *     DEADLINE_EXCEEDED if a server does not answer
   */
  public CompletableFuture<PushResult> step(
      long step, Map<Parameter, @Nullable MemorySegment> gradients) {
    return step(step, gradients, List.of());
  }

  /**
   * The same with gradients of rows of the model's tables: rows and tensors are one step, and
   * neither is applied twice if a restarted worker sends it again, whatever rows it then has. A
   * step is sent when the one before has ended. While those that wait for that exceed the client's
   * {@code maxInFlightBytes}, this call waits, too; except under ASP, only until none has been sent
   * for a second.
   *
   * <p>In a BSP model, each row that any rank sends gets the mean over all ranks, where a missing
   * row counts as zeros. Ranks may send different tables and rows, and others in each step.
   *
   * @throws TensorholdException PAYLOAD_LENGTH if there are not as many values as the keys take;
   *     LIMIT if a rank sends more rows to one shard than a step of a BSP model may have
   */
  public CompletableFuture<PushResult> step(
      long step, Map<Parameter, @Nullable MemorySegment> gradients, List<RowGradients> rows) {
    return session.workerStep(this, model, step, gradients, rows, null);
  }

  /**
   * The same, and brings the updated values back as f32 in the same round trip: those of the
   * tensors that {@code gradients} names, be it with null.
   */
  public CompletableFuture<PushResult> stepAndPull(
      long step,
      Map<Parameter, @Nullable MemorySegment> gradients,
      Map<Parameter, MemorySegment> updated) {
    return stepAndPull(step, gradients, List.of(), updated);
  }

  /** The same with gradients of rows, whose updated values do not come back. */
  public CompletableFuture<PushResult> stepAndPull(
      long step,
      Map<Parameter, @Nullable MemorySegment> gradients,
      List<RowGradients> rows,
      Map<Parameter, MemorySegment> updated) {
    return session.workerStep(this, model, step, gradients, rows, updated);
  }

  /** Adds to a step that timed out which ranks it waits for. */
  CompletableFuture<PushResult> explained(long step, CompletableFuture<PushResult> result) {
    String what = "step %d of rank %d".formatted(step, rank());
    return result.exceptionallyComposeAsync(
        failure -> CompletableFuture.failedFuture(explain(cluster, model, what, failure)),
        cluster.executor());
  }

  /** Adds to a timeout which ranks the steps of a model wait for. */
  static TensorholdException explain(
      ClusterConnection cluster, ModelHandle model, String what, Throwable failure) {
    TensorholdException known = TensorholdException.of(failure);
    if (!known.reason().equals("DEADLINE_EXCEEDED")) {
      return known;
    }
    try {
      TrainingView view = TrainingView.ask(cluster, cluster.map(), model.id());
      return new TensorholdException(
          "DEADLINE_EXCEEDED",
          "%s: %s; %s"
              .formatted(what, known.getMessage(), String.join("; ", view.waits(model.id()))));
    } catch (TensorholdException unknown) {
      return known;
    }
  }

  /**
   * Tells people about a step: its loss, say. It is sent with the next heartbeat, costs the step
   * nothing, and is seen in the console as long as the worker lives.
   *
   * @param values at most 16, by names of at most 64 bytes
   */
  public void report(long step, Map<String, Double> values) {
    int longest =
        values.keySet().stream()
            .mapToInt(name -> name.getBytes(StandardCharsets.UTF_8).length)
            .max()
            .orElse(0);
    if (values.size() > REPORTED_VALUES || longest > REPORTED_NAME_BYTES) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "a report: values=%d allowed=0..%d, bytes of the longest name=%d allowed=0..%d"
              .formatted(values.size(), REPORTED_VALUES, longest, REPORTED_NAME_BYTES));
    }
    heartbeat.report(WorkerReport.newBuilder().setStep(step).putAllValues(values).build());
  }

  /** Stops without leaving the model, as a killed process does: the session ends with its lease. */
  public void abandon() {
    closed = true;
    heartbeat.stop();
    session.abandon();
  }

  /**
   * Waits for the steps in flight as {@link Session#close} does, and leaves the model: the other
   * ranks make their next steps without this one, unless one of its steps has failed, or an error
   * has told it to join again: SESSION_EXPIRED, or OVERLAY_LOST of its client. A worker that is to
   * come back is left with {@link #abandon}. A step that the servers hold for 3 s for ranks without
   * a live session is left behind: it is applied if they arrive before this worker's lease has run
   * out. That is not done while later steps have yet to be sent.
   *
   * @throws TensorholdException the first failure of a step or push that nobody has seen
   */
  @Override
  public void close() {
    if (closed) {
      return;
    }
    session.beginClose();
    if (PushSender.inCallback()) {
      cluster.execute(this::close);
      return;
    }
    long deadline = cluster.deadlineNanos();
    if (!progress.finished() && model.synchronous() && !model.hasRounds()) {
      cluster.execute(this::leaveStepBehind);
    }
    try {
      session.close();
    } finally {
      abandon();
      progress.madeWithoutAnswer(applied); // also if a slow rank has held it past the deadline
      if (!leftStep) { // with the session the servers would forget the step
        if (progress.finished() && !wasToldToJoinAgain()) {
          finish(deadline);
        } else {
          logMissing();
          drop(cluster, joined.getSession(), deadline);
        }
      }
    }
  }

  /** Whether an error has asked for that: the rank is to come back, whatever its steps did. */
  private boolean wasToldToJoinAgain() {
    return session.wasToldExpired()
        || cluster.unsaved().refusals(model.id()) != refusals
        || cluster.unsaved().toldSince(model.id(), terms);
  }

  private void logMissing() {
    if (model.model().getSpec().getWorkers() > 1) {
      logger.warn(
          "rank {} of \"{}\" is closed with a step not made: it has not finished, and is missing for the others",
          rank(),
          model.name());
    }
  }

  private void leaveStepBehind() {
    long patience = Math.min(ABSENCE.toNanos(), cluster.options().deadline().toNanos() / 2);
    long since = System.nanoTime();
    long last = progress.highest();
    int before = session.inFlight();
    while (!closed && !cluster.closed()) {
      try {
        TrainingView view = TrainingView.ask(cluster, cluster.map(), model.id());
        int inFlight = session.inFlight();
        if (model.model().getSpec().getConsistency() == Consistency.SSP
            && view.knows(model.id(), model.shards(cluster.map().getShardCount()))
            && view.lastStep(model.id(), rank()) >= last) {
          applied = last;
        }
        if (inFlight != before
            || session.hasUnsent()
            || !view.waitsForAbsent(model.id(), rank(), inFlight)) {
          before = inFlight;
          since = System.nanoTime();
        } else if (System.nanoTime() - since >= patience) {
          stopWaiting(last);
          return;
        }
      } catch (TensorholdException e) {
        // The deadline of the steps decides.
      }
      LockSupport.parkNanos(CLOSING_POLL_NANOS);
    }
  }

  /** Under SSP only answers wait, so the rank has finished if the shards have its last step. */
  private void stopWaiting(long last) {
    if (applied < last) {
      leftStep = true;
      logger.warn(
          "rank {} of model \"{}\" is closed while step {} waits for absent ranks. It is missing when"
              + " its lease ends, and others may wait for it: wait for its steps before closing",
          rank(),
          model.name(),
          last);
    }
    session.leaveBehind();
  }

  /** Tells the catalog that the rank has finished. */
  private void finish(long deadline) {
    LeaveRequest request =
        LeaveRequest.newBuilder()
            .setSession(joined.getSession())
            .setFinished(true)
            .setLastStep(Math.max(lastStep, progress.highest()))
            .setWithoutSteps(progress.highest() <= lastStep)
            .build();
    if (!model.synchronous() || model.hasRounds() || workers() < 2) { // nobody waits past its lease
      long now = System.nanoTime();
      long lease = TimeUnit.MILLISECONDS.toNanos(joined.getLeaseMs());
      var _ =
          leave(cluster, request, now + Math.max(brief(cluster), Math.min(deadline - now, lease)));
    } else if (!leave(cluster, request, cluster.deadlineNanos())) {
      logger.warn(
          "rank {} of model \"{}\" could not tell the servers that it has finished, and other ranks"
              + " may wait for it: join under it and close again",
          rank(),
          model.model().getSpec().getName());
    }
  }

  /** Frees the rank, which is missing then; else the end of its lease does. */
  static void drop(ClusterConnection cluster, long session, long deadline) {
    long now = System.nanoTime();
    if (deadline - now > 0) {
      LeaveRequest request = LeaveRequest.newBuilder().setSession(session).build();
      var _ = leave(cluster, request, now + Math.min(brief(cluster), deadline - now));
    }
  }

  private static long brief(ClusterConnection cluster) {
    return Math.min(LEAVE_DEADLINE.toNanos(), cluster.options().deadline().toNanos());
  }

  /** Ends the session; returns whether the catalog has answered. */
  private static boolean leave(ClusterConnection cluster, LeaveRequest request, long deadline) {
    try {
      var _ = cluster.training(deadline, stub -> stub.leave(request));
      return true;
    } catch (TensorholdException e) {
      return e.reason().equals("RANK_TAKEN"); // its lease was over, and it has a successor
    }
  }
}
