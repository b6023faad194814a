package io.tensorhold.server.training;

import io.tensorhold.proto.v1.ClaimRankRequest;
import io.tensorhold.proto.v1.ClaimRankResponse;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.TrainingStatus;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.server.training.bsp.GradientBuffer;
import io.tensorhold.server.training.quorum.Deadlock;
import io.tensorhold.server.training.sink.Checkpointed;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.DiskClaims;
import io.tensorhold.server.training.sink.OverlayWriter;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushRefusals;
import io.tensorhold.server.training.worker.MissingRanks;
import io.tensorhold.server.training.worker.Workers;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.LongPredicate;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The way of all pushes through a server, once they are checked. It finds who sent a push, and
 * passes it to the {@link PushPipeline} of its shard; claims and checkpoints take the same way.
 */
public final class WritePath implements AutoCloseable {
  private static final Logger logger = LoggerFactory.getLogger(WritePath.class);
  private static final long SWEEP_MILLIS = 100;
  private static final long CHECKPOINT_SECONDS = 30;

  private final ClusterLogs node;
  private final List<PushPipeline> shards = new ArrayList<>();
  private final Workers workers;
  private final GradientBuffer buffer;
  private final ScheduledExecutorService sweeper =
      Executors.newSingleThreadScheduledExecutor(
          task -> {
            Thread thread = new Thread(task, "training-sweep");
            thread.setDaemon(true);
            return thread;
          });

  /**
   * The write path of all shards.
   *
   * @param bspBufferBytes that gradients waiting for other ranks may take, all shards together
   */
  public WritePath(ClusterLogs node, long bspBufferBytes, DiskClaims disk) {
    this.node = node;
    LongSupplier nanos = new AwakeClock(System::nanoTime);
    this.workers = new Workers(node.catalog(), nanos);
    this.buffer = new GradientBuffer(bspBufferBytes, nanos);
    BooleanSupplier numbered = () -> node.catalog().state().formatLevel() < FormatLevel.RELEASE_0_3;
    for (int shard = 0; shard < node.shardCount(); shard++) {
      int number = shard;
      Runnable checkpointAll = () -> checkpointAll(number, false);
      shards.add(
          new PushPipeline(
              node.shard(shard), disk, buffer, workers, nanos, numbered, checkpointAll));
    }
  }

  /** Begins to keep time, once workers can reach this server: their leases would end unheard. */
  public void start() {
    var _ =
        sweeper.scheduleWithFixedDelay(
            this::sweep, SWEEP_MILLIS, SWEEP_MILLIS, TimeUnit.MILLISECONDS);
  }

  private void sweep() {
    for (PushPipeline shard : shards) {
      try {
        shard.sweep();
      } catch (Refusal replaced) {
        logger.debug("shard {}: {}", shards.indexOf(shard), replaced.text());
      } catch (RuntimeException | Error e) { // or nothing is ever looked after again
        logger.error("the steps of shard {} could not be looked after", shards.indexOf(shard), e);
      }
    }
    try {
      buffer.sendAgain();
    } catch (RuntimeException | Error e) {
      logger.error("dropped gradients could not be asked for", e);
    }
    try {
      workers.sweep();
    } catch (RuntimeException | Error e) {
      logger.error("leases could not be looked after", e);
    }
  }

  /** Total milliseconds that pushes have waited for other workers since the start. */
  public long waitedMillis() {
    long nanos = shards.stream().mapToLong(PushPipeline::waitedNanos).sum();
    return TimeUnit.NANOSECONDS.toMillis(nanos);
  }

  /** By QUORUM model that has a waiting worker here, nanoseconds of its longest wait. */
  Map<Long, Long> longestRoundWaits() {
    Map<Long, Long> byModel = new HashMap<>();
    shards.forEach(shard -> shard.rounds.longestWaits(byModel));
    return byModel;
  }

  /** Does {@link QuorumBarrier#breakDeadlock} on all shards. */
  void breakDeadlock(long modelId, Deadlock deadlock, boolean inGrace) {
    shards.forEach(shard -> shard.rounds.breakDeadlock(modelId, deadlock, inGrace));
  }

  /** Bytes of gradients that wait for those of other ranks. */
  public long waitingBytes() {
    return buffer.taken();
  }

  /** Pushes that wait until the log takes them, on all shards together. */
  public long queuedPushes() {
    return shards.stream().mapToLong(shard -> shard.queue.length()).sum();
  }

