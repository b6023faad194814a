package io.tensorhold.server.shard.command;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Optimizer;
import io.tensorhold.numerics.kernel.TopK;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RoundLayout;
import io.tensorhold.wire.WireLimits;
import java.lang.foreign.MemorySegment;
import java.util.function.LongFunction;
import org.jspecify.annotations.Nullable;

/**
 * Validation of pushes to blocks.
 *
 * <p>The leader validates a push before it writes it to the log, so that bad input is rejected
 * without effect. Applying an entry validates it again, because the log is not trusted.
 */
public final class BlockPushValidator {
  private BlockPushValidator() {}

  /** Whether every part of a push fits its parameter, and the payload all parts. */
  public static boolean isValid(
      BlockPush push, LongFunction<@Nullable ParameterRecord> parameters) {
    long offset = 0;
    for (int i = 0; i < push.parts().size(); i++) {
      Part part = push.parts().get(i);
      ParameterRecord parameter = parameters.apply(part.parameter());
      if (parameter == null || !fitsRounds(push, parameter, part)) {
        return false;
      }
      try {
        String name = "parameter " + part.parameter();
        if (part.absent() && ofRounds(push)) {
          checkBlock(name, parameter, Operation.GRADIENT, part);
          continue;
        }
        check(name, parameter, push.operation(), part);
        checkFactors(name, parameter, push.operation(), push.factors(), i);
        if (part.payloadBytes() > push.payload().byteSize() - offset) {
          return false;
        }
        MemorySegment payload = push.payload().asSlice(offset, part.payloadBytes());
        checkPayload(name, parameter, part, payload);
      } catch (Refusal e) {
        return false;
      }
      offset += part.payloadBytes();
    }
    return offset == push.payload().byteSize();
  }

  private static boolean ofRounds(BlockPush push) {
    return push.contribution() != null || push.operation() == Operation.CLOSE_ROUND;
  }

  /** Whether gradients go to rounds if, and only if, their parameter has rounds. */
  private static boolean fitsRounds(BlockPush push, ParameterRecord parameter, Part part) {
    BlockPush.Contribution contribution = push.contribution();
    if (parameter.rounds() == null) {
      return !ofRounds(push);
    }
    return switch (push.operation()) {
      case GRADIENT ->
          contribution != null
              && Integer.compareUnsigned(contribution.rank(), RoundLayout.RANKS) < 0
              && contribution.weight() > 0
              && Double.isFinite(contribution.weight());
      case CLOSE_ROUND -> contribution == null && part.absent();
      default -> contribution == null;
    };
  }

  /**
   * Validates a part.
   *
   * @throws Refusal naming what is wrong, the value and the allowed values
   */
  public static void check(String name, ParameterRecord parameter, Operation op, Part part) {
    checkBlock(name, parameter, op, part);
    int elements = parameter.elementsIn(part.block());
    checkRuns(name, parameter, part, elements);
    if (op == Operation.GRADIENT && part.runs().length > 0) {
      if (parameter.rounds() != null) {
        throw new Refusal(
                Reason.REQUEST_INVALID,
                "the rounds of %s merge whole blocks: send block %d whole, zeros where nothing changed"
                    .formatted(name, part.block()))
            .with("parameter", name);
      }
      checkWhole(name, parameter.rule().optimizer(), part, elements);
    }
    if (op == Operation.RESTORE) {
      checkStoredLength(name, parameter, part);
      return;
    }
    long count = part.elements(elements);
    if (!part.codec().fits(parameter.dtype(), count, part.payloadBytes())) {
      long expected = part.codec().bytes(parameter.dtype(), count);
      throw new Refusal(
              Reason.PAYLOAD_LENGTH,
              "block %d of %s takes %s%d bytes of %s: value=%d"
                  .formatted(
                      part.block(),
                      name,
                      part.codec().fixedSize() ? "" : "4, 8, 12, … up to ",
                      expected,
                      part.codec().label(),
                      part.payloadBytes()))
          .with("parameter", name)
          .with("value", part.payloadBytes())
          .with("expected", expected);
    }
  }

