package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.FileUtil;
import java.io.File;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.MappedByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.FileLock;
import java.nio.channels.ReadableByteChannel;
import java.nio.channels.WritableByteChannel;
import java.nio.file.OpenOption;
import java.nio.file.Path;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The channel through which Ratis writes an open segment, and which sets the {@link SegmentMark}
 * after each fsync.
 *
 * <p>Ratis appends buffers of whole records on one thread, and may fsync on another. It writes at a
 * given position only to fill the file with zeros ahead of the records. Operations that it does not
 * use are not supported.
 */
public final class SegmentChannel extends FileChannel {
  private static final Logger logger = LoggerFactory.getLogger(SegmentChannel.class);

  private final FileChannel file;
  private final Path segments;
  private final SegmentMark mark;

  /** End of the last buffer that was written whole. */
  private volatile long written;

  /** Whether a write or an fsync has failed, after which a later fsync proves nothing. */
  private volatile boolean failed;

  private long marked;
  private boolean warned;

  private SegmentChannel(FileChannel file, Path segments, SegmentMark mark) {
    this.segments = segments;
    this.file = file;
    this.mark = mark;
  }

  /** Opens or creates a segment. */
  public static FileChannel open(File segment, OpenOption... options) throws IOException {
    SegmentMark mark = SegmentMark.of(segment.toPath());
    if (segment.length() == 0) {
      mark.clear(); // it may be of a deleted segment of this name
    }
    return new SegmentChannel(
        FileChannel.open(segment.toPath(), options), segment.getParentFile().toPath(), mark);
  }

  @Override
  public synchronized void force(boolean metadata) throws IOException {
    long length = written;
    try {
      file.force(metadata);
    } catch (IOException e) {
      failed = true;
      throw e;
    }
    if (!failed && length > marked) {
      setMark(length);
    }
  }

  /** A failure is only logged: the records themselves are durable. */
  private void setMark(long length) {
    try {
      if (marked == 0) {
        FileUtil.force(segments); // a start takes a marked segment that is not there for lost
      }
      mark.set(length);
      marked = length;
    } catch (IOException e) {
      if (!warned) {
        logger.warn("{} can't be written: {}", mark.file(), e.toString());
      }
      warned = true;
    }
  }

  /** Waits for an fsync in progress, so that no mark is set afterwards. */
  @Override
  protected synchronized void implCloseChannel() throws IOException {
    file.close();
  }

  @Override
  public int write(ByteBuffer records) throws IOException {
    if (failed) { // Ratis ignores the failure of an fsync that it does not wait for
      throw new IOException("an earlier write or fsync has failed in " + segments);
    }
    try {
      int bytes = file.write(records);
      if (!records.hasRemaining()) {
        written = file.position();
      }
      return bytes;
    } catch (IOException e) {
      failed = true;
      throw e;
    }
  }

  @Override
  public int write(ByteBuffer zeros, long position) throws IOException {
    return file.write(zeros, position);
  }

  @Override
  public long write(ByteBuffer[] sources, int offset, int length) {
    throw new UnsupportedOperationException();
  }

  @Override
  public long position() throws IOException {
    return file.position();
  }

  @Override
  public FileChannel position(long position) throws IOException {
    file.position(position);
    return this;
  }

  @Override
  public long size() throws IOException {
    return file.size();
  }

  @Override
  public FileChannel truncate(long size) throws IOException {
    file.truncate(size);
    return this;
  }

  @Override
  public int read(ByteBuffer target) {
    throw new UnsupportedOperationException();
  }

  @Override
  public int read(ByteBuffer target, long position) {
    throw new UnsupportedOperationException();
  }

  @Override
  public long read(ByteBuffer[] targets, int offset, int length) {
    throw new UnsupportedOperationException();
  }

  @Override
  public long transferTo(long position, long count, WritableByteChannel target) {
    throw new UnsupportedOperationException();
  }

  @Override
  public long transferFrom(ReadableByteChannel source, long position, long count) {
    throw new UnsupportedOperationException();
  }

  @Override
  public MappedByteBuffer map(MapMode mode, long position, long size) {
    throw new UnsupportedOperationException();
  }

  @Override
  public FileLock lock(long position, long size, boolean shared) {
    throw new UnsupportedOperationException();
  }

  @Override
  public FileLock tryLock(long position, long size, boolean shared) {
    throw new UnsupportedOperationException();
  }
}
