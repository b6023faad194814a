package io.tensorhold.server.shard.update;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DelayCompensation;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.SquaredNorms;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.numerics.kernel.CounterRandom;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RoundRule;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RoundLayout;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.BiFunction;

/** Applies a push to blocks, run by run of the elements that it names. */
public final class BlockUpdate extends ElementUpdate {
  public BlockUpdate(Kernels kernels) {
    super(kernels);
  }

  /**
   * Updates a block with part {@code i} of a valid push.
   *
   * @param record of the parameter
   * @param offset of the part's payload
   * @param index of the log entry, for stochastic rounding
   */
  public void apply(
      MemorySegment block, ParameterRecord record, BlockPush push, int i, long offset, long index) {
    int elements = BlockLayout.elements(block);
    Part part = push.parts().get(i);
    ParameterRecord parameter = with(part.hyper(), record);
    Operation operation = push.operation();
    if (operation == Operation.ASSIGN && part.codec() == parameter.codec()) {
      assign(block, parameter, part, push.payload(), offset, elements);
      return;
    }
    if (operation == Operation.RESTORE) {
      MemorySegment stored = push.payload().asSlice(offset, part.payloadBytes());
      if (record.restoresSlots(part.block(), part.payloadBytes())) {
        BlockLayout.restoreSlots(block, stored);
      } else {
        BlockLayout.restore(block, stored);
      }
      return;
    }
    if (operation == Operation.CLOSE_ROUND) {
      closeRound(block, parameter, part, index);
      return;
    }
    if (push.contribution() != null) {
      contribute(block, parameter, push, part, offset);
      return;
    }
    MemorySegment values = push.payload();
    long at = offset;
    boolean gradient = operation == Operation.GRADIENT;
    if (needsDecoding(operation, part.codec(), values)
        || (gradient && parameter.rule().preparesGradient(push.gradientScale()))) {
      int count = (int) part.elements(elements);
      values = decode(parameter, operation, part.codec(), values, offset, count);
      at = 0;
    }
    UpdateRule.Command command = NO_STEP;
    if (gradient) {
      compensate(block, parameter, part, values, at);
      command = command(block, push, i, index);
      BlockLayout.setStep(block, command.number());
    }
    UpdateRule.Command ofBlock = command;
    MemorySegment from = values;
    forEachRun(
        part,
        elements,
        at,
        (first, length, valuesAt) ->
            update(
                parameter,
                operation,
                ofBlock,
                block,
                BlockLayout.HEADER_BYTES,
                elements,
                first,
                length,
                from,
                valuesAt));
  }

  /** Adds a gradient, clipped as its worker's own, to the open round; no weight changes. */
  private void contribute(
      MemorySegment block, ParameterRecord parameter, BlockPush push, Part part, long offset) {
    RoundRule rule = Objects.requireNonNull(parameter.rounds());
    BlockPush.Contribution contribution = Objects.requireNonNull(push.contribution());
    long late = part.absent() ? 0 : part.staleness(BlockLayout.step(block));
    if (late > 0 && rule.dropsLate()) {
      return;
    }
    MemorySegment round = RoundLayout.of(block);
    if (RoundLayout.weight(round) == 0 && RoundLayout.ranks(round).get(contribution.rank())) {
      // A round without gradients never closes: a rank that comes again begins the next one.
      RoundLayout.clearRanks(round);
    }
    RoundLayout.addRank(round, contribution.rank(), late > 0);
    if (part.absent()) {
      return;
    }
    int elements = BlockLayout.elements(block);
    MemorySegment gradient =
        decode(parameter, Operation.GRADIENT, part.codec(), push.payload(), offset, elements);
    if (push.gradientScale() != 1) {
      kernels.scale(gradient, 0, push.gradientScale(), elements);
    }
    double weight = RoundMerge.discounted(contribution.weight(), late);
    RoundMerge.add(kernels, rule, round, gradient, elements, weight);
  }

  /**
   * Makes the optimizer's step of the round that a part names, if it is open and has a gradient.
   */
  private void closeRound(MemorySegment block, ParameterRecord parameter, Part part, long index) {
    MemorySegment round = RoundLayout.of(block);
    long step = BlockLayout.step(block);
    if (step != part.computedAt() || RoundLayout.weight(round) == 0) {
      return;
    }
    int elements = BlockLayout.elements(block);
    MemorySegment merged = valueScratch(4L * elements);
    RoundMerge.take(kernels, Objects.requireNonNull(parameter.rounds()), round, merged, elements);
    long seed = CounterRandom.seed(part.parameter(), part.block(), index, 0);
    UpdateRule.Command command = new UpdateRule.Command(step + 1, 1, 1, seed);
    BlockLayout.setStep(block, command.number());
    update(
        parameter,
        Operation.GRADIENT,
        command,
        block,
        BlockLayout.HEADER_BYTES,
        elements,
        0,
        elements,
        merged,
        0);
  }

  /** Consecutive elements of a block, and the offset of their f32 values. */
  private interface Run {
    void accept(int first, int length, long valuesAt);
  }

  private static void forEachRun(Part part, int elements, long valuesAt, Run action) {
    if (part.runs().length == 0) {
      action.accept(0, elements, valuesAt);
      return;
    }
    int first = 0;
    long at = valuesAt;
    for (int run = 0; run < part.runs().length; run += 2) {
      first += part.runs()[run];
      int length = part.runs()[run + 1];
      action.accept(first, length, at);
      first += length;
      at += 4L * length;
    }
  }

