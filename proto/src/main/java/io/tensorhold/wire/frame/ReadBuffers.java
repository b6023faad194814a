package io.tensorhold.wire.frame;

import io.netty.buffer.ByteBufAllocator;
import io.netty.buffer.UnpooledDirectByteBuf;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import org.jspecify.annotations.Nullable;

/**
 * A pool of {@value #KEPT} buffers of one size, for reads from sockets and for messages that are
 * copied; of the largest, as many as two connections need at their full window. Netty's own pools
 * return chunks to the system and clear new ones all the time while payloads wait to be read: an
 * eighth of a server's time under a stream of pushes. With a heap of up to 512 MiB they keep no
 * buffer above 16.5 KiB at all.
 */
public final class ReadBuffers {
  /**
   * Largest read from a socket. With Netty's 64 KiB, a stream of blocks costs a quarter more
   * processor time.
   */
  public static final int BYTES = 256 << 10;

  static final int KEPT = 64;

  private final ArrayDeque<ByteBuffer> free = new ArrayDeque<>();
  private final int size;
  private int made;

  /** A pool for the largest reads. */
  public ReadBuffers() {
    this(BYTES);
  }

  ReadBuffers(int size) {
    this.size = size;
  }

  /** Whether so many bytes fill more than half of a buffer. */
  boolean suits(int bytes) {
    return bytes > size / 2 && bytes <= size;
  }

  /** A buffer of up to the pool's size that may grow elsewhere; null: all are in use. */
  @Nullable UnpooledDirectByteBuf take(ByteBufAllocator allocator, int bytes, int maxBytes) {
    ByteBuffer memory;
    synchronized (free) {
      memory = free.poll();
      if (memory == null) {
        if (made == KEPT) {
          return null;
        }
        made++;
      }
    }
    return new ReadBuffer(
        allocator, memory == null ? ByteBuffer.allocateDirect(size) : memory, bytes, maxBytes);
  }

  private final class ReadBuffer extends UnpooledDirectByteBuf {
    private final ByteBuffer memory;

    ReadBuffer(ByteBufAllocator allocator, ByteBuffer memory, int bytes, int maxBytes) {
      super(allocator, memory.slice(0, bytes), maxBytes);
      this.memory = memory;
      clear();
    }

    @Override
    protected void deallocate() {
      super.deallocate();
      synchronized (free) {
        free.push(memory);
      }
    }
  }
}