  /**
   * Validates which block a part updates, and how: all that an absent gradient says.
   *
   * @throws Refusal naming what is wrong, the value and the allowed values
   */
  public static void checkBlock(String name, ParameterRecord parameter, Operation op, Part part) {
    int blocks = parameter.blocks();
    if (part.block() < 0 || part.block() >= blocks) {
      throw new Refusal(
              Reason.BLOCK_OUT_OF_RANGE,
              "%s has %d blocks: block=%d"
                  .formatted(name, blocks, Integer.toUnsignedLong(part.block())))
          .with("parameter", name)
          .with("value", part.block())
          .with("limit", blocks);
    }
    checkCodec(name, parameter, op, part);
  }

  private static void checkStoredLength(String name, ParameterRecord parameter, Part part) {
    long expected = parameter.blockBytes(part.block());
    if (part.payloadBytes() != expected
        && !parameter.restoresSlots(part.block(), part.payloadBytes())) {
      throw new Refusal(
              Reason.PAYLOAD_LENGTH,
              "block %d of %s takes %d bytes as it is stored, with its optimizer state: value=%d"
                  .formatted(part.block(), name, expected, part.payloadBytes()))
          .with("parameter", name)
          .with("value", part.payloadBytes())
          .with("expected", expected);
    }
  }

