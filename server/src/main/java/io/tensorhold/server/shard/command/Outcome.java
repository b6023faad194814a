package io.tensorhold.server.shard.command;

/**
 * Outcome of a command of the log. The state machine reports ids to its own leader only; they are
 * not stored.
 */
public enum Outcome {
  /** The command was applied. */
  APPLIED(0),
  /** A retry of a command that was applied before. */
  DUPLICATE(1),
  /** The session has expired. */
  EXPIRED(2),
  /** The session has too many pushes above its low-water mark. */
  WINDOW_FULL(3),
  /** It does not fit the state of the shard, such as a push to a dropped parameter. */
  INVALID(4),
  /** A newer session holds the rank. */
  FENCED(5),
  /** The step was completed without it, or is long past. */
  CLOSED(6),
  /** The session has pushed that part of the step with other bytes. */
  CONFLICT(7),
  /** An earlier step of the rank is incomplete, or the step has another number of parts. */
  UNFINISHED(8),
  /** A block or row that it updates was lost; the others were updated. */
  DAMAGED(9),
  /** The session has declared the push acknowledged or abandoned. */
  PASSED(10);

  private static final Outcome[] ALL = values();

  public final byte id;

  Outcome(int id) {
    this.id = (byte) id;
  }

  /** The outcome with an id that {@code ShardState.apply} returned. */
  public static Outcome of(byte id) {
    return ALL[id];
  }
}
