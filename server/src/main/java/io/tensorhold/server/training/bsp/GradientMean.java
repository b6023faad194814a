package io.tensorhold.server.training.bsp;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.RefCountedMemory;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.training.bsp.BspStep.Gradient;
import io.tensorhold.server.training.bsp.BspStep.Item;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * The mean of several ranks' gradients: decoded to f32, added in the order of the ranks, then
 * multiplied by 1/n. So it does not depend on who came first. A gradient that some ranks do not
 * have counts as zeros of theirs; one that no rank has is not in the mean, and makes no step. The
 * optimizer {@code average} takes weights, for which zeros can't stand in: there n counts only the
 * ranks that have sent some.
 *
 * <p>Elements whose sum overflows are added again in f64, so the mean of finite gradients is
 * finite. Scaling before adding would avoid that pass, but change the bits of all other means.
 */
final class GradientMean {
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  /** Elements averaged at a time, so that they stay in cache; a multiple of every codec's group. */
  private static final int CHUNK_ELEMENTS = 16 << 10;

  private final Kernels kernels;
  private final MemorySegment scratch;

  /** Elements of one rank's gradient, from an offset of its payload on. */
  private record Encoded(Codec codec, MemorySegment payload, long offset) {
    static Encoded of(Gradient gradient, int from) {
      BlockPush push = (BlockPush) gradient.arrival().push.push();
      Codec codec = push.parts().get(gradient.index()).codec();
      long at = gradient.offset() + (from == 0 ? 0 : codec.bytes(DType.F32, from));
      return new Encoded(codec, push.payload(), at);
    }

    /** Fills a segment with them as f32. */
    void decode(Kernels kernels, MemorySegment values) {
      codec.decode(kernels, payload, offset, values, 0, elements(values));
    }
  }

  private GradientMean(Kernels kernels, MemorySegment scratch) {
    this.kernels = kernels;
    this.scratch = scratch;
  }

  /**
   * The mean of blocks that the same ranks have sent. The caller releases its memory, which has
   * space for the head of the step's log entry in front.
   *
   * @param parameters of the blocks
   */
  static BlockPush ofBlocks(
      Kernels kernels,
      StepPart stepPart,
      List<Tag> tags,
      Collection<Item> items,
      Map<Long, ParameterRecord> parameters) {
    List<Item> present = new ArrayList<>();
    List<Part> parts = new ArrayList<>();
    for (Item item : items) {
      Part part = decoded(item, parameters);
      if (part != null) {
        present.add(item);
        parts.add(part);
      }
    }
    long bytes = parts.stream().mapToLong(Part::payloadBytes).sum();
    RefCountedMemory memory =
        RefCountedMemory.allocate(EntryFormat.maxHeadBytes(tags.size(), parts, stepPart), bytes);
    BlockPush mean = new BlockPush(tags, Operation.GRADIENT, parts, memory);
    MemorySegment scratch = OffHeap.allocate(4L * CHUNK_ELEMENTS);
    try {
      GradientMean gradients = new GradientMean(kernels, scratch);
      long at = 0;
      for (int i = 0; i < parts.size(); i++) {
        int partBytes = parts.get(i).payloadBytes();
        boolean weights = takesWeights(parameters.get(parts.get(i).parameter()));
        gradients.mean(present.get(i), weights, mean.payload().asSlice(at, partBytes));
        at += partBytes;
      }
    } catch (RuntimeException e) {
      memory.release();
      throw e;
    } finally {
      OffHeap.free(scratch);
    }
    return mean;
  }

  /** A block's part as f32; null if no rank has a gradient of it. */
  static @Nullable Part decoded(Item item, Map<Long, ParameterRecord> parameters) {
    for (Gradient gradient : item.gradients) {
      Part part = gradient.part();
      if (part != null && !part.absent()) {
        ParameterRecord parameter = parameters.get(part.parameter());
        if (parameter == null) {
          throw new IllegalArgumentException("a part without its parameter: " + part);
        }
        int bytes = (int) (4 * part.elements(parameter.elementsIn(part.block())));
        return new Part(part.parameter(), part.block(), Codec.F32, bytes, part.runs())
            .with(part.hyper());
      }
    }
    return null;
  }

  private static boolean takesWeights(@Nullable ParameterRecord parameter) {
    return parameter != null
        && parameter.updates() != null
        && parameter.rule().optimizer().kind().equals("average");
  }

  private void mean(Item item, boolean weights, MemorySegment mean) {
    List<Gradient> sent = new ArrayList<>();
    boolean divisible = true;
    for (Gradient gradient : item.gradients) {
      Part part = gradient.part();
      if (part != null && !part.absent()) {
        sent.add(gradient);
        divisible &= part.codec().fixedSize();
      }
    }
    int elements = elements(mean);
    int ranks = weights ? sent.size() : item.gradients.size();
    int chunk = divisible ? CHUNK_ELEMENTS : Math.max(1, elements);
    MemorySegment values = chunk <= CHUNK_ELEMENTS ? scratch : OffHeap.allocate(4L * chunk);
    try {
      for (int from = 0; from < elements; from += chunk) {
        int count = Math.min(chunk, elements - from);
        List<Encoded> terms = new ArrayList<>(sent.size());
        for (Gradient gradient : sent) {
          terms.add(Encoded.of(gradient, from));
        }
        MemorySegment ofChunk = mean.asSlice(4L * from, 4L * count);
        average(terms, ranks, ofChunk, values.asSlice(0, 4L * count));
      }
    } finally {
      if (chunk > CHUNK_ELEMENTS) {
        OffHeap.free(values);
      }
    }
  }

