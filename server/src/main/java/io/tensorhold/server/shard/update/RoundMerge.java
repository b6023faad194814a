package io.tensorhold.server.shard.update;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.server.shard.command.RoundRule;
import io.tensorhold.server.store.RoundLayout;
import java.lang.foreign.MemorySegment;

/**
 * Arithmetic of a block's open round, in the bytes of {@link RoundLayout}.
 *
 * <p>The round holds a running mean and not a sum: that stays in the range of the gradients however
 * large the weights are, and the mean of one gradient is that gradient.
 */
final class RoundMerge {
  /** A mean of unit vectors that is shorter than this is rounding error, and has no direction. */
  private static final double LEAST_DIRECTION = 1e-5;

  private RoundMerge() {}

  /** The weight of a gradient that is so many rounds late (Nguyen et al., FedBuff, 2022). */
  static double discounted(double weight, long late) {
    return weight / Math.sqrt(1.0 + late);
  }

  /** Adds a gradient of f32, which is overwritten. */
  static void add(
      Kernels kernels,
      RoundRule rule,
      MemorySegment round,
      MemorySegment gradient,
      int elements,
      double weight) {
    double before = RoundLayout.weight(round);
    double total = before + weight;
    if (rule.byDirection()) {
      double norm = normalize(kernels, gradient, elements);
      RoundLayout.setNorm(round, (RoundLayout.norm(round) * before + norm * weight) / total);
    }
    kernels.scale(round, RoundLayout.MEAN, (float) (before / total), elements);
    kernels.scale(gradient, 0, (float) (weight / total), elements);
    kernels.add(round, RoundLayout.MEAN, gradient, 0, elements);
    RoundLayout.setWeight(round, total);
  }

  /** Writes the merged gradient as f32, and empties the round. */
  static void take(
      Kernels kernels, RoundRule rule, MemorySegment round, MemorySegment merged, int elements) {
    MemorySegment.copy(round, RoundLayout.MEAN, merged, 0, 4L * elements);
    if (rule.byDirection()) {
      boolean cancelled = normalize(kernels, merged, elements) < LEAST_DIRECTION;
      scale(kernels, merged, cancelled ? 0 : RoundLayout.norm(round), elements);
    }
    round.fill((byte) 0);
  }

  /** Scales values to norm 1, or to 0 if they are too small for that; returns the former norm. */
  private static double normalize(Kernels kernels, MemorySegment values, int elements) {
    double norm = Math.sqrt(SquaredNorms.sumOfSquares(kernels, values, 0, elements));
    scale(kernels, values, Float.isInfinite((float) (1 / norm)) ? 0 : 1 / norm, elements);
    return norm;
  }

  /** In two halves if need be: the norm of finite values, or its inverse, may be beyond f32. */
  private static void scale(Kernels kernels, MemorySegment values, double factor, int elements) {
    if (factor == 0 || (factor >= Float.MIN_NORMAL && factor <= Float.MAX_VALUE)) {
      kernels.scale(values, 0, (float) factor, elements);
    } else {
      double power = factor > 1 ? 0x1p64 : 0x1p-64;
      kernels.scale(values, 0, (float) (factor / power), elements);
      kernels.scale(values, 0, (float) power, elements);
    }
  }
}
