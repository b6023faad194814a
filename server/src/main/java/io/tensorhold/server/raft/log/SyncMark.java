package io.tensorhold.server.raft.log;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.raft.log.PayloadIndex.Location;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.StandardOpenOption;
import java.util.zip.CRC32C;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The last record of a payload log that is known to be fsynced, with all before it. It tells damage
 * from a torn write where no later record does. On disk, little-endian: do not change.
 *
 * <pre>
 * 0   u64   term of its log entry
 * 8   u64   index of its log entry
 * 16  u64   epoch of its segment
 * 24  u64   offset in the segment
 * 32  u32   CRC-32C of bytes 0–31
 * </pre>
 *
 * <p>It is written after the fsync and is not fsynced itself, so no push waits for the disk twice.
 * A loss of power may leave an earlier mark or none, which proves less, but nothing false.
 */
record SyncMark(long term, long index, long epoch, long offset) {
  private static final Logger logger = LoggerFactory.getLogger(SyncMark.class);
  private static final int CRC_OFFSET = 32;
  private static final int BYTES = CRC_OFFSET + Integer.BYTES;

  /** The mark of a log; null if it is missing or torn. */
  static @Nullable SyncMark read(GroupLog log) throws IOException {
    ByteBuffer in;
    try {
      in = ByteBuffer.wrap(Files.readAllBytes(log.syncMark())).order(ByteOrder.LITTLE_ENDIAN);
    } catch (NoSuchFileException none) {
      return null;
    }
    return in.limit() < BYTES || in.getInt(CRC_OFFSET) != crc(in)
        ? null
        : new SyncMark(in.getLong(), in.getLong(), in.getLong(), in.getLong());
  }

  /** Whether an entry, and so each before it, was in the log when the mark was set. */
  boolean covers(RatisSegment.Entry entry) {
    return entry.term() == term && entry.index() <= index;
  }

  /** Whether a record was written later: a truncated entry can be received again. */
  boolean precedes(Location at) {
    return at.record().epoch() == epoch ? at.offset() > offset : at.record().epoch() > epoch;
  }

  private static int crc(ByteBuffer mark) {
    CRC32C crc = new CRC32C();
    crc.update(mark.slice(0, CRC_OFFSET));
    return (int) crc.getValue();
  }

  /** The writer of a log's mark. Not thread-safe. */
  static final class Writer implements AutoCloseable {
    private final GroupLog log;
    private @Nullable FileChannel channel;
    private boolean failing;

    Writer(GroupLog log) {
      this.log = log;
    }

    /** Marks a record that is fsynced. A failure is only logged: the record itself is durable. */
    void set(Location at) {
      ByteBuffer out = ByteBuffer.allocate(BYTES).order(ByteOrder.LITTLE_ENDIAN);
      out.putLong(at.record().term()).putLong(at.record().index());
      out.putLong(at.record().epoch()).putLong(at.offset());
      out.putInt(crc(out)).flip();
      try {
        if (channel == null) {
          channel =
              FileChannel.open(log.syncMark(), StandardOpenOption.CREATE, StandardOpenOption.WRITE);
        }
        while (out.hasRemaining()) {
          channel.write(out, out.position());
        }
        failing = false;
      } catch (IOException e) {
        if (!failing) {
          logger.warn("{} can't be written: {}", log.syncMark(), e.toString());
        }
        failing = true;
      }
    }

    @Override
    public void close() throws IOException {
      if (channel != null) {
        channel.close();
      }
    }
  }
}