  private void average(List<Encoded> terms, int ranks, MemorySegment mean, MemorySegment values) {
    int count = elements(mean);
    terms.getFirst().decode(kernels, mean);
    for (Encoded term : terms.subList(1, terms.size())) {
      if (term.codec == Codec.F32) {
        kernels.add(mean, 0, term.payload, term.offset, count);
      } else {
        term.decode(kernels, values);
        kernels.add(mean, 0, values, 0, count);
      }
    }
    kernels.scale(mean, 0, 1f / ranks, count);
    if (terms.size() > 1 && !isFinite(kernels, mean)) {
      averageInF64(kernels, terms, ranks, mean, values);
    }
  }

  /**
   * Replaces the elements of a mean that are not finite.
   *
   * @param values scratch of the same size
   */
  private static void averageInF64(
      Kernels kernels, List<Encoded> terms, int ranks, MemorySegment mean, MemorySegment values) {
    double[] sums = new double[elements(mean)];
    for (Encoded term : terms) {
      term.decode(kernels, values);
      for (int i = 0; i < sums.length; i++) {
        sums[i] += values.getAtIndex(F32, i);
      }
    }
    for (int i = 0; i < sums.length; i++) {
      if (!Float.isFinite(mean.getAtIndex(F32, i))) {
        mean.setAtIndex(F32, i, (float) (sums[i] / ranks));
      }
    }
  }

  private static boolean isFinite(Kernels kernels, MemorySegment values) {
    return Codec.F32.firstNonFinite(kernels, values, 0, elements(values)) < 0;
  }

  private static int elements(MemorySegment values) {
    return (int) (values.byteSize() / 4);
  }

  /**
   * The same of rows of a table, of which some ranks have others: the sum of those that came,
   * divided by the number of all ranks, as if the others had sent zeros. A row that no rank has is
   * not in it, and makes no step.
   *
   * @param ofRanks their pushes, in the order of the ranks
   * @param positions in each push, of the rows that the mean is of
   * @param scale that clips the gradient's norm. The log has the scaled mean, so that rows need no
   *     factors there
   */
  static RowPush ofRows(
      Kernels kernels,
      List<Tag> tags,
      List<RowPush> ofRanks,
      List<int[]> positions,
      ParameterRecord table,
      float scale) {
    int dim = table.settings().dim();
    long[] keys = keys(ofRanks, positions);
    long rowBytes = 4L * dim;
    RefCountedMemory memory = RefCountedMemory.allocate(0, rowBytes * keys.length);
    MemorySegment mean = memory.content();
    MemorySegment scratch = OffHeap.allocate(rowBytes);
    int[] senders = new int[keys.length];
    try {
      for (int rank = 0; rank < ofRanks.size(); rank++) {
        RowPush push = ofRanks.get(rank);
        long sentBytes = push.codec().bytes(DType.F32, dim);
        for (int i : positions.get(rank)) {
          int row = Arrays.binarySearch(keys, push.keys()[i]);
          boolean begun = senders[row]++ > 0;
          MemorySegment target = begun ? scratch : mean;
          long at = begun ? 0 : row * rowBytes;
          push.codec().decode(kernels, push.values(), i * sentBytes, target, at, dim);
          if (begun) {
            kernels.add(mean, row * rowBytes, scratch, 0, dim);
          }
        }
      }
      if (takesWeights(table)) {
        for (int row = 0; row < keys.length; row++) {
          kernels.scale(mean, row * rowBytes, 1f / senders[row], dim);
        }
      } else {
        kernels.scale(mean, 0, 1f / ofRanks.size(), keys.length * dim);
      }
      if (!isFinite(kernels, mean)) {
        for (int row = 0; row < keys.length; row++) {
          MemorySegment ofRow = mean.asSlice(row * rowBytes, rowBytes);
          int ranks = takesWeights(table) ? senders[row] : ofRanks.size();
          averageInF64(kernels, terms(ofRanks, keys[row], dim), ranks, ofRow, scratch);
        }
      }
      if (keys.length > 0) {
        table.rule().clip(kernels, mean, 0, keys.length * dim);
        kernels.scale(mean, 0, scale, keys.length * dim);
      }
    } catch (RuntimeException e) {
      memory.release();
      throw e;
    } finally {
      OffHeap.free(scratch);
    }
    RowPush first = ofRanks.getFirst();
    return new RowPush(tags, Operation.GRADIENT, table.id(), Codec.F32, keys, mean, memory)
        .with(first.hyper());
  }

  /** The gradients of a row, of the ranks that have one. */
  private static List<Encoded> terms(List<RowPush> ofRanks, long key, int dim) {
    List<Encoded> terms = new ArrayList<>();
    for (RowPush push : ofRanks) {
      int row = Arrays.binarySearch(push.keys(), key);
      if (row >= 0) {
        terms.add(
            new Encoded(push.codec(), push.values(), row * push.codec().bytes(DType.F32, dim)));
      }
    }
    return terms;
  }

  /** The union of the ranks' keys, sorted; without boxing, which {@code distinct} would do. */
  private static long[] keys(List<RowPush> ofRanks, List<int[]> positions) {
    long[] all = new long[positions.stream().mapToInt(some -> some.length).sum()];
    int at = 0;
    for (int rank = 0; rank < ofRanks.size(); rank++) {
      long[] keys = ofRanks.get(rank).keys();
      for (int i : positions.get(rank)) {
        all[at++] = keys[i];
      }
    }
    Arrays.sort(all);
    int count = 0;
    for (long key : all) {
      if (count == 0 || all[count - 1] != key) {
        all[count++] = key;
      }
    }
    return Arrays.copyOf(all, count);
  }
}
