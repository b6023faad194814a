package io.tensorhold.server.training;

import com.google.protobuf.ByteString;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OpenStep;
import io.tensorhold.proto.v1.RankSteps;
import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.command.Command.TakeRows;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.training.bsp.BspBarrier;
import io.tensorhold.server.training.bsp.GradientBuffer;
import io.tensorhold.server.training.quorum.QuorumBarrier;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.DiskClaims;
import io.tensorhold.server.training.sink.OverlayWriter;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushQueue;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.Roster;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * What pushes pass on the leader of one shard, for all models: the queue to the log, the overlay of
 * CHECKPOINTED models, and the barriers in front of both.
 */
final class PushPipeline {
  private static final long IDLE_NANOS = TimeUnit.MINUTES.toNanos(1);

  private final ShardLog log;
  final PushQueue queue;

  /** The writer of CHECKPOINTED models. */
  final OverlayWriter overlay;

  private final BspBarrier loggedSteps;
  private final BspBarrier overlaySteps;
  private final SspBarrier ssp;

  /** The barrier of QUORUM models. */
  final QuorumBarrier rounds;

  private final Roster roster;
  private final LongSupplier nanos;
  private final BooleanSupplier numbered;
  private final LongAdder bspWaits = new LongAdder();
  private CompletableFuture<?> forgetting = CompletableFuture.completedFuture(null);
  private long idleChecked;

  /**
   * The pipeline of a shard.
   *
   * @param numbered whether the log must be readable by servers of the release before, which know
   *     parts of steps by their numbers alone
   * @param checkpointAll makes checkpoints of the CHECKPOINTED models on the shard
   */
  PushPipeline(
      ShardLog log,
      DiskClaims disk,
      GradientBuffer buffer,
      Roster roster,
      LongSupplier nanos,
      BooleanSupplier numbered,
      Runnable checkpointAll) {
    this.log = log;
    this.queue = new PushQueue(log, disk, nanos);
    this.overlay = new OverlayWriter(log, queue, nanos, checkpointAll);
    this.roster = roster;
    this.nanos = nanos;
    this.idleChecked = nanos.getAsLong();
    this.numbered = numbered;
    this.loggedSteps = new BspBarrier(buffer, Kernels.best(), queue, roster, nanos, numbered);
    this.overlaySteps = new BspBarrier(buffer, Kernels.best(), overlay, roster, nanos, numbered);
    this.ssp = new SspBarrier(queue, roster, nanos);
    this.rounds = new QuorumBarrier(queue, roster, nanos);
  }

  /**
   * Total nanoseconds that pushes have waited here for other workers; for BSP including the writing
   * of their step.
   */
  long waitedNanos() {
    return bspWaits.sum() + ssp.waitedNanos() + rounds.waitedNanos();
  }

  /**
   * Applies a push: one that belongs to a step goes through the barrier of its model first.
   *
   * @param worker that sent it; null: a session that has joined no model
   * @param term in which this server leads the shard
   */
  CompletableFuture<PushAck> push(ClientPush push, @Nullable WorkerSession worker, long term) {
    boolean checkpointed = push.spec().getDurability() == Durability.CHECKPOINTED;
    if (checkpointed) {
      overlay.requireTerm(push.model().model(), term, push.expectTerm(), worker);
    } else {
      log.requireSpaceForEntries();
    }
    if (push.push() instanceof RowPush rows && rows.operation() == Operation.GRADIENT) {
      log.state().reserveSketch(push.model().record(rows.table()));
    }
    PushSink sink = checkpointed ? overlay : queue;
    if (push.step() == null) {
      takeAssignedRows(push);
      if (push.spec().hasQuorum() && push.push().operation() == Operation.ASSIGN) {
        rounds.closeBefore(push, term);
      }
      return sink.append(term, push.stepModel(), null, push.push(), push.parameters());
    }
    boolean byNumber =
        numbered.getAsBoolean()
            || (push.push() instanceof RowPush && push.ofStep().pieces() == null);
    if (!byNumber && UpgradedSteps.isCutAnew(push, log.state().overlay())) {
      var factors = sink.factors(push.stepModel(), push.ofStep().number());
      return CompletableFuture.completedFuture(new PushAck(0, term, true).with(factors, false));
    }
    if (push.spec().getConsistency() == Consistency.BSP) {
      long begun = nanos.getAsLong();
      return (checkpointed ? overlaySteps : loggedSteps)
          .contribute(push, term)
          .whenComplete((done, failure) -> bspWaits.add(nanos.getAsLong() - begun));
    }
    if (ForkedSteps.contain(push, sink)) {
      ClientPush empty = push.withoutContent();
      return sink.append(
          term, push.stepModel(), empty.alone(false, byNumber), empty.push(), Set.of());
    }
    StepPart part = push.alone(false, byNumber);
    if (push.contributes()) {
      return rounds.contribute(push, term, part);
    }
    return push.spec().getConsistency() == Consistency.SSP // these are logged
        ? ssp.push(push, term, part).whenComplete((done, failure) -> ssp.release(push.modelId()))
        : sink.append(term, push.stepModel(), part, push.push(), push.parameters());
  }

  /**
   * Has a fork take over the rows that a push assigns, if they are evicted by age. Assigning what
   * an inherited row has is no change, and would leave it as old as it is in the parent.
   */
  private void takeAssignedRows(ClientPush push) {
    if (push.push() instanceof RowPush rows
        && rows.operation() == Operation.ASSIGN
        && push.model().inheritsExpiringRows(rows.table())) {
      byte[] take = EntryFormat.takeRows(new TakeRows(rows.table(), rows.keys()));
      long touched = (long) rows.keys().length * push.model().record(rows.table()).rowBytes();
      var _ = queue.command(take, push.parameters(), touched); // a failure fails those behind it
    }
  }

