package io.tensorhold.client.internal.copy;

import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.List;

/**
 * A tensor, view or attachment of a stored model, read like a file: any range of its bytes.
 *
 * @param codec encoding of the bytes; the servers convert them unless it is the stored one
 */
public record StoredTensor(Reader reader, Parameter parameter, Codec codec) {
  /** Bytes to read at once, for a good rate within bounded memory. */
  public static final int CHUNK_BYTES = 32 << 20;

  /** The tensor in its own dtype. */
  public StoredTensor(Reader reader, Parameter parameter) {
    this(reader, parameter, Codec.nativeOf(parameter.dtype()));
  }

  /** Its size in the codec. */
  public long bytes() {
    return parameter.bytes(codec);
  }

  /** Fills the target up to its limit, which must not reach past the tensor's end. */
  public void read(long offset, ByteBuffer target) {
    long blockBytes = codec.bytes(parameter.dtype(), parameter.blockElements());
    long start = offset + codec.bytes(parameter.dtype(), parameter.firstElement());
    long end = start + target.remaining();
    int first = (int) (start / blockBytes);
    int last = (int) ((end + blockBytes - 1) / blockBytes);
    MemorySegment memory = MemorySegment.ofBuffer(target);
    reader.pullBlocks(
        parameter.model(),
        List.of(TensorholdClient.range(parameter, first, last - first)),
        codec,
        (header, payload) -> {
          long at = header.getBlock() * blockBytes;
          long from = Math.max(start, at);
          long to = Math.min(end, at + payload.byteSize());
          MemorySegment.copy(payload, from - at, memory, from - start, to - from);
        });
    target.position(target.limit());
  }
}
