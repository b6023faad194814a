package io.tensorhold.client;

import io.tensorhold.proto.v1.PushResponse;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicBoolean;
import org.jspecify.annotations.Nullable;

/**
 * The messages of one step of a worker. When one of them fails, all end: the others may wait for
 * ranks that wait for this one to join again. But a step that is sent {@link PushMessage.Repetition
 * behind} a later one goes on to all shards that take it. Thread-safe.
 */
final class StepMessages {
  private final PushSender sender;
  private final List<PushMessage> messages = new ArrayList<>();
  private final StepProgress.@Nullable Attempt attempt;
  private final long began = System.nanoTime();
  private final AtomicBoolean probing = new AtomicBoolean();
  private final boolean behind;
  private @Nullable Throwable failure;

  /** Of a step that has these messages at first. */
  StepMessages(PushSender sender, List<PushMessage> first) {
    this.sender = sender;
    this.attempt = first.isEmpty() ? null : first.getFirst().step.attempt();
    this.behind = !first.isEmpty() && first.getFirst().step.repetition().behind();
    if (attempt != null) {
      attempt.attend(this::ended);
    }
  }

  /** Adds a message, which is submitted next. */
  void add(PushMessage message) {
    Throwable before;
    synchronized (this) {
      before = failure;
      messages.add(message);
    }
    if (before != null) {
      sender.giveUp(message, before);
    } else {
      var _ = message.acknowledged.whenComplete((answer, why) -> ended(why));
    }
  }

  /**
   * Submits messages that were added, and ends when they have. It fails only for what ends the
   * step: {@link #result} tells of shards that are past it.
   */
  CompletableFuture<Void> submit(List<PushMessage> some) {
    return sender
        .submit(some)
        .handle(
            (answers, why) -> {
              for (int i = 0; why != null && i < some.size(); i++) {
                CompletableFuture<PushResponse> answer = some.get(i).acknowledged;
                if (answer.isCompletedExceptionally() && !isPassed(answer.exceptionNow())) {
                  throw new CompletionException(answer.exceptionNow());
                }
              }
              return null;
            });
  }

  private boolean isPassed(Throwable why) {
    return behind && TensorholdException.of(why).reason().equals("STEP_CLOSED");
  }

  /**
   * The result of the step, after its late gradients have waited for their rounds, too, if it has
   * waited for others. The worker would otherwise stay late for these blocks, and on time for the
   * rest.
   *
   * @param sent its messages, which have ended
   * @throws CompletionException if one of them was refused
   */
  CompletableFuture<PushResult> result(List<PushMessage> sent) {
    List<PushResponse> answers = sent.stream().map(one -> one.acknowledged.join()).toList();
    List<CompletableFuture<PushResponse>> again = new ArrayList<>();
    boolean waited = answers.stream().anyMatch(PushResponse::getWaitedForRound);
    for (int i = 0; waited && i < sent.size(); i++) {
      if (answers.get(i).getBehindRound()) {
        PushMessage late = sent.get(i).with(null, true);
        add(late);
        again.add(sender.submitAgain(late));
      }
    }
    return CompletableFuture.allOf(again.toArray(CompletableFuture[]::new))
        .exceptionallyCompose(
            // The step is made. A shard refuses the repetition if it has the worker's next step.
            why ->
                TensorholdException.of(why).reason().equals("STEP_CLOSED")
                    ? CompletableFuture.completedFuture(null)
                    : CompletableFuture.failedFuture(why))
        .thenApply(done -> PushResult.of(answers));
  }

  /**
   * Looks on another thread whether a shard of a CHECKPOINTED model has lost what it has made of
   * the step; a quick step is left alone. Ranks that have joined again wait on that shard for this
   * one, which may wait for them on another, and has no message open that could be refused.
   */
  void sweep(ClusterConnection cluster) {
    if (System.nanoTime() - began > ReopenedStream.SILENCE.toNanos()
        && probing.compareAndSet(false, true)) {
      cluster.later(() -> probing.set(probe(cluster.cachedMap())));
    }
  }

  /** Sends a lost message again, which ends the step with OVERLAY_LOST; false if none is lost. */
  private boolean probe(CachedMap map) {
    List<PushMessage> all;
    synchronized (this) {
      all = List.copyOf(messages);
    }
    for (PushMessage message : all) {
      if (message.model.checkpointed()
          && message.acknowledged.state() == Future.State.SUCCESS
          && map.hasLaterTerm(message.shard, message.acknowledged.resultNow().getTerm())) {
        PushMessage again = message.with(null, true);
        add(again);
        var _ = sender.submitAgain(again);
        return true;
      }
    }
    return false;
  }

  private void ended(@Nullable Throwable why) {
    if (why == null || TensorholdException.of(why).reason().equals("STEP_UNKNOWN")) {
      return; // that is answered with the payload
    }
    List<PushMessage> all;
    synchronized (this) {
      if (failure != null || isPassed(why)) {
        return;
      }
      failure = why;
      all = List.copyOf(messages);
    }
    // Before messages of the next step take their place, which say that this one is over.
    if (attempt != null) {
      attempt.failed(why);
    }
    all.forEach(message -> sender.giveUp(message, why));
    if (attempt != null) {
      sender.renewSteps(attempt.lowest());
    }
  }
}