  /** Copies a payload that is encoded like the block. */
  private static void assign(
      MemorySegment block,
      ParameterRecord parameter,
      Part part,
      MemorySegment payload,
      long offset,
      int elements) {
    MemorySegment weights = BlockLayout.weights(block);
    if (part.runs().length == 0) {
      MemorySegment.copy(payload, offset, weights, 0, weights.byteSize());
      return;
    }
    long width = part.codec().bytes(parameter.dtype(), elements) / elements;
    forEachRun(
        part,
        elements,
        0,
        (first, length, valuesAt) ->
            MemorySegment.copy(
                payload, offset + valuesAt / 4 * width, weights, width * first, width * length));
  }

  /**
   * Compensates a gradient for the steps that the block made since it was computed, and stores the
   * present weights for later ones.
   */
  private void compensate(
      MemorySegment block,
      ParameterRecord parameter,
      Part part,
      MemorySegment gradient,
      long offset) {
    DelayCompensation delay = parameter.rule().delay();
    if (delay == null) {
      return;
    }
    long step = BlockLayout.step(block);
    long missed = Math.min(part.staleness(step), delay.steps());
    if (missed > 0) {
      int elements = BlockLayout.elements(block);
      weightScratch = OffHeap.atLeast(8L * elements, weightScratch);
      MemorySegment w = weightScratch;
      long past = 4L * elements;
      Codec codec = parameter.codec();
      codec.decode(kernels, block, BlockLayout.HEADER_BYTES, w, 0, elements);
      codec.decode(kernels, block, pastWeights(block, delay, step - missed), w, past, elements);
      float lambda = (float) delay.lambda();
      forEachRun(
          part,
          elements,
          offset,
          (first, length, at) ->
              kernels.compensate(
                  lambda, w, 4L * first, w, past + 4L * first, gradient, at, length));
    }
    long bytes = BlockLayout.weightBytes(block);
    long oldest = pastWeights(block, delay, step);
    MemorySegment.copy(block, BlockLayout.HEADER_BYTES, block, oldest, bytes);
  }

  /**
   * Offset of the encoded weights that a block had after one of its latest steps: a ring of copies
   * behind the optimizer state, in which those after step s are copy s modulo its length.
   */
  private static long pastWeights(MemorySegment block, DelayCompensation delay, long step) {
    long copy = BlockLayout.weightBytes(block);
    return block.byteSize() - (delay.steps() - step % delay.steps()) * copy;
  }

  private static UpdateRule.Command command(
      MemorySegment block, BlockPush push, int i, long index) {
    Part part = push.parts().get(i);
    long step = BlockLayout.step(block);
    long seed = CounterRandom.seed(part.parameter(), part.block(), index, 0);
    return new UpdateRule.Command(
        step + 1, push.gradientScale(), push.trust(i), seed, part.staleness(step));
  }

  /**
   * Computes what a push of gradients contributes to the norms over all blocks, part by part, from
   * which its scale factors follow; no block is changed. LAMB's directions depend on the gradient
   * scale: measure without it, then, unless it is 1, again with it.
   *
   * @param parameters that the push names, which was validated against them
   * @param blocks reads a block, retained for the caller
   */
  public List<SquaredNorms> measure(
      BlockPush push,
      Map<Long, ParameterRecord> parameters,
      BiFunction<ParameterRecord, Integer, BlockBuffer> blocks) {
    List<SquaredNorms> norms = new ArrayList<>();
    long offset = 0;
    for (int i = 0; i < push.parts().size(); i++) {
      Part part = push.parts().get(i);
      ParameterRecord parameter = with(part.hyper(), parameters.get(part.parameter()));
      BlockBuffer block = blocks.apply(parameter, part.block());
      try {
        norms.add(measure(block.memory(), parameter, push, i, offset));
      } finally {
        block.release();
      }
      offset += part.payloadBytes();
    }
    return norms;
  }

  private SquaredNorms measure(
      MemorySegment block, ParameterRecord parameter, BlockPush push, int i, long offset) {
    Part part = push.parts().get(i);
    int elements = BlockLayout.elements(block);
    int count = (int) part.elements(elements);
    MemorySegment g =
        decode(parameter, Operation.GRADIENT, part.codec(), push.payload(), offset, count);
    double gradient = SquaredNorms.sumOfSquares(kernels, g, 0, count);
    UpdateRule rule = parameter.rule();
    if (!rule.optimizer().needsTrust()) {
      return new SquaredNorms(part.parameter(), part.block(), gradient, 0, 0);
    }
    weightScratch = OffHeap.atLeast(4L * elements, weightScratch);
    MemorySegment w = weightScratch;
    parameter.codec().decode(kernels, block, BlockLayout.HEADER_BYTES, w, 0, elements);
    rule.prepare(kernels, push.gradientScale(), w, 0, g, 0, elements);
    rule.direction(
        kernels,
        command(block, push, i, 0),
        w,
        0,
        g,
        0,
        block,
        BlockLayout.stateOffset(block),
        elements,
        stateScratch(rule));
    return new SquaredNorms(
        part.parameter(),
        part.block(),
        gradient,
        SquaredNorms.sumOfSquares(kernels, w, 0, elements),
        SquaredNorms.sumOfSquares(kernels, g, 0, elements));
  }
}
