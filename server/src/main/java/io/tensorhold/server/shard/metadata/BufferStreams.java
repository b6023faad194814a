package io.tensorhold.server.shard.metadata;

import java.io.InputStream;
import java.io.OutputStream;
import java.nio.ByteBuffer;

/** Streams over buffers, for records that may not fit the heap. */
final class BufferStreams {
  private BufferStreams() {}

  static InputStream from(ByteBuffer buffer) {
    return new InputStream() {
      @Override
      public int read() {
        return buffer.hasRemaining() ? buffer.get() & 0xff : -1;
      }

      @Override
      public int read(byte[] bytes, int at, int length) {
        int count = Math.min(length, buffer.remaining());
        buffer.get(bytes, at, count);
        return count == 0 && length > 0 ? -1 : count;
      }
    };
  }

  /** The buffer must have space for all that is written. */
  static OutputStream to(ByteBuffer buffer) {
    return new OutputStream() {
      @Override
      public void write(int value) {
        buffer.put((byte) value);
      }

      @Override
      public void write(byte[] bytes, int at, int length) {
        buffer.put(bytes, at, length);
      }
    };
  }
}
