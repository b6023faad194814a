package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.regex.Matcher;
import java.util.zip.CRC32C;
import org.jspecify.annotations.Nullable;

/**
 * The length up to which a segment of Ratis's log is known to be whole records that are fsynced.
 * Zeros there are damage; behind it they may be a torn write. A log has one mark, for its latest
 * segment. On disk, little-endian: do not change.
 *
 * <pre>
 * 0   u64   first index of the segment
 * 8   u64   length in bytes
 * 16  u32   CRC-32C of bytes 0–15
 * </pre>
 *
 * <p>Like a {@link SyncMark} it is written after an fsync and is not fsynced itself. An earlier
 * mark, which a loss of power may leave, is still true: the mark is cleared durably before a
 * segment is created or loses whole records, and set only when its name is durable.
 */
public record SegmentMark(Path file, long first) {
  private static final int CRC_OFFSET = 16;
  private static final int BYTES = CRC_OFFSET + Integer.BYTES;

  /** The mark for the file of a segment. */
  public static SegmentMark of(Path segment) {
    Matcher name = GroupLog.SEGMENT.matcher(String.valueOf(segment.getFileName()));
    if (!name.matches()) {
      throw new IllegalArgumentException(segment + " is no segment of a log");
    }
    GroupLog log = new GroupLog(segment.toFile().getParentFile().getParentFile().toPath());
    return new SegmentMark(log.segmentMark(), Long.parseLong(name.group(1)));
  }

  /** The length; 0 if the mark is missing, torn, cleared or of another segment. */
  long read() throws IOException {
    ByteBuffer in = content(file);
    return in != null && in.getLong() == first ? in.getLong() : 0;
  }

  /** The mark that a log has, whichever segment that is of; null if it is missing or torn. */
  static @Nullable SegmentMark of(GroupLog log) throws IOException {
    ByteBuffer in = content(log.segmentMark());
    return in == null ? null : new SegmentMark(log.segmentMark(), in.getLong());
  }

  private static @Nullable ByteBuffer content(Path file) throws IOException {
    try {
      ByteBuffer in = ByteBuffer.wrap(Files.readAllBytes(file)).order(ByteOrder.LITTLE_ENDIAN);
      return in.limit() >= BYTES && in.getInt(CRC_OFFSET) == crc(in) ? in : null;
    } catch (NoSuchFileException none) {
      return null;
    }
  }

  void set(long length) throws IOException {
    ByteBuffer out = ByteBuffer.allocate(BYTES).order(ByteOrder.LITTLE_ENDIAN);
    out.putLong(first).putLong(length).putInt(crc(out)).flip();
    try (FileChannel channel =
        FileChannel.open(file, StandardOpenOption.CREATE, StandardOpenOption.WRITE)) {
      while (out.hasRemaining()) {
        channel.write(out, out.position());
      }
    }
  }

  /** Clears the log's mark durably. It is overwritten in place, which a full disk allows. */
  public void clear() throws IOException {
    try (FileChannel channel = FileChannel.open(file, StandardOpenOption.WRITE)) {
      if (channel.size() >= BYTES) {
        set(0);
        channel.force(false);
      }
    } catch (NoSuchFileException none) {
      // Nothing is marked.
    }
  }

  private static int crc(ByteBuffer mark) {
    CRC32C crc = new CRC32C();
    crc.update(mark.slice(0, CRC_OFFSET));
    return (int) crc.getValue();
  }
}
