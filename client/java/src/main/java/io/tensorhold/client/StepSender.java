package io.tensorhold.client;

import io.tensorhold.client.PushMessage.Step;
import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.StepFactors;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.SortedSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Checks and encodes the steps of a worker's session, and cuts them into messages. Thread-safe. */
final class StepSender {
  private static final Logger logger = LoggerFactory.getLogger(Worker.class);

  private final ClusterConnection cluster;
  private final PushSender sender;
  private final GradientEncoder gradients;
  private final Consumer<List<PushMessage>> count;
  private final int shards;
  private final StepCuts cuts = new StepCuts();

  /** Whether shards may have only a part of the last step of {@link #submitOwnStep}. */
  private volatile boolean unfinishedStep;

  /**
   * Of a session with this sender and encoder.
   *
   * @param count adds messages to its traffic
   */
  StepSender(
      ClusterConnection cluster,
      PushSender sender,
      GradientEncoder gradients,
      Consumer<List<PushMessage>> count) {
    this.cluster = cluster;
    this.sender = sender;
    this.gradients = gradients;
    this.count = count;
    this.shards = cluster.map().getShardCount();
  }

  /** Forgets the attempts at the steps up to one that all shards have made. */
  void made(long step) {
    gradients.made(step);
    cuts.made(step);
  }

  /** Sends an attempt at a step, after what it must not overtake. */
  CompletableFuture<PushResult> send(
      StepProgress progress,
      ModelHandle model,
      Step step,
      Map<Parameter, @Nullable MemorySegment> values,
      List<RowGradients> rowValues,
      CallerMemory memory) {
    TensorholdException wrong = PushCheck.wrong(model, rowValues);
    if (wrong != null) {
      return CompletableFuture.failedFuture(wrong);
    }
    List<RowMessage> rows = RowMessage.ofStep(model, RowGradients.byTable(rowValues), step, shards);
    wrong = PushCheck.nonFinite(rows);
    if (wrong != null) {
      return CompletableFuture.failedFuture(wrong);
    }
    GradientEncoder.Attempt encoded = gradients.encode(step.step(), values, memory);
    List<BlockPart> blocks = encoded.parts;
    SortedSet<Integer> empty = model.shards(shards);
    rows.forEach(message -> empty.remove(message.shard));
    StepFactors factors = TwoPhaseStep.ofOneWorker(model, blocks, rows);
    List<BlockMessage> ofBlocks =
        BlockMessage.of(model, Operation.GRADIENT, step, factors, blocks, shards, empty, memory);
    encoded.carriedBy(ofBlocks);
    List<PushMessage> messages = new ArrayList<>(ofBlocks);
    rows.forEach(message -> messages.add(factors == null ? message : message.with(factors, true)));
    wrong = messages.size() > 1 ? PushCheck.wrong(model, Operation.GRADIENT, blocks) : null;
    // Servers would take its rows for a plain push, and refuse its other messages.
    if (step.step() < 1 && (!ofBlocks.isEmpty() || rows.stream().anyMatch(RowMessage::isEmpty))) {
      wrong =
          new TensorholdException(
              "REQUEST_INVALID",
              "step: value=%d allowed=from 1; begin with lastStep() + 1".formatted(step.step()));
    }
    if (wrong != null) {
      return CompletableFuture.failedFuture(wrong);
    }
    boolean bsp = step.attempt() != null;
    for (int shard : bsp ? List.<Integer>of() : cuts.add(step.step(), messages)) {
      messages.add(ofBlocks.size(), BlockMessage.empty(model, shard, step, factors, memory));
    }
    PushMessage.numberParts(messages, shards);
    count.accept(messages);
    boolean twoPhases = TwoPhaseStep.needed(model);
    boolean afterCancelled = !bsp && progress.followsCancelled(step.step());
    // Rows and blocks take different streams: a step must not overtake the one before.
    CompletableFuture<PushResult> made =
        sender.step(
            twoPhases || !model.tables().isEmpty(),
            step.updated() != null,
            afterCancelled || progress.followsRepetition(step.step()),
            bsp || afterCancelled || progress.followsFailed(),
            messages,
            () -> {
              if (twoPhases) {
                return TwoPhaseStep.send(model, messages, sender, cluster);
              }
              return bsp || model.tables().isEmpty()
                  ? submitStep(messages, bsp && model.checkpointed())
                  : submitOwnStep(messages, messages.size() - rows.size());
            });
    return bsp ? made.whenComplete((_, _) -> warnIfMissed(model, step, ofBlocks)) : made;
  }

  private static void warnIfMissed(ModelHandle model, Step step, List<BlockMessage> messages) {
    if (messages.stream()
        .map(message -> message.acknowledged)
        .anyMatch(ack -> ack.state() == Future.State.SUCCESS && ack.resultNow().getMissed())) {
      logger.warn(
          "some tensors of model \"{}\" miss step {}: shards had made it without them before this worker joined",
          model.name(),
          step.step());
    }
  }

  /**
   * Submits a step of one phase.
   *
   * @param attended whether it has to learn of shards that lose their part while it waits
   */
  private CompletableFuture<PushResult> submitStep(List<PushMessage> messages, boolean attended) {
    StepMessages step = new StepMessages(sender, messages);
    messages.forEach(step::add);
    CompletableFuture<PushResult> made =
        step.submit(messages).thenCompose(ended -> step.result(messages));
    return attended ? sender.attend(() -> step.sweep(cluster), made) : made;
  }

  /**
   * Submits an ASP or SSP step of a model with tables, when the one before has ended. If that has
   * failed, this blocks until its blocks are acknowledged, and sends its rows then: a shard leaves
   * out the rest of a step only for a message that has overtaken no other.
   *
   * @param ofBlocks number of the messages with blocks, which come first
   */
  private CompletableFuture<PushResult> submitOwnStep(List<PushMessage> messages, int ofBlocks) {
    StepMessages step = new StepMessages(sender, messages);
    messages.forEach(step::add);
    int first = unfinishedStep ? ofBlocks : 0;
    unfinishedStep = true;
    step.submit(messages.subList(0, first)).join();
    return step.submit(messages.subList(first, messages.size()))
        .thenCompose(ended -> step.result(messages))
        .thenApply(
            made -> {
              unfinishedStep = false;
              return made;
            });
  }
}