  /** The sealing of versions on the shards that this server leads. */
  public VersionSealer seals() {
    return new VersionSealer(node, shards::get);
  }

  /** The live workers. */
  public Workers workers() {
    return workers;
  }

  /** Applies a push that was checked against its model; completes with its answer. */
  public CompletableFuture<PushAck> push(ClientPush push) {
    long term = node.shard(push.shard()).leadership().requireLeads().term();
    CatalogCache.Session session = node.catalogCache().session(push.session());
    if (session.ended()) {
      throw PushRefusals.ended(push.session());
    }
    Model model = push.model().model();
    WorkerSession worker = session.worker();
    if (worker != null && worker.getModelId() != model.getId()) {
      worker = null;
    }
    ClientPush checked = push;
    boolean gradient = push.push().operation() == Operation.GRADIENT;
    if (push.push() instanceof BlockPush) {
      if (!gradient || worker == null) {
        checked = push.withoutStep(); // of a session without a rank it is informational
        worker = gradient ? worker : null;
      }
      if (gradient && worker == null && model.getSpec().getConsistency() != Consistency.ASP) {
        throw notJoined(model, push.session());
      }
      if (worker != null && checked.step() == null) {
        throw noStep(0, 0, 1);
      }
    } else {
      if (push.step() != null && worker == null) {
        throw notJoined(model, push.session());
      }
      requireStep(push, gradient);
    }
    if (checked.step() != null) {
      requireRank(model, Objects.requireNonNull(worker), checked.step());
    }
    return shards.get(push.shard()).push(checked, worker, term);
  }

