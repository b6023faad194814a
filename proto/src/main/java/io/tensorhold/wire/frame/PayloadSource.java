package io.tensorhold.wire.frame;

import io.grpc.Detachable;
import io.grpc.HasByteBuffer;
import io.tensorhold.wire.Crc32c;
import java.io.BufferedInputStream;
import java.io.ByteArrayInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.function.ObjLongConsumer;
import org.jspecify.annotations.Nullable;

/**
 * The payload of a received message, in the transport's buffers or in shared memory: read once,
 * from the front.
 */
final class PayloadSource {
  private static final int SCRATCH_BYTES = 16 << 10;
  private static final ThreadLocal<byte[]> SCRATCH =
      ThreadLocal.withInitial(() -> new byte[SCRATCH_BYTES]);

  private final InputStream in;
  private final @Nullable MemorySegment lying;
  private long left;

  /** A buffer that the transport shows, and how much of it was read. */
  private @Nullable MemorySegment piece;

  private long taken;

  /** The next {@code bytes} bytes of a stream, detached from gRPC if it allows that. */
  PayloadSource(InputStream in, long bytes) {
    InputStream own = in instanceof Detachable detachable ? detachable.detach() : in;
    this.in = own.markSupported() ? own : new BufferedInputStream(own);
    this.lying = null;
    this.left = bytes;
  }

  /** A payload in memory. */
  PayloadSource(MemorySegment lying) {
    this.in = new ByteArrayInputStream(new byte[0]);
    this.lying = lying;
    this.left = lying.byteSize();
  }

  /** The whole payload if it is in memory; null: it is in the transport's buffers. */
  @Nullable MemorySegment lying() {
    return lying;
  }

  long left() {
    return left;
  }

  /** Fills the memory; as many bytes are left. */
  void read(MemorySegment target) {
    visit(
        target.byteSize(), (next, at) -> MemorySegment.copy(next, 0, target, at, next.byteSize()));
    left -= target.byteSize();
  }

  /** Drops the next bytes; as many are left. */
  void skip(int bytes) {
    visit(bytes, (_, _) -> {});
    left -= bytes;
  }

  /** CRC-32C of the next bytes, which stay unread; as many are left. */
  int checksum(int bytes) {
    Crc32c sum = new Crc32c();
    MemorySegment first = piece;
    long takenOfFirst = taken;
    in.mark(bytes);
    visit(bytes, (next, _) -> sum.update(next));
    try {
      in.reset();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    piece = first;
    taken = takenOfFirst;
    return sum.value();
  }

  /** Passes on the next bytes in pieces, each with its offset and valid during that call. */
  private void visit(long bytes, ObjLongConsumer<MemorySegment> visitor) {
    if (lying != null) {
      visitor.accept(lying.asSlice(lying.byteSize() - left, bytes), 0);
      return;
    }
    try {
      long at = visitBuffers(bytes, visitor);
      while (at < bytes) {
        byte[] scratch = SCRATCH.get();
        int count = in.read(scratch, 0, (int) Math.min(scratch.length, bytes - at));
        if (count < 0) {
          throw new EOFException("the message is cut short");
        }
        visitor.accept(MemorySegment.ofArray(scratch).asSlice(0, count), at);
        at += count;
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e); // gRPC's streams over buffers never throw it
    }
  }

  /** Visits the transport's buffers, where it exposes them; returns the bytes visited. */
  private long visitBuffers(long bytes, ObjLongConsumer<MemorySegment> visitor) throws IOException {
    long at = 0;
    while (at < bytes) {
      MemorySegment shown = shown();
      if (shown == null) {
        break;
      }
      long count = Math.min(shown.byteSize() - taken, bytes - at);
      visitor.accept(shown.asSlice(taken, count), at);
      taken += count;
      at += count;
      if (taken == shown.byteSize()) {
        in.skipNBytes(taken);
        piece = null;
      }
    }
    return at;
  }

  /**
   * The next buffer that the transport exposes, requested once: each request allocates objects for
   * all that follow. Null: it exposes none, as small fragments are merged.
   */
  private @Nullable MemorySegment shown() {
    if (piece == null && in instanceof HasByteBuffer buffers && buffers.byteBufferSupported()) {
      ByteBuffer buffer = buffers.getByteBuffer();
      if (buffer != null && buffer.hasRemaining()) {
        piece = MemorySegment.ofBuffer(buffer);
        taken = 0;
      }
    }
    return piece;
  }

  void close() {
    try {
      in.close();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
