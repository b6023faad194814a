package io.tensorhold.client.checkpoint;

import java.io.Closeable;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;

/**
 * One regular file held open for positioned reads, by any number of threads. Its size is taken
 * once; a file that shrinks later is an error of the read that finds it, never a crash as with a
 * mapping. So is one that is written to, as by a trainer that saves again: no reader gets a
 * mixture.
 */
final class OpenFile implements Closeable {
  /** A heap buffer is copied through native memory of its size; this bounds that copy. */
  private static final int READ_BYTES = 1 << 20;

  /** Reads from a position, as {@link FileChannel} does. */
  private interface Content {
    int read(ByteBuffer dst, long position) throws IOException;
  }

  private final Path path;
  private final Content content;
  private final Closeable closing;
  private final long start;
  private final long size;

  private OpenFile(Path path, Content content, Closeable closing, long start, long size) {
    this.path = path;
    this.content = content;
    this.closing = closing;
    this.start = start;
    this.size = size;
  }

  static OpenFile open(Path path) throws IOException {
    if (!Files.exists(path)) {
      throw new CheckpointException(path, "no such file");
    }
    if (!Files.isRegularFile(path)) {
      // A pipe or a device would block the open or never end.
      throw new CheckpointException(path, "not a regular file");
    }
    try {
      UnchangedChannel channel = new UnchangedChannel(path);
      return new OpenFile(path, channel::read, channel, 0, channel.size());
    } catch (NoSuchFileException e) {
      throw new CheckpointException(path, "no such file", e);
    }
  }

  /**
   * Bytes in memory as a file.
   *
   * @param path what errors name
   */
  static OpenFile of(Path path, ByteBuffer bytes) {
    return new OpenFile(
        path,
        (dst, position) -> {
          int count = Math.min(dst.remaining(), bytes.remaining() - (int) position);
          dst.put(bytes.slice(bytes.position() + (int) position, count));
          return count;
        },
        () -> {},
        0,
        bytes.remaining());
  }

  /** A part of this file, which has to be within it, as a file; closing either closes both. */
  OpenFile slice(long from, long length) {
    return new OpenFile(path, content, closing, start + from, length);
  }

  Path path() {
    return path;
  }

  long size() {
    return size;
  }

  /** Fills {@code dst} from {@code position}. */
  void read(long position, ByteBuffer dst) throws IOException {
    int limit = dst.limit();
    long at = position;
    try {
      while (dst.position() < limit) {
        dst.limit(Math.min(limit, dst.position() + READ_BYTES));
        int n = content.read(dst, start + at);
        if (n < 0) {
          throw new CheckpointException(
              path,
              "ended at byte "
                  + at
                  + " of "
                  + size
                  + ": it was changed while it was being read; load it again");
        }
        at += n;
      }
    } finally {
      dst.limit(limit);
    }
  }

  /** The bytes {@code [start, start + length)} as a stream; closing it closes nothing. */
  InputStream stream(long start, long length) {
    return new InputStream() {
      private long at = start;

      @Override
      public int read() throws IOException {
        byte[] one = new byte[1];
        return read(one, 0, 1) < 0 ? -1 : one[0] & 0xff;
      }

      @Override
      public int read(byte[] b, int off, int len) throws IOException {
        int n = (int) Math.min(len, start + length - at);
        if (n <= 0) {
          return len == 0 ? 0 : -1;
        }
        OpenFile.this.read(at, ByteBuffer.wrap(b, off, n));
        at += n;
        return n;
      }
    };
  }

  @Override
  public void close() throws IOException {
    closing.close();
  }
}
