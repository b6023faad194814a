package io.tensorhold.server.shard.row;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.RowLayout;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.util.Map;
import java.util.TreeMap;

/**
 * Histograms of rows by the L2 norm of their weights and by their optimizer steps, with one bucket
 * for each power of two.
 */
public final class RowHistograms implements AutoCloseable {
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  private final ParameterRecord table;
  private final Kernels kernels;
  private final MemorySegment weights;
  private final TreeMap<Integer, Long> norms = new TreeMap<>();
  private final TreeMap<Integer, Long> steps = new TreeMap<>();
  private long rows;
  private long zero;
  private long nonfinite;
  private long noSteps;

  /** Empty histograms for the rows of a table. */
  public RowHistograms(ParameterRecord table, Kernels kernels) {
    this.table = table;
    this.kernels = kernels;
    this.weights = OffHeap.allocate(4L * table.settings().dim());
  }

  void add(MemorySegment memory, long row) {
    rows++;
    double norm = norm(memory, row);
    if (norm == 0) {
      zero++;
    } else if (Double.isFinite(norm)) {
      norms.merge(Math.getExponent(norm), 1L, Long::sum);
    } else {
      nonfinite++;
    }
    long made = RowLayout.step(memory, row);
    if (made == 0) {
      noSteps++;
    } else {
      steps.merge(63 - Long.numberOfLeadingZeros(made), 1L, Long::sum);
    }
  }

  /** L2 norm of a row's weights: f64 squares, summed from the first element on. */
  double norm(MemorySegment memory, long row) {
    int dim = table.settings().dim();
    MemorySegment values = memory;
    long at = row + RowLayout.HEADER_BYTES;
    if (table.codec() != Codec.F32) {
      table.codec().decode(kernels, memory, at, weights, 0, dim);
      values = weights;
      at = 0;
    }
    double sum = 0;
    for (int i = 0; i < dim; i++) {
      double x = values.get(F32, at + 4L * i);
      sum += x * x;
    }
    return Math.sqrt(sum);
  }

  /** Number of rows. */
  public long rows() {
    return rows;
  }

  /** Number of rows with a norm of at least 2^k and less than 2^(k+1), by k. */
  public Map<Integer, Long> norms() {
    return norms;
  }

  /** Number of rows with norm 0. */
  public long zero() {
    return zero;
  }

  /** Number of rows that contain NaN or infinity. */
  public long nonfinite() {
    return nonfinite;
  }

  /** Number of rows with at least 2^k steps and less than 2^(k+1), by k. */
  public Map<Integer, Long> steps() {
    return steps;
  }

  /** Number of rows without a step. */
  public long noSteps() {
    return noSteps;
  }

  /** Resets all counts. */
  public void clear() {
    rows = 0;
    zero = 0;
    nonfinite = 0;
    noSteps = 0;
    norms.clear();
    steps.clear();
  }

  @Override
  public void close() {
    OffHeap.free(weights);
  }
}
