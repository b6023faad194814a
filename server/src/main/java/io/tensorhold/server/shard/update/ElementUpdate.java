package io.tensorhold.server.shard.update;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import java.lang.foreign.MemorySegment;
import java.util.Map;

/**
 * Arithmetic of a push on stored elements, of a block or of a row: decode, operate, encode, in a
 * fixed order. Not thread-safe: it owns scratch memory.
 *
 * <p>Under a codec with groups, whole groups are decoded and encoded, because the neighbours of an
 * updated element share its scale.
 */
abstract class ElementUpdate implements AutoCloseable {
  /** The command of operations that make no optimizer step. */
  static final UpdateRule.Command NO_STEP = new UpdateRule.Command(0, 1, 1, 0);

  final Kernels kernels;

  /** Scratch memory for decoded weights, decoded values of a push, and optimizer state. */
  MemorySegment weightScratch = OffHeap.allocate(0);

  private final ChangedRules changed = new ChangedRules();
  private MemorySegment valueScratch = OffHeap.allocate(0);
  private MemorySegment stateScratch = OffHeap.allocate(0);

  ElementUpdate(Kernels kernels) {
    this.kernels = kernels;
  }

  /** The record of a parameter with the hyper-parameters that a valid push changes. */
  final ParameterRecord with(Map<String, Double> hyper, ParameterRecord parameter) {
    return changed.of(parameter, hyper);
  }

  /** Whether the optimizer of a parameter can have changed hyper-parameters. */
  public final boolean takes(Map<String, Double> hyper, ParameterRecord parameter) {
    try {
      var _ = changed.of(parameter, hyper);
      return true;
    } catch (IllegalArgumentException e) {
      return false;
    }
  }

  /**
   * Whether values can't be used where they are. Small log entries and those of followers are on
   * the heap: an optimizer's loop is slow there, and stays slow for all other pushes too.
   */
  static boolean needsDecoding(Operation operation, Codec codec, MemorySegment values) {
    return codec != Codec.F32 || (operation != Operation.ASSIGN && !values.isNative());
  }

  /** Decodes values of a push into scratch memory; gradients are clipped by value. */
  final MemorySegment decode(
      ParameterRecord parameter,
      Operation operation,
      Codec codec,
      MemorySegment encoded,
      long offset,
      int count) {
    MemorySegment values = valueScratch(4L * count);
    codec.decode(kernels, encoded, offset, values, 0, count);
    if (operation == Operation.GRADIENT) {
      parameter.rule().clip(kernels, values, 0, count);
    }
    return values;
  }

  final MemorySegment valueScratch(long bytes) {
    valueScratch = OffHeap.atLeast(bytes, valueScratch);
    return valueScratch;
  }

  final MemorySegment stateScratch(UpdateRule rule) {
    stateScratch = OffHeap.atLeast(rule.scratchBytes(), stateScratch);
    return stateScratch;
  }

  /**
   * Updates consecutive elements with decoded values.
   *
   * @param memory of the block or row, with {@code elements} weights from {@code weightsAt} on and
   *     optimizer state behind them
   * @param first of the elements to update
   * @param command of a gradient's step
   */
  final void update(
      ParameterRecord parameter,
      Operation operation,
      UpdateRule.Command command,
      MemorySegment memory,
      long weightsAt,
      int elements,
      int first,
      int length,
      MemorySegment values,
      long valuesAt) {
    Codec codec = parameter.codec();
    long stateAt = weightsAt + codec.bytes(parameter.dtype(), elements);
    boolean inPlace = codec == Codec.F32;
    int group = codec.group();
    int from = inPlace ? first : first / group * group;
    int to =
        inPlace
            ? first + length
            : (int) Math.min(elements, Math.ceilDiv((long) first + length, group) * group);
    long encodedAt = weightsAt + codec.bytes(DType.F32, from);
    MemorySegment weights = memory;
    long at = encodedAt;
    if (!inPlace) {
      weightScratch = OffHeap.atLeast(4L * (to - from), weightScratch);
      codec.decode(kernels, memory, encodedAt, weightScratch, 0, to - from);
      weights = weightScratch;
      at = 4L * (first - from);
    }
    switch (operation) {
      case ASSIGN -> MemorySegment.copy(values, valuesAt, weights, at, 4L * length);
      case ADD -> kernels.add(weights, at, values, valuesAt, length);
      case GRADIENT -> {
        UpdateRule rule = parameter.rule();
        rule.prepare(kernels, command.gradientScale(), weights, at, values, valuesAt, length);
        rule.step(
            kernels,
            command,
            weights,
            at,
            values,
            valuesAt,
            memory,
            stateAt,
            first,
            length,
            elements,
            stateScratch(rule));
      }
      case RESTORE, EVICT, CLOSE_ROUND ->
          throw new IllegalArgumentException(operation + " computes nothing");
    }
    if (inPlace) {
      return;
    }
    if (operation == Operation.GRADIENT && parameter.rule().stochastic(codec)) {
      long seed = UpdateRule.weightSeed(command, from);
      codec.encodeStochastic(kernels, weightScratch, 0, memory, encodedAt, to - from, seed);
    } else {
      codec.encode(kernels, weightScratch, 0, memory, encodedAt, to - from);
    }
  }

  @Override
  public final void close() {
    OffHeap.free(weightScratch);
    OffHeap.free(valueScratch);
    OffHeap.free(stateScratch);
  }
}
