package io.tensorhold.client;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.client.internal.SharedSlots;
import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.proto.v1.PushPullHeader;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.proto.v1.StepFactors;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * A message of a push: blocks or rows of one shard. It is sent again, the same and with the same
 * number, until the shard has acknowledged it.
 *
 * <p>{@link PushSender} completes and numbers it before a {@link PushStream} may see it; then one
 * thread at a time makes {@link #frame frames} of it.
 */
abstract class PushMessage {
  /**
   * A worker's step that a push is a part of.
   *
   * @param updated takes the values that come back with the acknowledgement; null: none do
   * @param hyper hyper-parameters of the step; empty: those of the model
   * @param waits of a worker whose steps wait for other ranks; null: they do not
   * @param attempt at a step that waits for all ranks (BSP); null: it does not
   * @param skips whether its SSP worker has left out the step before it. Each shard then has to get
   *     a message of it without waiting for an answer: until it does, it holds up the ranks that
   *     the step waits for on the others
   * @param work that its gradients stand for
   * @param repetition what its worker has sent before
   */
  record Step(
      long step,
      int rank,
      long catalogIndex,
      @Nullable Consumer<Frame<PushPullHeader>> updated,
      List<HyperGroup> hyper,
      @Nullable StepWaits waits,
      StepProgress.@Nullable Attempt attempt,
      boolean skips,
      Work work,
      Repetition repetition) {
    static final Step NONE = new Step(0, 0, null);

    /** A step that no worker makes. */
    Step(long step, int rank, @Nullable Consumer<Frame<PushPullHeader>> updated) {
      this(step, rank, 0, updated, List.of(), null, null, false, Work.NOT_SAID, Repetition.NONE);
    }

    /** The lowest step that its worker still takes part in; 0: not known. */
    long open() {
      return attempt == null ? 0 : attempt.lowest();
    }
  }

  /**
   * An attempt at a step that its worker has sent before, or has passed.
   *
   * @param attempt differs from that of all earlier ones; 0: the step is new
   * @param behind whether a later step was sent. A shard that has that one answers STEP_CLOSED,
   *     also if it has made this one, and other shards may have neither
   * @param replaces whether the worker waits for no earlier attempt at the step
   */
  record Repetition(long attempt, boolean behind, boolean replaces) {
    static final Repetition NONE = new Repetition(0, false, false);
  }

  /** Steps and samples of a worker, from which a QUORUM model makes a weight; 0: the default. */
  record Work(long steps, long samples) {
    static final Work NOT_SAID = new Work(0, 0);
  }

  final ModelHandle model;
  final int shard;
  final Step step;
  final List<MemorySegment> payload;

  /** Bytes of the payload. */
  final long bytes;

  /** The memory that the payload lies in. */
  final CallerMemory memory;

  /**
   * Whether later pushes to the shard must not overtake it: not so a step whose acknowledgement
   * waits for other ranks.
   */
  final boolean ordered;

  /** Ends with the shard's acknowledgement, or why there is none. */
  final CompletableFuture<PushResponse> acknowledged = new CompletableFuture<>();

  /** Why its sender does not want it any more; null: it does. */
  volatile @Nullable Throwable givenUp;

  /** See {@link Overflows#before}; set before it is submitted. */
  long overflown;

  private int position;
  private int part;
  private int parts;
  private long seq;
  private long deadline;

  /** Null if the model is not CHECKPOINTED. */
  private @Nullable OverlayTerms terms;

  private long expectedTerm;

  /** The lowest step of its worker that the latest frame named. */
  private volatile long sentOpen;

  private volatile boolean sent;

  PushMessage(
      ModelHandle model, int shard, Step step, List<MemorySegment> payload, CallerMemory memory) {
    this.model = model;
    this.shard = shard;
    this.step = step;
    this.payload = payload;
    this.bytes = payload.stream().mapToLong(MemorySegment::byteSize).sum();
    this.memory = memory;
    this.ordered = step.equals(Step.NONE) || !model.synchronous();
  }

  /** Numbers the messages that each shard gets of a push: they are the parts of one step there. */
  static void numberParts(List<? extends PushMessage> messages, int shards) {
    int[] count = new int[shards];
    int position = 0;
    for (PushMessage message : messages) {
      message.position = position;
      position += message.contents();
      message.part = count[message.shard]++;
    }
    for (PushMessage message : messages) {
      message.parts = count[message.shard];
    }
  }

  /** Whether its answer may wait for ranks that wait for later messages of its step. */
  final boolean mayWaitForLater() {
    return step.attempt != null || step.skips || (!ordered && model.hasRounds());
  }

  /**
   * Whether its shard has applied it, or may have. A BSP message that is given up for another's
   * failure was still waiting, and is taken not to count.
   */
  boolean mayBeApplied() {
    return switch (acknowledged.state()) {
      case SUCCESS -> !acknowledged.resultNow().hasSums();
      case RUNNING, CANCELLED -> sent;
      case FAILED ->
          sent
              && switch (TensorholdException.of(acknowledged.exceptionNow()).reason()) {
                case "DEADLINE_EXCEEDED" -> true;
                case "CANCELLED" -> givenUp == null || step.attempt == null;
                case "OPTIMIZER_INVALID" -> false;
                default -> givenUp != null && step.attempt == null;
              };
    };
  }

  /** Whether its shard has answered with sums, and keeps it until any rank brings the factors. */
  final boolean isMeasured() {
    return acknowledged.state() == Future.State.SUCCESS && acknowledged.resultNow().hasSums();
  }

  /** Its number among the messages that its shard gets of a push. */
  final int part() {
    return part;
  }

  /** How many blocks and pieces of tables its step has in messages before it. */
  final int position() {
    return position;
  }

  /** How many it has itself. */
  abstract int contents();

  /** A hash of which blocks or pieces of a table it has, whatever their values. */
  abstract long names();

  /** The method that carries it. */
  abstract MethodDescriptor<?, ?> method();

  /** Makes what all sendings share of the header, with checksums of the payload. */
  abstract void describe(long session, int part, int parts);

  /** The header of one sending; {@code room} holds the payload if it is not null. */
  abstract Message header(long seq, long ackedBelow, long expectedTerm, @Nullable Room room);

  /**
   * Completes the header.
   *
   * @param overlays the terms that pushes of the session rely on
   * @return false if the caller has taken its memory back
   */
  final boolean describe(long session, OverlayTerms overlays) {
    if (!memory.begin()) {
      return false;
    }
    try {
      describe(session, part, parts);
    } finally {
      memory.end();
    }
    if (model.checkpointed()) {
      terms = overlays;
      expectedTerm = overlays.of(model.id(), shard);
    }
    return true;
  }

  final void number(long number, long until) {
    seq = number;
    deadline = until;
  }

  /**
   * The message as it is sent now; the caller has begun a use of {@link #memory}, which ends with
   * the frame.
   *
   * @param slot takes the payload; null: the frame carries it
   */
  final Frame<Message> frame(long ackedBelow, SharedSlots.@Nullable Slot slot) {
    sent = true;
    sentOpen = step.open(); // before the header is made, which may name a later one
    // A retry may know the term of a leader that was not known when the push was made.
    long term = expectedTerm != 0 || terms == null ? expectedTerm : terms.of(model.id(), shard);
    if (slot == null) {
      payload.forEach(PushMessage::requireReadable);
      return Frame.of(header(seq, ackedBelow, term, null), payload, memory::end);
    }
    Frame.copy(payload, slot.memory());
    return Frame.of(header(seq, ackedBelow, term, slot.name()), List.of(), memory::end);
  }

  /** The transport reads a payload on any thread, and could not report why it can't. */
  private static void requireReadable(MemorySegment piece) {
    if (!piece.scope().isAlive() || !piece.isAccessibleBy(Thread.currentThread())) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "memory of a push was freed before the push had ended, or is of a confined arena: it must"
              + " be readable by all threads until then");
    }
  }

  /**
   * Ends the message as the shard has answered it.
   *
   * @param refusal null if it was applied
   * @param values of a PushPull, which are handed on before
   */
  final void end(
      PushResponse answer,
      @Nullable TensorholdException refusal,
      @Nullable Frame<PushPullHeader> values) {
    if (step.waits != null) {
      step.waits.progressed(shard);
    }
    if (refusal != null) {
      acknowledged.completeExceptionally(refusal);
      return;
    }
    try {
      if (values != null && step.updated != null && memory.begin()) {
        try {
          step.updated.accept(values);
        } finally {
          memory.end();
        }
      }
      acknowledged.complete(answer);
    } catch (RuntimeException | Error e) {
      acknowledged.completeExceptionally(e);
    }
  }

  /** Whether it has told a server that its worker takes part in a step before this one. */
  final boolean namesStepBefore(long lowest) {
    return sentOpen != 0 && givenUp == null && sentOpen < lowest;
  }

  /** Whether a server may have it. */
  final boolean wasSent() {
    return sent;
  }

  /** Its number in the session. */
  final long seq() {
    return seq;
  }

  /** Whether it fails now, by the clock of {@link System#nanoTime}, unless it is acknowledged. */
  final boolean expired(long now) {
    if (step.waits != null) {
      step.waits.notice(step.step, deadline - now);
    }
    return deadline - now < 0 && (step.waits == null || !step.waits.more(shard));
  }

  /**
   * The same push with the factors of its step, under a number of its own.
   *
   * @param factors null: there are none yet
   * @param withPayload false if the shard has the payload from the push before
   */
  abstract PushMessage with(@Nullable StepFactors factors, boolean withPayload);

  /** The blocks that its sums are of, in their order; none if it has rows. */
  List<BlockPart> blocks() {
    return List.of();
  }

  /** Bytes that the payload's elements take as f32. */
  long f32Bytes() {
    return bytes;
  }
}
