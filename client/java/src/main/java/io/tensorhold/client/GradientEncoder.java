package io.tensorhold.client;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.kernel.TopK;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/** The encoder of a session's gradients, with the residuals of error feedback. Thread-safe. */
final class GradientEncoder {
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  private final Kernels kernels = Kernels.best();
  private final Map<Long, MemorySegment> residuals = new TreeMap<>();
  private GradientCodec form = GradientCodec.F32;

  /** Sets the codec of later steps; the residuals are dropped if it has no error feedback. */
  synchronized void use(GradientCodec other) {
    form = other;
    if (!form.errorFeedback()) {
      residuals.clear();
    }
  }

  /** The residual of a parameter, as f32: zeros at first. */
  synchronized MemorySegment residual(Parameter parameter) {
    return residuals.computeIfAbsent(
        parameter.id(), id -> floats(Math.toIntExact(parameter.elements())));
  }

  /** A copy of a parameter's residual. */
  synchronized MemorySegment copyOfResidual(Parameter parameter) {
    MemorySegment residual = residual(parameter);
    return floats(Math.toIntExact(parameter.elements())).copyFrom(residual);
  }

  /**
   * The encoded blocks of a step, in the order of parameter ids. A gradient that is null takes no
   * part in error feedback. If the step is not made, the residuals are as if it had never been
   * encoded: its gradients may be sent again.
   *
   * @param memory of the gradients
   * @throws TensorholdException NONFINITE if a NaN would get into a residual; nothing is changed
   */
  synchronized List<BlockPart> encode(
      Map<Parameter, @Nullable MemorySegment> gradients, CallerMemory memory) {
    Map<Long, Map.Entry<Parameter, MemorySegment>> byId = new TreeMap<>(Long::compareUnsigned);
    for (Map.Entry<Parameter, MemorySegment> entry : gradients.entrySet()) {
      check(entry.getKey(), entry.getValue());
      byId.merge(entry.getKey().id(), entry, GradientEncoder::single);
    }
    List<BlockPart> parts = new ArrayList<>();
    for (Map.Entry<Parameter, MemorySegment> entry : byId.values()) {
      Parameter parameter = entry.getKey();
      if (entry.getValue() == null) {
        for (int block = 0; block < parameter.blocks(); block++) {
          long bytes = encodedBytes(parameter.elementsIn(block));
          parts.add(BlockPart.absent(parameter, block, form.codec(), bytes));
        }
        continue;
      }
      if (form.codec() == Codec.F32) {
        parts.addAll(BlockPart.ofTensor(parameter, Codec.F32, entry.getValue()));
        continue;
      }
      for (int block = 0; block < parameter.blocks(); block++) {
        parts.add(encode(parameter, block, entry.getValue()));
      }
    }
    if (form.errorFeedback() && form.codec() != Codec.F32) {
      Map<Parameter, @Nullable MemorySegment> own = new HashMap<>(gradients);
      memory.beforeClose(() -> undo(own, parts));
    }
    return parts;
  }

  /** The one gradient of a tensor that is named by two handles of its model. */
  private static Map.Entry<Parameter, MemorySegment> single(
      Map.Entry<Parameter, MemorySegment> one, Map.Entry<Parameter, MemorySegment> other) {
    if (one.getValue() == null) {
      return other;
    }
    if (other.getValue() == null || other.getValue().equals(one.getValue())) {
      return one;
    }
    throw new TensorholdException(
        "REQUEST_INVALID",
        "%s has two gradients in the step, under two handles of its model: give one; after joining again, clear the map before adding the new worker's parameters"
            .formatted(one.getKey().name()));
  }

