package io.tensorhold.server.shard.command;

import io.tensorhold.server.shard.command.StepPart.Message;
import java.util.List;

/** Parts of steps as tests need them. */
public final class StepParts {
  private StepParts() {}

  /** One message of one rank, known by its number alone. */
  public static StepPart numbered(
      long model, long step, int part, int parts, boolean together, int rank, int crc) {
    return of(model, step, part, parts, together, rank, crc, true);
  }

  /** One message of one rank, known by its content. */
  public static StepPart alone(long model, long step, int part, int parts, int rank, int crc) {
    return of(model, step, part, parts, false, rank, crc, false);
  }

  /** The only message of a rank in a step that ranks make together. */
  public static StepPart together(long model, long step, int rank) {
    return of(model, step, 0, 1, true, rank, 0, false);
  }

  private static StepPart of(
      long model,
      long step,
      int part,
      int parts,
      boolean together,
      int rank,
      int crc,
      boolean numbered) {
    List<Message> messages = List.of(new Message(rank, part, parts, crc));
    return new StepPart(
        model, step, together, List.of(), messages, List.of(), null, null, numbered);
  }
}
