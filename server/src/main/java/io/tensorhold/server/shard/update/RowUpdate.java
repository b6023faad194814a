package io.tensorhold.server.shard.update;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.numerics.kernel.CounterRandom;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.RowLayout;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;

/** Initializes and reads rows, and applies pushes to them. */
public final class RowUpdate extends ElementUpdate {
  /** Optimizer steps of a whole row, in front of its weights. */
  public static final ValueLayout.OfInt STEPS =
      ValueLayout.JAVA_INT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  public RowUpdate(Kernels kernels) {
    super(kernels);
  }

  /** Writes a row that no push has reached. */
  private void initialize(ParameterRecord table, long key, MemorySegment memory, long row) {
    RowLayout.clear(memory, row);
    initialWeights(table, key, memory, row + RowLayout.HEADER_BYTES);
    if (table.trained()) {
      long state = row + RowLayout.HEADER_BYTES + table.rowWeightBytes();
      table.rule().initialize(kernels, memory, state, table.settings().dim());
    }
  }

  private void initialWeights(ParameterRecord table, long key, MemorySegment target, long at) {
    TableSettings settings = table.settings();
    long seed = Initializer.rowSeed(settings.seed(), key);
    if (table.codec() == Codec.F32) {
      settings.initializer().fill(kernels, seed, target, at, settings.dim());
    } else if (settings.initializer().zeros()) {
      target.asSlice(at, table.rowWeightBytes()).fill((byte) 0);
    } else {
      weightScratch = OffHeap.atLeast(4L * settings.dim(), weightScratch);
      settings.initializer().fill(kernels, seed, weightScratch, 0, settings.dim());
      table.codec().encode(kernels, weightScratch, 0, target, at, settings.dim());
    }
  }

  /**
   * Writes a row with the weights of another, and new optimizer state, to the start of a buffer.
   */
  public void copyWeights(
      ParameterRecord table, MemorySegment memory, long row, MemorySegment target) {
    long weights = RowLayout.HEADER_BYTES;
    RowLayout.clear(target, 0);
    RowLayout.setLogIndex(target, 0, RowLayout.logIndex(memory, row));
    MemorySegment.copy(memory, row + weights, target, weights, table.rowWeightBytes());
    if (table.trained()) {
      long state = weights + table.rowWeightBytes();
      table.rule().initialize(kernels, target, state, table.settings().dim());
    }
  }

  /** Writes a row's weights, encoded by a codec. */
  public void read(
      ParameterRecord table,
      MemorySegment memory,
      long row,
      Codec codec,
      MemorySegment out,
      long at) {
    recode(table, memory, row + RowLayout.HEADER_BYTES, codec, out, at);
  }

  /** Writes the weights of a row that no push has reached, encoded by a codec. */
  public void readInitial(
      ParameterRecord table, long key, Codec codec, MemorySegment out, long at) {
    if (codec == table.codec()) {
      initialWeights(table, key, out, at);
      return;
    }
    MemorySegment initial = valueScratch(table.rowWeightBytes());
    initialWeights(table, key, initial, 0);
    recode(table, initial, 0, codec, out, at);
  }

  private void recode(
      ParameterRecord table,
      MemorySegment weights,
      long from,
      Codec codec,
      MemorySegment out,
      long at) {
    int dim = table.settings().dim();
    if (codec == table.codec()) {
      MemorySegment.copy(weights, from, out, at, table.rowWeightBytes());
    } else if (codec == Codec.F32) {
      table.codec().decode(kernels, weights, from, out, at, dim);
    } else {
      weightScratch = OffHeap.atLeast(4L * dim, weightScratch);
      table.codec().decode(kernels, weights, from, weightScratch, 0, dim);
      codec.encode(kernels, weightScratch, 0, out, at, dim);
    }
  }

  /** Whether an operation replaces whole rows. */
  public static boolean replaces(ParameterRecord table, Operation operation) {
    return operation == Operation.RESTORE || (operation == Operation.ASSIGN && !table.trained());
  }

  /**
   * Updates a row with its values in a valid push. A row that is not live is initialized first.
   *
   * @param record of the table
   * @param index of the log entry, for stochastic rounding
   */
  public void apply(
      ParameterRecord record,
      RowPush push,
      long key,
      MemorySegment values,
      long valuesAt,
      MemorySegment memory,
      long row,
      long index) {
    ParameterRecord table = with(push.hyper(), record);
    int dim = table.settings().dim();
    Operation operation = push.operation();
    long weights = row + RowLayout.HEADER_BYTES;
    if (operation == Operation.EVICT) {
      RowLayout.evict(memory, row);
      return;
    }
    if (replaces(table, operation)) {
      RowLayout.clear(memory, row);
    } else if (!RowLayout.live(memory, row)) {
      initialize(table, key, memory, row);
    }
    if (operation == Operation.RESTORE) {
      RowLayout.setStep(memory, row, Integer.toUnsignedLong(values.get(STEPS, valuesAt)));
      long bytes = (long) table.rowBytes() - RowLayout.HEADER_BYTES;
      MemorySegment.copy(values, valuesAt + STEPS.byteSize(), memory, weights, bytes);
      return;
    }
    if (operation == Operation.ASSIGN && push.codec() == table.codec()) {
      MemorySegment.copy(values, valuesAt, memory, weights, table.rowWeightBytes());
      return;
    }
    MemorySegment decoded = values;
    long at = valuesAt;
    boolean gradient = operation == Operation.GRADIENT;
    if (needsDecoding(operation, push.codec(), values)
        || (gradient && table.rule().preparesGradient(1))) {
      decoded = decode(table, operation, push.codec(), values, valuesAt, dim);
      at = 0;
    }
    UpdateRule.Command command = NO_STEP;
    if (gradient) {
      RowLayout.setStep(memory, row, RowLayout.step(memory, row) + 1);
      long seed = CounterRandom.seed(table.id(), key, index, 0);
      command = new UpdateRule.Command(RowLayout.step(memory, row), 1, 1, seed);
      if (table.rule().optimizer().needsTrust()) {
        float trust = trust(table, command, memory, weights, decoded, at);
        command = new UpdateRule.Command(command.number(), 1, trust, seed);
      }
    }
    update(table, operation, command, memory, weights, dim, 0, dim, decoded, at);
  }

  /** LAMB's trust ratio of a row: each is a layer of its own, as in FBGEMM's embedding tables. */
  private float trust(
      ParameterRecord table,
      UpdateRule.Command command,
      MemorySegment memory,
      long weights,
      MemorySegment gradient,
      long gradientAt) {
    UpdateRule rule = table.rule();
    int dim = table.settings().dim();
    long direction = 4L * dim;
    weightScratch = OffHeap.atLeast(2 * direction, weightScratch);
    MemorySegment w = weightScratch;
    table.codec().decode(kernels, memory, weights, w, 0, dim);
    MemorySegment.copy(gradient, gradientAt, w, direction, 4L * dim);
    rule.prepare(kernels, 1, w, 0, w, direction, dim);
    long state = weights + table.rowWeightBytes();
    rule.direction(kernels, command, w, 0, w, direction, memory, state, dim, stateScratch(rule));
    return SquaredNorms.trustRatio(
        SquaredNorms.sumOfSquares(kernels, w, 0, dim),
        SquaredNorms.sumOfSquares(kernels, w, direction, dim));
  }
}
