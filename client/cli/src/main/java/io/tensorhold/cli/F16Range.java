package io.tensorhold.cli;

import io.tensorhold.client.Parameter;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;

/**
 * Keeps what is loaded into an f16 tensor within f16. Servers check what is stored, but exports
 * have the dtype, in which it may be infinite.
 */
final class F16Range {
  /** The least value that f16 rounds to infinity. */
  private static final float OVERFLOW = 65520;

  /** The largest bf16 within f16. */
  private static final float LARGEST_BF16 = 65280;

  /** No codec rounds this beyond f16. */
  private static final float SAFE = 57344;

  private F16Range() {}

  /** Whether blocks in a codec are what is stored of an f16 tensor, and can exceed f16. */
  static boolean applies(Parameter tensor, Codec codec) {
    return tensor.dtype() == DType.F16 && codec == tensor.codec() && codec != Codec.F16;
  }

  /** Whether a codec may round a value of a block beyond f16. Refuses one that is beyond it. */
  static boolean isNear(Parameter tensor, int block, MemorySegment f32) {
    boolean near = false;
    int elements = tensor.elementsIn(block);
    for (int i = 0; i < elements; i++) {
      float value = f32.getAtIndex(ValueLayout.JAVA_FLOAT_UNALIGNED, i);
      near |= Math.abs(value) > SAFE;
      if (overflows(value) && !tensor.model().model().getSpec().getAllowNonfinite()) {
        throw new CliFailure(
            "element %d of %s would be infinite as f16: value=%s limit=65504; choose bf16"
                .formatted((long) block * tensor.blockElements() + i, tensor.name(), value));
      }
    }
    return near;
  }

  private static boolean overflows(float value) {
    return Math.abs(value) >= OVERFLOW && Float.isFinite(value);
  }

  /**
   * Encodes a block again, with its largest values made smaller, while the codec rounds one beyond
   * f16, such as the -65504 of a mask.
   *
   * @param decoded memory of the size of {@code f32}, which is overwritten
   */
  static void keepWithin(
      Codec codec, MemorySegment f32, MemorySegment encoded, MemorySegment decoded) {
    int elements = (int) (f32.byteSize() / Float.BYTES);
    for (float limit = LARGEST_BF16; limit > SAFE; limit -= limit / 32) {
      codec.decode(Kernels.best(), encoded, 0, decoded, 0, elements);
      boolean beyond = false;
      for (int i = 0; i < elements; i++) {
        float value = f32.getAtIndex(ValueLayout.JAVA_FLOAT_UNALIGNED, i);
        if (Math.abs(value) < OVERFLOW) {
          beyond |= overflows(decoded.getAtIndex(ValueLayout.JAVA_FLOAT_UNALIGNED, i));
          f32.setAtIndex(ValueLayout.JAVA_FLOAT_UNALIGNED, i, Math.clamp(value, -limit, limit));
        }
      }
      if (!beyond) {
        return;
      }
      codec.encode(Kernels.best(), f32, 0, encoded, 0, elements);
    }
  }
}