  /**
   * Begins to hold the pushes to a model; see {@link VersionGate#hold}.
   *
   * @param records of its parameters
   */
  long hold(
      Model model,
      Map<Long, ParameterRecord> records,
      long term,
      VersionChange seal,
      boolean together) {
    return model.getSpec().getDurability() == Durability.CHECKPOINTED
        ? overlay.hold(records, term, seal, together)
        : queue.hold(seal, together);
  }

  /** Seals a version whose pushes are held, and lets them pass; see {@link VersionGate#seal}. */
  CompletableFuture<PushAck> seal(long version, long step, boolean unfinished) {
    return overlay.gate().holds(version)
        ? overlay.seal(version, step, unfinished)
        : queue.seal(version, step, unfinished);
  }

  /** Lets the pushes pass that are held for a version, which is not sealed. */
  void release(long version) {
    overlay.gate().giveUp(version);
    queue.gate().giveUp(version);
    releaseHeld();
  }

  private void releaseHeld() {
    queue.releaseHeld();
    overlay.releaseHeld();
  }

  /**
   * Claims a rank for a worker's session on this shard.
   *
   * @return the last step of the rank here
   */
  CompletableFuture<Long> claim(Model model, WorkerSession worker, CatalogState catalog) {
    long id = ParameterIds.of(model).first();
    boolean bsp = model.getSpec().getConsistency() == Consistency.BSP;
    int rank = worker.getRank();
    long base = Math.max(base(model, rank), ForkedSteps.last(model, rank, catalog, log.state()));
    if (model.getSpec().hasQuorum()) {
      rounds.joined(worker.getSession());
    }
    UpgradedSteps.warnOfClaim(model, rank, log);
    byte[] command = EntryFormat.claim(id, rank, worker.getSession(), bsp, base);
    return queue
        .command(command, Set.of(), 0)
        .thenApply(
            done -> {
              if (bsp) {
                return log.state().overlay().closedStep(id);
              }
              ssp.release(model.getId());
              RankProgress step = queue.ranks(id).get(rank);
              return step == null ? 0 : step.clock();
            });
  }

  /** The latest BSP step of which anything is applied here. */
  long begunStep(Model model) {
    return log.state().overlay().begunStep(ParameterIds.of(model).first());
  }

  /** What is applied of a BSP step that has begun here with a rank. */
  Optional<OpenStep> openStep(Model model, int rank) {
    long id = ParameterIds.of(model).first();
    long step = log.state().overlay().begunStep(id);
    Map<Long, BitSet> blocks = log.state().overlay().openBlocks(id, step, rank);
    if (blocks == null) {
      return Optional.empty();
    }
    OpenStep.Builder open = OpenStep.newBuilder().setStep(step);
    blocks.forEach((of, bits) -> open.putBlocks(of, ByteString.copyFrom(bits.toByteArray())));
    return Optional.of(open.build());
  }

  /**
   * The step after which a new worker begins, unless its rank has come further here: the last one
   * in the checkpoint that the model was restored from.
   */
  private long base(Model model, int rank) {
    ModelSpec spec = model.getSpec();
    if (spec.getConsistency() == Consistency.SSP) {
      Map<Integer, RankProgress> steps = queue.ranks(ParameterIds.of(model).first());
      return SspBarrier.base(spec, rank, steps, roster.of(model.getId()));
    }
    int known = spec.getConsistency() == Consistency.BSP ? 0 : rank;
    return known < spec.getMadeStepsCount() ? spec.getMadeSteps(known) : 0;
  }

  /** The status of a model's steps on this shard. */
  ShardSteps status(StoredModel model) {
    long id = model.ids().first();
    ShardSteps.Builder status =
        ShardSteps.newBuilder()
            .setShard(log.shard())
            .setModelId(model.id())
            .setClosedStep(log.state().overlay().closedStep(id))
            .addAllWaits((model.checkpointed() ? overlaySteps : loggedSteps).waits(id))
            .addAllWaits(ssp.waits(id))
            .addAllWaits(rounds.waits(id));
    queue
        .ranks(id)
        .forEach(
            (rank, step) ->
                status.addRanks(
                    RankSteps.newBuilder()
                        .setRank(rank)
                        .setSession(step.session())
                        .setLastStep(step.step())));
    return status.build();
  }

  /** Logs the end of those sessions that the shard remembers. */
  CompletableFuture<?> forget(List<Long> sessions) {
    byte[] entry = log.state().end(sessions);
    return entry == null
        ? CompletableFuture.completedFuture(null)
        : queue.command(entry, Set.of(), 0); // if it fails, they are forgotten in time
  }

  /**
   * Removes the sessions of workers that have left or died, once the shard remembers many: a job
   * whose workers join again and again would evict the sessions of others. Nobody knows whether
   * other sessions are alive, so of those it takes the idle ones.
   */
  private void forgetEnded() {
    if (forgetting.isDone()) {
      List<Long> workers = log.state().workerSessions(Limits.SESSIONS / 2);
      forgetting = forget(workers.stream().filter(roster::ended).toList());
    }
    if (forgetting.isDone() && nanos.getAsLong() - idleChecked >= IDLE_NANOS) {
      idleChecked = nanos.getAsLong();
      forgetting = forget(log.state().abandonedSessions());
    }
  }

  void sweep() {
    releaseHeld();
    Leadership now = log.leadership();
    Refusal refusal = now.notLeader();
    loggedSteps.drop(now, refusal);
    overlaySteps.drop(now, refusal);
    ssp.drop(now, refusal);
    rounds.drop(now, refusal);
    if (now.leads()) {
      loggedSteps.sweep();
      overlaySteps.sweep();
      ssp.sweep();
      rounds.sweep();
      forgetEnded();
    }
  }
}
