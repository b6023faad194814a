package io.tensorhold.client;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.WireLimits;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.List;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.stream.Stream;

/**
 * What a push sends of one block.
 *
 * @param runs alternating gap and length of the elements sent; empty: the whole block
 * @param pieces their bytes, one run after another, in the caller's memory
 * @param absentBytes what a gradient that the worker does not have would take; 0: it is there
 */
record BlockPart(
    Parameter parameter,
    int block,
    Codec codec,
    List<Integer> runs,
    List<MemorySegment> pieces,
    long absentBytes) {

  /**
   * A run of a slice's elements that lie one after another in one block.
   *
   * @param first index of the first element in the block
   * @param offset of their bytes in the caller's memory, which holds the slice row-major
   */
  record Run(int first, int count, long offset) {}

  /** A whole block. */
  BlockPart(Parameter parameter, int block, Codec codec, MemorySegment bytes) {
    this(parameter, block, codec, List.of(), List.of(bytes), 0);
  }

  /** A whole block without a gradient. */
  static BlockPart absent(Parameter parameter, int block, Codec codec, long bytes) {
    return new BlockPart(parameter, block, codec, List.of(), List.of(), bytes);
  }

  /** The blocks of a whole tensor. */
  static List<BlockPart> ofTensor(Parameter parameter, Codec codec, MemorySegment source) {
    if (!codec.fixedSize()) {
      throw new TensorholdException(
          "CODEC_INVALID",
          "%s has a size for each block: push blocks of %s"
              .formatted(codec.label(), parameter.name()));
    }
    if (parameter.isView()) {
      return ofSlice(parameter, Slice.all(parameter.shape()), codec, source);
    }
    Parameter.requireBytes(parameter.name(), parameter.bytes(codec), source);
    List<BlockPart> parts = new ArrayList<>(parameter.blocks());
    for (int block = 0; block < parameter.blocks(); block++) {
      long bytes = codec.bytes(parameter.dtype(), parameter.elementsIn(block));
      MemorySegment piece = source.asSlice(parameter.offset(block, codec), bytes);
      parts.add(new BlockPart(parameter, block, codec, piece));
    }
    return parts;
  }

  /** The blocks that a slice touches, each with the runs that lie in it. */
  static List<BlockPart> ofSlice(
      Parameter parameter, Slice slice, Codec codec, MemorySegment source) {
    long width = parameter.sliceWidth(codec);
    Parameter.requireBytes("the slice of " + parameter.name(), width * slice.elements(), source);
    List<BlockPart> parts = new ArrayList<>();
    runs(parameter, slice, width)
        .forEach(
            (block, runs) -> {
              List<Integer> gaps = new ArrayList<>();
              List<MemorySegment> pieces = new ArrayList<>();
              int end = 0;
              for (Run run : runs) {
                gaps.add(run.first() - end);
                gaps.add(run.count());
                end = run.first() + run.count();
                pieces.add(source.asSlice(run.offset(), width * run.count()));
              }
              parts.add(new BlockPart(parameter, block, codec, gaps, pieces, 0));
            });
    return parts;
  }

  /**
   * The same as parts that servers take, of at most {@link WireLimits#PUSH_RUNS} runs: a slice of a
   * narrow tensor has more. Not of a gradient, of which each part would make a step.
   */
  Stream<BlockPart> withFewRuns() {
    List<BlockPart> parts = new ArrayList<>();
    int end = 0;
    for (int from = 0; from < pieces.size(); from += WireLimits.PUSH_RUNS) {
      int to = Math.min(from + WireLimits.PUSH_RUNS, pieces.size());
      List<Integer> some = new ArrayList<>(runs.subList(2 * from, 2 * to));
      int length = some.stream().mapToInt(Integer::intValue).sum();
      some.set(0, end + some.getFirst()); // the first gap is from the beginning of the block
      parts.add(new BlockPart(parameter, block, codec, some, pieces.subList(from, to), 0));
      end += length;
    }
    return parts.stream();
  }

  /** The runs of a slice by block, in row-major order; an element takes {@code width} bytes. */
  static SortedMap<Integer, List<Run>> runs(Parameter parameter, Slice slice, long width) {
    SortedMap<Integer, List<Run>> runs = new TreeMap<>();
    long[] offset = {0};
    slice.forEachRun(
        (first, count) -> {
          long at = parameter.firstElement() + first;
          long left = count;
          while (left > 0) {
            int block = (int) (at / parameter.blockElements());
            int inBlock = (int) (at % parameter.blockElements());
            int here = (int) Math.min(left, parameter.blockElements() - inBlock);
            runs.computeIfAbsent(block, b -> new ArrayList<>())
                .add(new Run(inBlock, here, offset[0]));
            offset[0] += width * here;
            at += here;
            left -= here;
          }
        });
    return runs;
  }

  /** Whole blocks, whose lengths are checked. */
  static List<BlockPart> ofBlocks(List<BlockPayload> blocks) {
    for (BlockPayload block : blocks) {
      Parameter parameter = block.parameter();
      long elements = parameter.elementsIn(block.block());
      if (!block.codec().fits(parameter.dtype(), elements, block.bytes().byteSize())) {
        Parameter.requireBytes(
            "block %d of %s".formatted(block.block(), parameter.name()),
            block.codec().bytes(parameter.dtype(), elements),
            block.bytes());
      }
    }
    return ofStored(blocks);
  }

  /** Whole blocks as they are stored; the shards check their lengths. */
  static List<BlockPart> ofStored(List<BlockPayload> blocks) {
    return blocks.stream()
        .map(b -> new BlockPart(b.parameter(), b.block(), b.codec(), b.bytes()))
        .toList();
  }

  /** Number of elements that are sent. */
  int elements() {
    int elements = runs.isEmpty() ? parameter.elementsIn(block) : 0;
    for (int i = 1; i < runs.size(); i += 2) {
      elements += runs.get(i);
    }
    return elements;
  }

  long bytes() {
    long bytes = 0;
    for (MemorySegment piece : pieces) {
      bytes += piece.byteSize();
    }
    return bytes;
  }

  /** Bytes that the elements take as f32, or as they are if their dtype is not computed with. */
  long f32Bytes() {
    return codec.computable() ? 4L * elements() : bytes();
  }

  /** As {@link #f32Bytes}, but runs count as their whole block, which the server rewrites. */
  long touchedBytes() {
    return Math.max(runs.isEmpty() ? 0 : 4L * parameter.elementsIn(block), f32Bytes());
  }

  /** The block's header in a push, with the checksum of its bytes. */
  BlockHeader.Builder header() {
    Crc32c crc = new Crc32c();
    for (MemorySegment piece : pieces) {
      crc.update(piece);
    }
    return BlockHeader.newBuilder()
        .setParameterId(parameter.id())
        .setBlock(block)
        .setCodecValue(codec.id())
        .setPayloadBytes(Math.toIntExact(bytes()))
        .addAllRuns(runs)
        .setCrc32C(crc.value())
        .setHasCrc(true)
        .setAbsent(absentBytes > 0);
  }
}
