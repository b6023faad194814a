package io.tensorhold.numerics;

import static io.tensorhold.numerics.StagingKernels.CHUNK;
import static org.assertj.core.api.Assertions.assertThat;

import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.Random;
import java.util.function.BiConsumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Arrays that are copied in chunks get the bytes that the plain loops give them at once. */
class StagingKernelsTest {
  private static final Kernels STAGED =
      new StagingKernels(new WarmingKernels(new VectorKernels(), true));

  /** Longest first, so that the others find its values in their scratch memory. */
  private static final int[] LENGTHS = {2 * CHUNK + 77, CHUNK + 1, CHUNK, CHUNK - 1, 5, 0};

  private static float[] drawn(int seed) {
    Random random = new Random(seed);
    float[] values = new float[3 * CHUNK];
    for (int i = 0; i < values.length; i++) {
      values[i] = (float) random.nextGaussian();
    }
    return values;
  }

  /** Compares what both kinds of kernels make of the same memory, and returns that. */
  private static MemorySegment alike(BiConsumer<Kernels, MemorySegment> write) {
    MemorySegment plain = MemorySegment.ofArray(drawn(0));
    MemorySegment staged = MemorySegment.ofArray(drawn(0));
    write.accept(Kernels.scalar(), plain);
    write.accept(STAGED, staged);
    assertThat(staged.mismatch(plain)).isEqualTo(-1);
    return staged;
  }

  @ParameterizedTest
  @EnumSource(
      mode = EnumSource.Mode.EXCLUDE,
      names = {"RAW", "TOPK"})
  void codecsGiveTheSameBytesAndPlaces(Codec codec) {
    for (int n : LENGTHS) {
      float[] values = drawn(1 + n);
      Arrays.fill(values, CHUNK + 300, CHUNK + 302, Float.POSITIVE_INFINITY);
      MemorySegment f32 = MemorySegment.ofArray(values);
      MemorySegment coded = alike((k, out) -> codec.encode(k, f32, 8, out, 3, n));
      alike((k, out) -> codec.decode(k, coded, 3, out, 12, n));
      assertThat(codec.firstNonFinite(STAGED, coded, 3, n))
          .isEqualTo(codec.firstNonFinite(Kernels.scalar(), coded, 3, n));
    }
  }

  @Test
  void threadsAddAndScaleSideBySide() {
    IntStream.range(0, 8 * LENGTHS.length)
        .parallel()
        .forEach(
            seed -> {
              int n = LENGTHS[seed % LENGTHS.length];
              alike((k, w) -> k.add(w, 4, MemorySegment.ofArray(drawn(seed)), 8, n));
              alike((k, w) -> k.add(w, 4, w, 4, n));
              alike((k, w) -> k.scale(w, 4, seed, n));
            });
  }
}
