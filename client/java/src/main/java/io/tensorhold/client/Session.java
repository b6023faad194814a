package io.tensorhold.client;

import io.tensorhold.client.PushMessage.Step;
import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.client.internal.ServerConnection;
import io.tensorhold.client.internal.TransferFuture;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.EndSessionRequest;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.StepFactors;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Consumer;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A registered source of pushes, each of which is applied exactly once or not at all.
 *
 * <p>Every push has a number that its retries repeat. Pushes to the same block are applied in the
 * order they were made, but they can overtake a worker's step that has not ended, unless its model
 * is ASP: such a step waits for other ranks. A BSP step is sent when the pushes before it have
 * ended. Memory that is pushed must stay unchanged until the push's future has ended; after that
 * nothing reads it, whether the push was applied, has failed or was cancelled. A push that is
 * cancelled may be applied all the same, or some of its blocks may. A session is thread-safe. When
 * more than {@link ClientOptions#maxInFlightBytes} bytes are not acknowledged, a push waits.
 * Callbacks of different pushes run in any order; they may push, and wait for pushes.
 *
 * <p>Of a CHECKPOINTED model a shard loses what it has beyond its last checkpoint when its leader
 * changes. Pushes made before the session learns of that fail with OVERLAY_LOST; later ones are
 * applied to the state of the checkpoint.
 */
public final class Session implements AutoCloseable {
  private static final Logger logger = LoggerFactory.getLogger(Session.class);
  private static final int END_SECONDS = 1;

  private final ClusterConnection cluster;
  private final long id;
  private final boolean ofWorker;
  private final Consumer<Session> closed;
  private final int shards;
  private final PushSender sender;
  private final GradientEncoder gradients = new GradientEncoder();
  private final LongAdder pushed = new LongAdder();
  private final LongAdder pushedAsF32 = new LongAdder();
  private final LongAdder pulled = new LongAdder();

  private final StepSender steps;
  private final AtomicBoolean warnedOfRank = new AtomicBoolean();

  /** The worker whose rank it holds; null: it has none. */
  private volatile @Nullable Worker owner;

  private long closesBy;

  /** Whether it accepts no more pushes; those in flight fail at {@link #closesBy}. */
  private volatile boolean closing;

  /**
   * A session that the cluster has opened.
   *
   * @param ofWorker it ends when its worker leaves; otherwise the shards are told when it is closed
   * @param closed runs when it is closed
   */
  Session(ClusterConnection cluster, long id, boolean ofWorker, Consumer<Session> closed) {
    this.cluster = cluster;
    this.id = id;
    this.ofWorker = ofWorker;
    this.closed = closed;
    this.shards = cluster.map().getShardCount();
    this.sender = new PushSender(cluster, id);
    this.steps = new StepSender(cluster, sender, gradients, this::count);
  }

  /** Its number, unique in the cluster: an unsigned one that can't be guessed. */
  public long id() {
    return id;
  }

  /** Whether it is that of a worker. */
  boolean ofWorker() {
    return ofWorker;
  }

  /** Notes the worker whose rank it holds. */
  void belongsTo(Worker worker) {
    owner = worker;
  }

  /** Terms of the leaders whose memory holds what this session has pushed. */
  OverlayTerms terms() {
    return sender.terms();
  }

  /**
   * Sets how the gradients of later steps are encoded; the default is f32. Error feedback keeps
   * only what encoding has left out: the gradient of a step that was refused is not in the
   * residual.
   */
  public void encodeGradients(GradientCodec codec) {
    gradients.use(codec);
  }

  /** The encoder of its gradients, with their residuals. */
  GradientEncoder gradients() {
    return gradients;
  }

  /** Bytes that this session has pushed and pulled. */
  public SessionTraffic traffic() {
    return new SessionTraffic(pushed.sum(), pushedAsF32.sum(), pulled.sum());
  }

  /** Pushes a whole tensor: its elements under a codec, row-major. */
  public CompletableFuture<PushResult> push(
      Parameter parameter, Operation operation, Codec codec, MemorySegment source) {
    return push(parameter.model(), operation, BlockPart.ofTensor(parameter, codec, source));
  }

  /** Pushes a slice: its elements as f32, f16 or bf16, row-major. */
  public CompletableFuture<PushResult> push(
      Parameter parameter, Slice slice, Operation operation, Codec codec, MemorySegment source) {
    List<BlockPart> blocks = BlockPart.ofSlice(parameter, slice, codec, source);
    if (operation != Operation.GRADIENT) {
      blocks = blocks.stream().flatMap(BlockPart::withFewRuns).toList();
    }
    return push(parameter.model(), operation, blocks);
  }

  /** Pushes whole blocks, of one parameter or of several. */
  public CompletableFuture<PushResult> pushBlocks(
      ModelHandle model, Operation operation, List<BlockPayload> blocks) {
    return push(model, operation, BlockPart.ofBlocks(blocks));
  }

  /**
   * Replaces whole blocks with weights, optimizer state and steps, as {@link Reader#pullStored}
   * reads them from a tensor of the same shape and codecs.
   */
  public CompletableFuture<PushResult> restoreBlocks(ModelHandle model, List<BlockPayload> blocks) {
    return push(model, Operation.RESTORE, BlockPart.ofStored(blocks));
  }

  /**
   * A gradient of an asynchronous model: f32 of several tensors, encoded as {@link
   * #encodeGradients} says. Step and rank are informational, except on the session of a {@link
   * Worker} of that model: there it is {@link Worker#step}, the rank's step of that number, which
   * is applied once however often it is sent.
   *
   * @return ends when every shard has made the step
   */
  public CompletableFuture<PushResult> step(
      ModelHandle model, long step, int rank, Map<Parameter, @Nullable MemorySegment> values) {
    return step(model, step, rank, values, null);
  }

  /** The same, and brings the updated values back as f32 in the same round trip. */
  public CompletableFuture<PushResult> stepAndPull(
      ModelHandle model,
      long step,
      int rank,
      Map<Parameter, @Nullable MemorySegment> values,
      Map<Parameter, MemorySegment> updated) {
    return step(model, step, rank, values, updated);
  }

  private CompletableFuture<PushResult> step(
      ModelHandle model,
      long number,
      int rank,
      Map<Parameter, @Nullable MemorySegment> values,
      @Nullable Map<Parameter, MemorySegment> updated) {
    Worker worker = owner;
    if (worker != null
        && worker.model().id() == model.id()
        && worker.rank() == rank
        && number > 0) {
      if (!warnedOfRank.getAndSet(true)) {
        logger.warn(
            "Session.step on a worker's session makes a step of its rank in model \"{}\", and further"
                + " gradients of that number are dropped: use Worker.step, or another session",
            model.name());
      }
      return workerStep(worker, model, number, values, List.of(), updated);
    }
    Step step = new Step(number, rank, updatedValues(model, values, updated));
    return withMemory(
        memory -> {
          GradientEncoder.Attempt encoded = gradients.encode(0, values, memory);
          List<BlockPart> blocks = encoded.parts;
          StepFactors factors = TwoPhaseStep.ofOneWorker(model, blocks, List.of());
          List<BlockMessage> messages =
              BlockMessage.of(
                  model, Operation.GRADIENT, step, factors, blocks, shards, Set.of(), memory);
          encoded.carriedBy(messages);
          return push(model, Operation.GRADIENT, blocks, messages, memory);
        });
  }

  private @Nullable UpdatedValues updatedValues(
      ModelHandle model,
      Map<Parameter, @Nullable MemorySegment> gradients,
      @Nullable Map<Parameter, MemorySegment> updated) {
    return updated == null ? null : new UpdatedValues(model, gradients.keySet(), updated, pulled);
  }

  /** Begins a step. If that throws, its memory is closed, which restores the residuals. */
  private CompletableFuture<PushResult> withMemory(
      Function<CallerMemory, CompletableFuture<PushResult>> step) {
    CallerMemory memory = new CallerMemory();
    try {
      return step.apply(memory);
    } catch (RuntimeException e) {
      memory.close(() -> {}, cluster::later);
      throw e;
    }
  }

  private CompletableFuture<PushResult> push(
      ModelHandle model, Operation operation, List<BlockPart> blocks) {
    CallerMemory memory = new CallerMemory();
    List<BlockMessage> messages =
        BlockMessage.of(model, operation, Step.NONE, null, blocks, shards, Set.of(), memory);
    return push(model, operation, blocks, messages, memory);
  }

  private CompletableFuture<PushResult> push(
      ModelHandle model,
      Operation operation,
      List<BlockPart> blocks,
      List<BlockMessage> messages,
      CallerMemory memory) {
    requireOpen();
    TensorholdException wrong =
        messages.size() > 1 ? PushCheck.wrong(model, operation, blocks) : null;
    if (wrong == null
        && operation == Operation.GRADIENT
        && messages.size() > 1
        && messages.getFirst().step.step() == 0) {
      wrong = PushCheck.withoutStep(blocks);
    }
    return wrong == null
        ? send(messages, memory)
        : sender.track(CompletableFuture.failedFuture(wrong), memory);
  }

  /**
   * A step of the worker that this session is.
   *
   * @param model a handle of the worker's model, which knows when values were pulled through it
   * @param updated takes the values afterwards; null: they are not sent
   */
  CompletableFuture<PushResult> workerStep(
      Worker worker,
      ModelHandle model,
      long number,
      Map<Parameter, @Nullable MemorySegment> gradients,
      List<RowGradients> rows,
      @Nullable Map<Parameter, MemorySegment> updated) {
    requireOpen();
    StepProgress progress = worker.progress();
    return withMemory(
        memory -> {
          Function<StepProgress.Attempt, CompletableFuture<PushResult>> send =
              attempt -> {
                UpdatedValues values = updatedValues(model, gradients, updated);
                Step step = worker.describe(number, attempt, values);
                var kept = values == null ? gradients : values.apartFromTargets(gradients);
                return steps.send(progress, model, step, kept, rows, memory);
              };
          AtomicReference<@Nullable TransferFuture<?>> told = new AtomicReference<>();
          CompletableFuture<PushResult> made =
              progress
                  .make(number, memory, told::get, send)
                  .whenComplete(
                      (done, failure) -> {
                        if (failure == null) {
                          if (number <= worker.lastStep() && done.duplicates() == 0) {
                            this.gradients.lacksAfter(number);
                          }
                          steps.made(number);
                        }
                        sender.renewSteps(progress.afterGap());
                      });
          TransferFuture<PushResult> result = sender.track(worker.explained(number, made), memory);
          told.set(result);
          return result;
        });
  }

  private CompletableFuture<PushResult> send(
      List<? extends PushMessage> messages, CallerMemory memory) {
    PushMessage.numberParts(messages, shards);
    count(messages);
    return sender.send(messages, memory);
  }

  private void count(List<? extends PushMessage> messages) {
    for (PushMessage message : messages) {
      pushed.add(message.bytes);
      pushedAsF32.add(message.f32Bytes());
    }
  }

  /**
   * Pushes rows of a table: for GRADIENT each makes one step of the table's optimizer. If a key
   * comes several times, its values are added up, but for ASSIGN and the weights of the optimizer
   * average the last ones count. The arrays may be reused when this returns.
   *
   * @param keys in any order
   * @param values f32, row after row in the order of the keys
   * @return ends when every shard has applied its part
   * @throws TensorholdException PAYLOAD_LENGTH if there are not as many values as the keys take
   */
  public CompletableFuture<PushResult> pushRows(
      Table table, Operation operation, long[] keys, float[] values) {
    return pushRows(table, operation, keys, values, List.of());
  }

  /** Pushes rows, and behind them further messages: none of either if a value is refused. */
  private CompletableFuture<PushResult> pushRows(
      Table table, Operation operation, long[] keys, float[] values, List<RowMessage> further) {
    requireOpen();
    List<RowMessage> rows = RowMessage.of(table, operation, keys, values, shards);
    TensorholdException wrong = rows.size() + further.size() > 1 ? PushCheck.nonFinite(rows) : null;
    if (wrong != null) {
      return sender.track(CompletableFuture.failedFuture(wrong), new CallerMemory());
    }
    StepFactors factors =
        operation == Operation.GRADIENT
            ? TwoPhaseStep.ofOneWorker(table.model(), List.of(), rows)
            : null;
    List<RowMessage> messages = new ArrayList<>();
    rows.forEach(message -> messages.add(factors == null ? message : message.with(factors, true)));
    messages.addAll(further);
    return pushRows(messages);
  }

  /**
   * Pushes rows under texts, as {@link #pushRows(Table, Operation, long[], float[])} does under
   * their keys. A table that keeps {@link KeyTexts} gets them too, 92 bytes for each.
   */
  public CompletableFuture<PushResult> pushRows(
      Table table, Operation operation, List<String> texts, float[] values) {
    long[] keys = Table.keys(texts);
    List<RowMessage> ofTexts = List.of();
    Table kept = KeyTexts.of(table);
    if (kept != null) {
      float[] encoded = new float[Math.multiplyExact(keys.length, KeyTexts.DIM)];
      for (int i = 0; i < keys.length; i++) {
        KeyTexts.encode(texts.get(i), encoded, i * KeyTexts.DIM);
      }
      ofTexts = RowMessage.of(kept, Operation.ASSIGN, keys, encoded, shards);
    }
    return pushRows(table, operation, keys, values, ofTexts);
  }

  /**
   * Replaces whole rows with weights, optimizer state and steps, as {@link TableScan#whole} reads
   * them from a table of the same shape and codecs. If a key comes several times, its last row
   * counts. The memory may be reused when this returns.
   */
  public CompletableFuture<PushResult> restoreRows(Table table, long[] keys, MemorySegment rows) {
    return pushRows(RowMessage.ofStored(table, Operation.RESTORE, keys, rows, shards));
  }

  /** Deletes rows: they are as if never written. Scans of the table's changes report their keys. */
  public CompletableFuture<PushResult> evictRows(Table table, long[] keys) {
    return pushRows(RowMessage.ofStored(table, Operation.EVICT, keys, MemorySegment.NULL, shards));
  }

  private CompletableFuture<PushResult> pushRows(List<RowMessage> messages) {
    requireOpen();
    return send(messages, new CallerMemory());
  }

  private void requireOpen() {
    if (closing) {
      throw PushSender.closedException();
    }
  }

  /** Fails the pushes whose deadline has passed, and leaves leaders that were replaced. */
  void sweep() {
    if (closing && System.nanoTime() - closesBy >= 0) {
      sender.close(
          new TensorholdException(
              "DEADLINE_EXCEEDED",
              "the session was closed, and a push was not acknowledged in time; it may have been"
                  + " applied"));
    }
    sender.sweep();
  }

  /**
   * Waits until every push so far has ended.
   *
   * @throws TensorholdException the first failure of any of them since the last flush
   */
  public void flush() {
    sender.await();
    TensorholdException failure = sender.takeFirstFailure();
    if (failure != null) {
      Worker worker = owner;
      if (worker != null) {
        worker.progress().reported();
      }
      throw failure;
    }
  }

  /**
   * Accepts no more pushes, and waits for those in flight, at most for the deadline of {@link
   * ClientOptions}. If a callback of a push calls it, it waits in the background.
   *
   * @throws TensorholdException the first failure of a push that nobody has seen: neither by its
   *     future nor by {@link #flush}
   */
  @Override
  public void close() {
    beginClose();
    if (PushSender.inCallback()) {
      cluster.execute(this::close);
      return;
    }
    sender.await();
    abandon();
    if (!ofWorker) {
      tellShards();
    }
    TensorholdException failure = sender.takeUnseenFailure();
    if (failure != null) {
      throw failure;
    }
  }

  /**
   * Lets the shards forget the session now; a shard that is not reached forgets it after a while.
   */
  private void tellShards() {
    Map<ServerConnection, EndSessionRequest.Builder> requests = new HashMap<>();
    for (int shard : sender.shards()) {
      ServerConnection leader = cluster.leader(shard);
      if (leader != null) {
        requests
            .computeIfAbsent(leader, server -> EndSessionRequest.newBuilder().setSession(id))
            .addShards(shard);
      }
    }
    cluster.callAll(
        requests.entrySet(),
        request ->
            BlocksGrpc.newBlockingStub(request.getKey().channel())
                .withDeadlineAfter(END_SECONDS, TimeUnit.SECONDS)
                .endSession(request.getValue().build()));
  }

  /** Accepts no more pushes; those in flight have until the deadline. */
  synchronized void beginClose() {
    if (!closing) {
      closesBy = cluster.deadlineNanos();
      closing = true;
    }
  }

  /** Number of messages that are not acknowledged. */
  int inFlight() {
    return sender.inFlight();
  }

  /** See {@link PushSender#wasToldExpired}. */
  boolean wasToldExpired() {
    return sender.wasToldExpired();
  }

  /** See {@link PushSender#hasUnsent}. */
  boolean hasUnsent() {
    return sender.hasUnsent();
  }

  /** Stops waiting for steps that the servers hold until other ranks complete them. */
  void leaveBehind() {
    sender.abandon(
        new TensorholdException("CANCELLED", "the worker has left before its step was made"));
  }

  /** Closes the session at once: pushes that are not acknowledged fail. */
  void abandon() {
    beginClose();
    sender.close(new TensorholdException("CANCELLED", "the session was closed"));
    closed.accept(this);
  }
}
