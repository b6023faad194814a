package io.tensorhold.server.rpc.check;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/**
 * Clips gradients before they are logged, for delay compensation.
 *
 * <p>A shard compensates before it scales, and logs of earlier releases rely on that. The square of
 * an unclipped gradient would then move weights far beyond {@code clip_norm}.
 */
final class ClippedGradients {
  private ClippedGradients() {}

  /**
   * The same push in f32 with a scale of 1; the given one is released.
   *
   * @param f32Bytes of all its parts, of which none is absent
   */
  static BlockPush of(CachedModel cached, BlockPush push, long f32Bytes) {
    try {
      List<Part> parts = new ArrayList<>();
      RefCountedMemory memory =
          RefCountedMemory.allocate(EntryFormat.maxHeadBytes(1, push.parts(), null), f32Bytes);
      MemorySegment values = memory.content();
      Kernels kernels = Kernels.best();
      long from = 0;
      long to = 0;
      for (Part part : push.parts()) {
        ParameterRecord parameter = cached.record(part.parameter());
        int count = (int) part.elements(parameter.elementsIn(part.block()));
        part.codec().decode(kernels, push.payload(), from, values, to, count);
        parameter.rule().clip(kernels, values, to, count);
        kernels.scale(values, to, push.gradientScale(), count);
        parts.add(
            new Part(
                part.parameter(),
                part.block(),
                Codec.F32,
                4 * count,
                part.runs(),
                part.computedAt(),
                part.hyper()));
        from += part.payloadBytes();
        to += 4L * count;
      }
      return new BlockPush(push.tags(), push.operation(), parts, memory)
          .with(new BlockPush.Factors(1, Objects.requireNonNull(push.factors()).trust()));
    } finally {
      push.release();
    }
  }
}