  /**
   * Validates the payload of a RESTORE.
   *
   * @param stored bytes of the block, of the expected length
   * @throws Refusal CHECKSUM if it is damaged, REQUEST_INVALID if it has another shape or codec
   */
  public static void checkStored(
      String name, ParameterRecord parameter, Part part, MemorySegment stored) {
    String fault = BlockLayout.fault(stored);
    if (fault != null) {
      throw new Refusal(Reason.CHECKSUM, "block %d of %s: %s".formatted(part.block(), name, fault))
          .with("parameter", name);
    }
    boolean slotsAlone = parameter.restoresSlots(part.block(), part.payloadBytes());
    if (BlockLayout.codec(stored) != parameter.codec().id()
        || BlockLayout.elements(stored) != parameter.elementsIn(part.block())
        || BlockLayout.weightBytes(stored)
            != (slotsAlone ? 0 : parameter.weightBytes(part.block()))) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "block %d of %s has %d elements of %s: value=%d of the codec %d"
                  .formatted(
                      part.block(),
                      name,
                      parameter.elementsIn(part.block()),
                      parameter.codec().label(),
                      BlockLayout.elements(stored),
                      BlockLayout.codec(stored)))
          .with("parameter", name);
    }
  }

  /**
   * Validates the content of a payload, under a codec whose size does not follow from the number of
   * elements.
   *
   * @param payload of the part alone
   * @throws Refusal REQUEST_INVALID with the value and the allowed values
   */
  public static void checkPayload(
      String name, ParameterRecord parameter, Part part, MemorySegment payload) {
    if (part.codec().fixedSize()) {
      return;
    }
    String fault = TopK.fault(payload, parameter.elementsIn(part.block()));
    if (fault != null) {
      throw new Refusal(
              Reason.REQUEST_INVALID, "block %d of %s: %s".formatted(part.block(), name, fault))
          .with("parameter", name);
    }
  }

  private static void checkCodec(String name, ParameterRecord parameter, Operation op, Part part) {
    if (part.codec().computable() != parameter.codec().computable()) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "%s is stored as %s and takes no %s payload"
                  .formatted(name, parameter.codec().label(), part.codec().label()))
          .with("parameter", name)
          .with("value", part.codec().label());
    }
    if (op == Operation.RESTORE) {
      if (part.codec() != parameter.codec() || part.runs().length > 0) {
        throw new Refusal(
                Reason.CODEC_INVALID,
                "RESTORE takes whole blocks of %s as they are stored: value=%s, %d runs; expected=%s"
                    .formatted(
                        name,
                        part.codec().label(),
                        part.runs().length / 2,
                        parameter.codec().label()))
            .with("parameter", name)
            .with("value", part.codec().label())
            .with("expected", parameter.codec().label());
      }
      return;
    }
    if (op == Operation.EVICT) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "EVICT is for rows of tables: %s is a tensor, use ASSIGN".formatted(name))
          .with("parameter", name);
    }
    if (part.codec() == Codec.RAW && op != Operation.ASSIGN) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "%s holds %s, which is stored but not computed with: create it as F32, F16 or BF16, or use ASSIGN instead of %s"
                  .formatted(name, parameter.dtype(), op))
          .with("parameter", name)
          .with("value", op);
    }
    if (op == Operation.GRADIENT && !parameter.trained()) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "%s has no optimizer: create its model with one, or use ADD".formatted(name))
          .with("parameter", name);
    }
  }

  private static void checkRuns(String name, ParameterRecord parameter, Part part, int elements) {
    int[] runs = part.runs();
    if (runs.length == 0) {
      return;
    }
    if (part.codec().group() > 1) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "a part of block %d of %s can't be sent as %s: send f32, f16 or bf16"
                  .formatted(part.block(), name, part.codec().label()))
          .with("parameter", name)
          .with("value", part.codec().label());
    }
    if (!part.codec().sliceable(parameter.dtype())) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "elements of %s have %d bits: send whole blocks"
                  .formatted(name, parameter.dtype().bits()))
          .with("parameter", name);
    }
    if (runs.length % 2 != 0 || runs.length > 2 * WireLimits.PUSH_RUNS) {
      throw new Refusal(
              Reason.LIMIT,
              "runs of block %d of %s come as pairs of gap and length: value=%d limit=%d"
                  .formatted(part.block(), name, runs.length, 2 * WireLimits.PUSH_RUNS))
          .with("parameter", name)
          .with("value", runs.length)
          .with("limit", 2 * WireLimits.PUSH_RUNS);
    }
    long end = 0;
    for (int i = 0; i < runs.length; i += 2) {
      long gap = Integer.toUnsignedLong(runs[i]);
      long length = Integer.toUnsignedLong(runs[i + 1]);
      end += gap + length;
      if (length == 0 || end > elements) {
        throw new Refusal(
                Reason.BLOCK_OUT_OF_RANGE,
                "run %d of block %d of %s ends at element %d, has length %d; the block has %d elements"
                    .formatted(i / 2, part.block(), name, end, length, elements))
            .with("parameter", name)
            .with("value", end)
            .with("limit", elements);
      }
    }
  }

  /** Some optimizers need more than one element: a row, or the whole parameter. */
  private static void checkWhole(String name, Optimizer optimizer, Part part, int elements) {
    if (optimizer.needsTrust()) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "%s of %s takes the norm of whole blocks: send block %d whole, zeros where nothing changed"
                  .formatted(optimizer.kind(), name, part.block()))
          .with("parameter", name);
    }
    int row = optimizer.row();
    int at = 0;
    for (int i = 0; i < part.runs().length; i += 2) {
      int first = at + part.runs()[i];
      at = first + part.runs()[i + 1];
      if (first % row != 0 || (at % row != 0 && at != elements)) {
        throw new Refusal(
                Reason.OPTIMIZER_INVALID,
                "%s of %s takes whole rows of %d elements: run %d of block %d is %d to %d"
                    .formatted(optimizer.kind(), name, row, i / 2, part.block(), first, at))
            .with("parameter", name)
            .with("value", first)
            .with("expected", row);
      }
    }
  }

  /**
   * Validates the scale factors of a push, and that it has those that it needs.
   *
   * @throws Refusal OPTIMIZER_INVALID naming what is missing
   */
  public static void checkFactors(
      String name,
      ParameterRecord parameter,
      Operation operation,
      BlockPush.@Nullable Factors factors,
      int part) {
    if (operation != Operation.GRADIENT) {
      return;
    }
    if (factors == null) {
      double clipNorm = parameter.rule().clipNorm();
      if (clipNorm > 0) {
        throw missing(name, "clip_norm=" + clipNorm, "the scale that clips the gradient's norm");
      }
      if (parameter.rule().optimizer().needsTrust()) {
        throw missing(name, parameter.rule().optimizer().kind(), "the parameter's trust ratio");
      }
      return;
    }
    float scale = factors.gradientScale();
    float trust = factors.trust()[part];
    if (!(scale > 0 && scale <= 1) || !(trust >= 0 && trust < Float.POSITIVE_INFINITY)) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "factors for %s: gradient scale value=%s allowed=above 0, to 1; trust ratio value=%s allowed=finite, not negative"
                  .formatted(name, scale, trust))
          .with("parameter", name);
    }
  }

  private static Refusal missing(String name, String why, String what) {
    return new Refusal(
            Reason.OPTIMIZER_INVALID,
            "%s of %s needs a sum over all blocks of the step: the push carries no factors; measure the step, then send it with %s"
                .formatted(why, name, what))
        .with("parameter", name)
        .with("expected", what);
  }
}
