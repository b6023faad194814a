package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DirectIo;
import io.tensorhold.server.base.OffHeap;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Set;
import org.apache.ratis.thirdparty.com.google.protobuf.ByteString;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The writer of a {@link PayloadLog}'s segments. Not thread-safe.
 *
 * <p>If every record is fsynced, direct I/O bypasses the page cache: to find free pages can take
 * longer than the disk in a virtual machine. Else small buffers are gathered, and large ones
 * outside the heap are written without a copy.
 */
final class PayloadSegmentWriter implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(PayloadSegmentWriter.class);

  /** Small enough to stay in the processor's cache between the two copies. */
  private static final int BUFFERED_BYTES = 256 << 10;

  /** Each write waits for the disk, so it is larger. */
  private static final int DIRECT_BYTES = 1 << 20;

  /**
   * One huge page, once a record is larger still. The disk gets a list of physical pieces for a
   * direct write, and a virtual one can take twice as long for a list of small pages.
   */
  private static final int LARGE_BYTES = OffHeap.HUGE_PAGE_BYTES;

  private final boolean directIo;
  private final PayloadLog.Forcer forcer;
  private ByteBuffer buffer;
  private @Nullable FileChannel channel;
  private long written;
  private boolean dirty;
  private long dirtySince;

  PayloadSegmentWriter(FsyncPolicy fsync, PayloadLog.Forcer forcer) {
    this.directIo = fsync == FsyncPolicy.ALWAYS;
    this.forcer = forcer;
    this.buffer =
        OffHeap.lazyBuffer(
            directIo ? DIRECT_BYTES : BUFFERED_BYTES); // begins with a page, as direct I/O requires
  }

  /** Begins a segment; {@link #close} ends the one before. */
  void begin(Path segment) throws IOException {
    channel = open(segment);
    written = 0;
  }

  private FileChannel open(Path segment) throws IOException {
    if (directIo) {
      try {
        long unit = Files.getFileStore(segment.getParent()).getBlockSize();
        if (PayloadRecord.PAGE_BYTES % unit != 0) { // as NFS may say
          throw new UnsupportedOperationException("blocks of %d bytes".formatted(unit));
        }
        return FileChannel.open(
            segment,
            Set.of(StandardOpenOption.CREATE, StandardOpenOption.WRITE, DirectIo.option()));
      } catch (IOException | UnsupportedOperationException e) {
        log.debug("{} is written without direct I/O: {}", segment, e.getMessage());
      }
    }
    return FileChannel.open(segment, StandardOpenOption.CREATE, StandardOpenOption.WRITE);
  }

  /** Whether a segment is open, and so many more bytes fit. */
  boolean fits(long bytes) {
    return channel != null && position() + bytes <= PayloadLog.SEGMENT_BYTES;
  }

  /** Offset of the next record. */
  long position() {
    return written + buffer.position();
  }

  /** Whether written bytes wait for an fsync. */
  boolean dirty() {
    return dirty;
  }

  /** When the oldest of them was written, in {@link System#nanoTime}. */
  long dirtySince() {
    return dirtySince;
  }

  /** Adds a record; {@link #flush} writes it. */
  void append(PayloadRecord head, ByteString payload) throws IOException {
    if (directIo && head.length() > buffer.capacity() && buffer.capacity() < LARGE_BYTES) {
      flush();
      buffer = OffHeap.lazyBuffer(LARGE_BYTES);
    }
    if (buffer.remaining() < PayloadRecord.HEADER_BYTES) {
      flush();
    }
    head.write(buffer);
    for (ByteBuffer piece : payload.asReadOnlyByteBufferList()) {
      if (!directIo && piece.isDirect() && piece.remaining() >= buffer.capacity()) {
        writePages(piece);
      } else {
        copy(piece);
      }
    }
    copy(ByteBuffer.allocate(head.length() - PayloadRecord.HEADER_BYTES - payload.size()));
  }

  /** Writes the whole pages of a buffer without a copy. */
  private void writePages(ByteBuffer piece) throws IOException {
    int end = piece.limit();
    int begun = (int) (position() % PayloadRecord.PAGE_BYTES);
    copy(piece.limit(piece.position() + (PayloadRecord.PAGE_BYTES - begun)));
    flush();
    int rest = end - piece.position();
    write(piece.limit(end - rest % PayloadRecord.PAGE_BYTES));
    copy(piece.limit(end));
  }

  private void copy(ByteBuffer from) throws IOException {
    while (from.hasRemaining()) {
      if (!buffer.hasRemaining()) {
        flush();
      }
      int bytes = Math.min(from.remaining(), buffer.remaining());
      buffer.put(buffer.position(), from, from.position(), bytes);
      buffer.position(buffer.position() + bytes);
      from.position(from.position() + bytes);
    }
  }

  /** Passes all records to the operating system. */
  void flush() throws IOException {
    write(buffer.flip());
    buffer.clear();
  }

  private void write(ByteBuffer from) throws IOException {
    if (from.hasRemaining() && !dirty) {
      dirty = true;
      dirtySince = System.nanoTime();
    }
    while (from.hasRemaining()) {
      written += file().write(from, written);
    }
  }

  private FileChannel file() {
    if (channel == null) {
      throw new IllegalStateException("no segment is open");
    }
    return channel;
  }

  /** Fsyncs what was written. */
  void force() throws IOException {
    if (dirty) {
      forcer.force(file());
      dirty = false;
    }
  }

  /** Closes the segment, if one is open. */
  @Override
  public void close() throws IOException {
    if (channel != null) {
      channel.close();
      channel = null;
      dirty = false;
    }
  }
}