  /** Checks that a push of rows fits the consistency of its model. */
  private static void requireStep(ClientPush push, boolean gradient) {
    ModelSpec spec = push.spec();
    RowPush rows = (RowPush) push.push();
    if (push.step() == null && gradient && spec.getConsistency() != Consistency.ASP) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "gradients of rows of model \"%s\", which is %s, are parts of its workers' steps: send them with a step"
                  .formatted(spec.getName(), spec.getConsistency()))
          .with("value", 0)
          .with("table", rows.table());
    }
    if (push.step() != null && !gradient && spec.getConsistency() == Consistency.BSP) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "the ranks of model \"%s\" make their steps of gradients: operation value=%s allowed=GRADIENT"
                  .formatted(spec.getName(), rows.operation()))
          .with("value", rows.operation());
    }
  }

  private static Refusal notJoined(Model model, long session) {
    return new Refusal(
            Reason.SESSION_UNKNOWN,
            "session %s has not joined model \"%s\", whose steps are those of its workers: join it"
                .formatted(Long.toUnsignedString(session), model.getSpec().getName()))
        .with("value", Long.toUnsignedString(session));
  }

  private static void requireRank(Model model, WorkerSession worker, ClientPush.Step step) {
    Message message = step.message();
    if (message.rank() != worker.getRank()) {
      throw new Refusal(
              Reason.RANK_INVALID,
              "session %s is rank %d of model \"%s\": value=%d"
                  .formatted(
                      Long.toUnsignedString(worker.getSession()),
                      worker.getRank(),
                      model.getSpec().getName(),
                      Integer.toUnsignedLong(message.rank())))
          .with("value", Integer.toUnsignedLong(message.rank()))
          .with("expected", worker.getRank());
    }
    if (step.number() < 1
        || Integer.compareUnsigned(message.parts(), Limits.STEP_PARTS) > 0
        || Integer.compareUnsigned(message.part(), message.parts()) >= 0) {
      throw noStep(step.number(), message.part(), message.parts());
    }
  }

  private static Refusal noStep(long number, int part, int parts) {
    return new Refusal(
            Reason.REQUEST_INVALID,
            "a worker's gradient says its step, from 1, and its part of 1 to %d: step=%d part=%d parts=%d"
                .formatted(
                    Limits.STEP_PARTS,
                    number,
                    Integer.toUnsignedLong(part),
                    Integer.toUnsignedLong(parts)))
        .with("value", number);
  }

  /** Claims a rank for a worker's session on a shard. */
  public CompletableFuture<ClaimRankResponse> claim(Model model, ClaimRankRequest request) {
    int shard = request.getShard();
    long session = request.getSession();
    long term = node.shard(shard).leadership().requireLeads().term();
    WorkerSession worker = workers.require(session);
    if (worker.getModelId() != model.getId()) {
      throw new Refusal(
              Reason.SESSION_UNKNOWN,
              "session %s has joined another model".formatted(Long.toUnsignedString(session)))
          .with("value", Long.toUnsignedString(session));
    }
    workers.claiming(model.getId());
    node.shard(shard).state().dropOverlay(term);
    return node.shard(shard)
        .fence()
        .thenCompose(led -> shards.get(shard).claim(model, worker, node.catalog().state()))
        .thenApply(
            step -> {
              var claimed = ClaimRankResponse.newBuilder().setLastStep(step).setTerm(term);
              claimed.setBegunStep(shards.get(shard).begunStep(model));
              if (request.getWithOpenStep()) {
                shards.get(shard).openStep(model, worker.getRank()).ifPresent(claimed::setOpenStep);
              }
              return claimed.build();
            });
  }

  /**
   * Ends a session that pushes no more on those of the shards that this server leads; does not wait
   * for their logs.
   */
  public void endSession(long session, Set<Integer> ofShards) {
    for (int shard : ofShards) {
      if (node.shard(shard).leadership().leads()) {
        var _ = shards.get(shard).forget(List.of(session));
      }
    }
  }

  /**
   * The training status of a model, or of all for 0, as this server knows it.
   *
   * @param reports also with what workers have reported
   */
  public TrainingStatus status(long modelId, boolean reports) {
    return status(modelId, reports, _ -> true);
  }

  /** The same of some models alone. */
  public TrainingStatus status(long modelId, boolean reports, Predicate<StoredModel> shown) {
    CatalogState catalog = node.catalog().state();
    LongPredicate ofShown =
        id -> {
          StoredModel model = catalog.byId(id);
          return model != null && shown.test(model);
        };
    TrainingStatus.Builder status =
        TrainingStatus.newBuilder().addAllSessions(workers.sessions(modelId, reports, ofShown));
    MissingRanks names = new MissingRanks();
    for (StoredModel model :
        modelId == 0 ? catalog.ready() : Stream.ofNullable(catalog.byId(modelId)).toList()) {
      boolean asked = model.state() == ModelState.READY && shown.test(model);
      for (int shard = 0; asked && shard < shards.size(); shard++) {
        if (node.shard(shard).leadership().leads()) {
          ShardSteps steps = shards.get(shard).status(model);
          if (steps.getRanksCount() + steps.getWaitsCount() > 0) {
            status.addShards(names.ofShard(steps));
          }
        }
      }
    }
    return status.build();
  }

  /**
   * Makes a checkpoint of a CHECKPOINTED model on a shard.
   *
   * @param expectTerm term of the leader that has the caller's pushes; 0: there are none
   */
  public CompletableFuture<Checkpointed> checkpoint(
      Model model, int shard, Map<Long, ParameterRecord> parameters, long expectTerm) {
    long term = node.shard(shard).leadership().requireLeads().term();
    OverlayWriter overlay = shards.get(shard).overlay;
    overlay.requireTerm(model, term, expectTerm, null);
    return overlay.checkpoint(model, term, parameters);
  }

  /**
   * Logs the overlays of a shard's CHECKPOINTED models before another server leads it; blocks until
   * then, but not for ever. Pushes that come meanwhile are lost with such a change, and workers are
   * told so.
   */
  public void checkpointAll(int shard) {
    checkpointAll(shard, true);
  }

  /**
   * Empties the overlay of a shard: into the log, unless a model is deleted.
   *
   * @param limited whether to go on after {@value #CHECKPOINT_SECONDS} s, though one is not logged
   */
  private void checkpointAll(int shard, boolean limited) {
    for (StoredModel stored : node.catalog().state().all()) {
      if (stored.checkpointed()) {
        try {
          if (stored.state() == ModelState.DELETING) { // for hours, if its forks are flattened
            node.shard(shard).state().overlay().discard(stored.ids().first(), stored.ids().last());
            continue;
          }
          if (!node.shard(shard).state().overlay().isChanged(stored.ids().first())) {
            continue;
          }
          CachedModel model = node.catalogCache().model(stored.id(), true);
          CompletableFuture<Checkpointed> logged =
              checkpoint(model.model(), shard, model.records(), 0);
          var _ =
              (limited ? logged.orTimeout(CHECKPOINT_SECONDS, TimeUnit.SECONDS) : logged).join();
        } catch (Refusal | CompletionException e) {
          logger.info(
              "shard {}: what model {} has since its last checkpoint is not logged: {}",
              shard,
              stored.name(),
              Refusal.textOf(e));
        }
      }
    }
  }

  @Override
  public void close() {
    sweeper.shutdownNow();
  }
}
