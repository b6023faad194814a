package io.tensorhold.client;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.wire.Crc32c;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.SortedMap;
import org.jspecify.annotations.Nullable;

/**
 * A model with its values, to be read wherever they are: in a cluster ({@link Reader#source}), in
 * an archive ({@link io.tensorhold.client.archive.Archive#source}), or elsewhere, as in a file.
 * Thread-safe; it lives as long as its client or archive.
 *
 * <p>Bytes that are asked for in their stored codec pass through undecoded; every source converts
 * the others to the same bits. Failures of an archive are {@link java.io.UncheckedIOException}s.
 */
public abstract class ModelSource {
  private final ModelHandle model;

  ModelSource(ModelHandle model) {
    this.model = model;
  }

  /** A model outside a cluster, by its complete specification: with ids, codecs and block sizes. */
  protected ModelSource(ModelSpec spec) {
    this(new ModelHandle(Model.newBuilder().setSpec(spec).build()));
  }

  /** The description, which has the parameters and tables that the other methods take. */
  public final ModelHandle model() {
    return model;
  }

  /** Gives blocks of one tensor to a sink, in no particular order. */
  protected abstract void readBlocks(
      Parameter tensor, List<BlockRange> ranges, Codec codec, BlockSink sink);

  /** Gives the values of a table's rows, as {@link TableScan#values} does. */
  public abstract void scanValues(Table table, TableScan.Values sink);

  /**
   * Gives the rows of a table as they are stored, as {@link TableScan#whole} does.
   *
   * @return where the table's later changes begin; null outside a cluster
   */
  public abstract @Nullable TableVersion scanWhole(Table table, TableScan.Whole sink);

  /** The CRC-32C of the weights of each block of a tensor, as they are stored. */
  public int[] checksums(Parameter tensor) {
    int[] checksums = new int[tensor.blocks()];
    readBlocks(
        tensor,
        List.of(tensor.allBlocks()),
        tensor.codec(),
        (header, payload) -> checksums[header.getBlock()] = Crc32c.of(payload));
    return checksums;
  }

  /**
   * Reads a tensor, view or attachment like a file: from an offset in its bytes under a codec,
   * until the target is full or the tensor ends.
   *
   * @return the target, whose position is behind what was read
   */
  public ByteBuffer read(Parameter tensor, Codec codec, long offset, ByteBuffer target) {
    int bytes = Math.clamp(tensor.bytes(codec) - offset, 0, target.remaining());
    if (bytes == 0) {
      return target;
    }
    long blockBytes = tensor.offset(1, codec);
    long start = offset + codec.bytes(tensor.dtype(), tensor.firstElement());
    long end = start + bytes;
    int first = (int) (start / blockBytes);
    MemorySegment memory = MemorySegment.ofBuffer(target);
    readBlocks(
        tensor,
        List.of(tensor.range(first, (int) Math.ceilDiv(end, blockBytes) - first)),
        codec,
        (header, payload) -> {
          long at = header.getBlock() * blockBytes;
          long from = Math.max(start, at);
          long to = Math.min(end, at + payload.byteSize());
          MemorySegment.copy(payload, from - at, memory, from - start, to - from);
        });
    return target.position(target.position() + bytes);
  }

  /** Reads a slice, row-major, into memory of exactly its size; the codec is f32, f16 or bf16. */
  public final void read(Parameter tensor, Codec codec, Slice slice, MemorySegment target) {
    Reader.requireFitting(tensor, slice, codec, target);
    read(tensor, codec, slice, target, new CallerMemory());
  }

  final void read(
      Parameter tensor, Codec codec, Slice slice, MemorySegment target, CallerMemory memory) {
    long width = tensor.sliceWidth(codec);
    SortedMap<Integer, List<BlockPart.Run>> byBlock = BlockPart.runs(tensor, slice, width);
    readBlocks(
        tensor,
        byBlock.keySet().stream().map(block -> tensor.range(block, 1)).toList(),
        codec,
        (header, payload) ->
            memory.write(
                () -> {
                  for (BlockPart.Run run : byBlock.get(header.getBlock())) {
                    long from = width * run.first();
                    MemorySegment.copy(payload, from, target, run.offset(), width * run.count());
                  }
                }));
  }
}