  /** Takes out of the residuals what a step has left there, whatever was encoded since. */
  private synchronized void undo(
      Map<Parameter, @Nullable MemorySegment> gradients, List<BlockPart> parts) {
    for (BlockPart part : parts) {
      MemorySegment gradient = gradients.get(part.parameter());
      MemorySegment residual = residuals.get(part.parameter().id());
      if (gradient != null && residual != null) {
        int n = part.elements();
        long at = part.parameter().offset(part.block(), Codec.F32);
        MemorySegment left = floats(n).copyFrom(gradient.asSlice(at, 4L * n));
        kernels.scale(left, 0, -1, n);
        MemorySegment sent = floats(n);
        part.codec().decode(kernels, part.pieces().getFirst(), 0, sent, 0, n);
        kernels.add(left, 0, sent, 0, n);
        kernels.add(residual, at, left, 0, n);
        dropNonFinite(residual, at, n);
      }
    }
  }

  /** The most bytes that a gradient of so many elements takes. */
  private long encodedBytes(int elements) {
    return form.codec() == Codec.TOPK
        ? TopK.mostBytes(elements, TopK.count(elements, form.fraction()))
        : form.codec().bytes(DType.F32, elements);
  }

  private void check(Parameter parameter, @Nullable MemorySegment gradient) {
    requireTensor(parameter);
    if (gradient == null) {
      return;
    }
    Parameter.requireBytes(parameter.name(), 4 * parameter.elements(), gradient);
    if (form.errorFeedback()) {
      int bad = Codec.F32.firstNonFinite(kernels, gradient, 0, (int) (gradient.byteSize() / 4));
      if (bad >= 0) {
        throw new TensorholdException(
            "NONFINITE",
            "value %d of the gradient of %s is NaN or infinite, which error feedback would keep for ever"
                .formatted(bad, parameter.name()));
      }
    }
  }

  /** Refuses a view: gradients belong to the tensor behind it. */
  static void requireTensor(Parameter parameter) {
    if (parameter.isView()) {
      throw new TensorholdException(
          "ALIAS_INVALID",
          "%s is a part of %s, or all of it under another shape: a step takes the gradient of %s"
              .formatted(parameter.name(), parameter.tensor().name(), parameter.tensor().name()));
    }
  }

  private BlockPart encode(Parameter parameter, int block, MemorySegment gradient) {
    int n = parameter.elementsIn(block);
    long at = parameter.offset(block, Codec.F32);
    MemorySegment values = gradient;
    if (form.errorFeedback()) {
      values = residual(parameter);
      kernels.add(values, at, gradient, at, n);
    }
    MemorySegment sent = encode(values, at, n);
    if (form.errorFeedback()) {
      MemorySegment decoded = floats(n);
      form.codec().decode(kernels, sent, 0, decoded, 0, n);
      kernels.scale(decoded, 0, -1, n);
      kernels.add(values, at, decoded, 0, n);
      dropNonFinite(values, at, n);
    }
    return new BlockPart(parameter, block, form.codec(), sent);
  }

  /**
   * Zeroes residuals that are not finite: values beyond the codec's range cause them, and they
   * would stay in every later gradient.
   */
  private void dropNonFinite(MemorySegment residual, long at, int n) {
    int bad = Codec.F32.firstNonFinite(kernels, residual, at, n);
    for (int i = bad; i >= 0 && i < n; i++) {
      if (!Float.isFinite(residual.get(F32, at + 4L * i))) {
        residual.set(F32, at + 4L * i, 0);
      }
    }
  }

  private MemorySegment encode(MemorySegment values, long at, int n) {
    MemorySegment sent = MemorySegment.ofArray(new byte[Math.toIntExact(encodedBytes(n))]);
    if (form.codec() == Codec.TOPK) {
      int k = TopK.count(n, form.fraction());
      return sent.asSlice(0, TopK.encode(values, at, n, k, sent, 0));
    }
    form.codec().encode(kernels, values, at, sent, 0, n);
    return sent;
  }

  private static MemorySegment floats(int elements) {
    return MemorySegment.ofArray(new byte[Math.multiplyExact(4, elements)]);
  }
}
