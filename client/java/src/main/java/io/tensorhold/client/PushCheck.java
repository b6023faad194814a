package io.tensorhold.client;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * Checks of a push that goes to several shards. Each shard checks and applies its part by itself,
 * so one could refuse what another has applied; this finds refusals before anything is sent.
 */
final class PushCheck {
  private PushCheck() {}

  /** The first error of a push; null if the client can see none. */
  static @Nullable TensorholdException wrong(
      ModelHandle model, Operation operation, List<BlockPart> parts) {
    for (BlockPart part : parts) {
      ModelHandle owner = part.parameter().model();
      if (owner.id() != model.id()) {
        return new TensorholdException(
            "PARAMETER_UNKNOWN",
            "%s is of model \"%s\" (id %d), the push of \"%s\" (id %d)"
                .formatted(
                    part.parameter().name(), owner.name(), owner.id(), model.name(), model.id()));
      }
    }
    if (operation == Operation.RESTORE) {
      return null; // whatever was stored can be stored again
    }
    boolean finite = !model.model().getSpec().getAllowNonfinite();
    for (BlockPart part : parts) {
      TensorholdException wrong = wrong(operation, part);
      if (wrong == null
          && part.absentBytes() == 0
          && finite
          && part.codec().computable()
          && part.codec().fixedSize()) {
        wrong = nonFinite(part);
      }
      if (wrong != null) {
        return wrong;
      }
    }
    return null;
  }

  /** The same for gradients of rows, but for their values: see {@link #nonFinite(List)}. */
  static @Nullable TensorholdException wrong(ModelHandle model, List<RowGradients> rows) {
    Set<Long> tables = new HashSet<>();
    for (RowGradients gradients : rows) {
      Table table = gradients.table();
      if (!tables.add(table.id()) && model.model().getSpec().getConsistency() == Consistency.BSP) {
        return new TensorholdException(
            "REQUEST_INVALID",
            "%s comes twice in a step, and each of its rows makes one step: put them together"
                .formatted(table.name()));
      }
      if (table.model().id() != model.id()) {
        return new TensorholdException(
            "REQUEST_INVALID",
            "%s is a table of model \"%s\", the step is of \"%s\""
                .formatted(table.name(), table.model().name(), model.name()));
      }
      if (!model.parameter(table.name()).trained()) {
        return new TensorholdException(
            "OPTIMIZER_INVALID",
            "%s has no optimizer: create it with one, or use ADD".formatted(table.name()));
      }
      RowBatch.requireValues(table, gradients.keys(), gradients.values());
    }
    return null;
  }

  /** The refusal of gradients that are no worker's step, if a parameter needs that number. */
  static @Nullable TensorholdException withoutStep(List<BlockPart> parts) {
    for (BlockPart part : parts) {
      if (part.parameter().countsModelSteps()) {
        return new TensorholdException(
            "OPTIMIZER_INVALID",
            "the optimizer or schedule of %s counts the steps of workers: join the model, and send its gradients with a step"
                .formatted(part.parameter().name()));
      }
    }
    return null;
  }

  /**
   * The refusal of f32 rows with a NaN or an infinity; null if they have none, or may. It takes the
   * messages, since the sum of a repeated key's values may overflow.
   */
  static @Nullable TensorholdException nonFinite(List<RowMessage> rows) {
    for (RowMessage message : rows) {
      String value =
          message.model.model().getSpec().getAllowNonfinite() ? null : message.firstNonFinite();
      if (value != null) {
        return new TensorholdException(
            "NONFINITE",
            value + " is NaN or infinite; a model created with allow_nonfinite takes it");
      }
    }
    return null;
  }

  private static @Nullable TensorholdException wrong(Operation operation, BlockPart part) {
    Parameter parameter = part.parameter();
    if (part.codec().computable() != parameter.codec().computable()) {
      return new TensorholdException(
          "CODEC_INVALID",
          "%s is stored as %s and takes no %s payload"
              .formatted(parameter.name(), parameter.codec().label(), part.codec().label()));
    }
    if (part.codec() == Codec.RAW && operation != Operation.ASSIGN) {
      return new TensorholdException(
          "CODEC_INVALID",
          "%s holds %s, which is stored but not computed with: create it as F32, F16 or BF16, or use ASSIGN instead of %s"
              .formatted(parameter.name(), parameter.dtype(), operation));
    }
    if (operation == Operation.GRADIENT && !parameter.trained()) {
      return new TensorholdException(
          "OPTIMIZER_INVALID",
          "%s has no optimizer: create its model with one, or use ADD".formatted(parameter.name()));
    }
    return null;
  }

  private static @Nullable TensorholdException nonFinite(BlockPart part) {
    int before = 0;
    int left = part.elements();
    for (MemorySegment piece : part.pieces()) {
      int count = left;
      if (part.pieces().size() > 1) { // of a codec without groups: each element has its bytes
        long width = part.codec().bytes(part.parameter().dtype(), 1);
        count = Math.toIntExact(piece.byteSize() / width);
      }
      int at = part.codec().firstNonFinite(Kernels.best(), piece, 0, count);
      if (at >= 0) {
        return new TensorholdException(
            "NONFINITE",
            "value %d of the payload for block %d of %s is NaN or infinite; a model created with allow_nonfinite takes it"
                .formatted(before + at, part.block(), part.parameter().name()));
      }
      before += count;
      left -= count;
    }
    return null;
  }
}
