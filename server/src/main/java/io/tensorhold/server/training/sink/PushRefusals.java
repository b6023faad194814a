package io.tensorhold.server.training.sink;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Outcome;
import java.util.concurrent.CompletionException;

/** Errors of pushes: the reason, and what the client can do about it. */
public final class PushRefusals {
  private PushRefusals() {}

  public static Refusal ended(long session) {
    return new Refusal(
            Reason.SESSION_EXPIRED,
            "session %s has ended: its lease was over, it left, its rank was taken over, or the model was deleted; join the model again"
                .formatted(Long.toUnsignedString(session)))
        .with("value", Long.toUnsignedString(session));
  }

  public static Refusal fenced() {
    return new Refusal(
        Reason.SESSION_EXPIRED,
        "a newer session holds this rank: the worker was started again, or two have the same rank");
  }

  public static Refusal conflict() {
    return new Refusal(
        Reason.STEP_CONFLICT,
        "this session has pushed other gradients of the step and waits for their answer, or the shard"
            + " has made the step without some of these tensors: the first gradients count; pull, and"
            + " go on with the next step");
  }

  public static Refusal unknownStep() {
    return new Refusal(
        Reason.STEP_UNKNOWN,
        "the shard's leader has no such push of this rank and step: it is a new one, or the push"
            + " was replaced; send it again whole, with the factors");
  }

  /** Whether a failure concerns only one rank of a step, so that the others can be retried. */
  public static boolean ofOneRank(Throwable failure) {
    Throwable cause = failure instanceof CompletionException ? failure.getCause() : failure;
    return cause instanceof Refusal refusal
        && switch (refusal.reason()) {
          case SESSION_EXPIRED, STEP_CLOSED, STEP_CONFLICT, REQUEST_INVALID -> true;
          default -> false;
        };
  }

  /** The refusal of a push that was not applied. */
  public static Refusal of(Outcome outcome) {
    return switch (outcome) {
      case APPLIED, DUPLICATE -> throw new IllegalArgumentException(outcome + " is no refusal");
      case EXPIRED ->
          new Refusal(
                  Reason.SESSION_EXPIRED,
                  "the shard has forgotten this session: it was ended, or its client has most of the %d that are remembered, and others pushed since; open a new one"
                      .formatted(Limits.SESSIONS))
              .with("limit-name", "sessions")
              .with("limit", Limits.SESSIONS);
      case PASSED ->
          new Refusal(
              Reason.SESSION_EXPIRED,
              "the session has said by acked_below that this push was acknowledged or given up, so"
                  + " it can't be applied; if it was not, two programs push under one session's"
                  + " number: open one for each");
      case WINDOW_FULL ->
          new Refusal(
                  Reason.LIMIT,
                  "the session has %d pushes above acked_below: acknowledge them by raising it"
                      .formatted(Limits.SESSION_WINDOW))
              .with("limit-name", "session-window")
              .with("limit", Limits.SESSION_WINDOW);
      case INVALID ->
          new Refusal(Reason.MODEL_UNKNOWN, "the model was deleted while the push was under way");
      case FENCED -> fenced();
      case CLOSED ->
          new Refusal(
              Reason.STEP_CLOSED,
              "the step was made without this push, or is long past: pull, and go on with the"
                  + " next");
      case CONFLICT -> conflict();
      case UNFINISHED ->
          new Refusal(
              Reason.REQUEST_INVALID,
              "an earlier step of this rank lacks parts on this shard, or the step has another"
                  + " number of parts than before: finish it first");
      case DAMAGED ->
          new Refusal(
              Reason.CHECKSUM,
              "a block that the push changes is damaged on disk, and no other server has a copy:"
                  + " its other blocks are updated; write the damaged one whole again");
    };
  }

  /** Asks for a single push again, on the same call; one that was given up does not come back. */
  public static Refusal sendAgain(String why) {
    return new Refusal(
            Reason.UNAVAILABLE, why + ": send this gradient again, unless it was given up")
        .with(ClientPush.SEND_AGAIN, true);
  }
}
