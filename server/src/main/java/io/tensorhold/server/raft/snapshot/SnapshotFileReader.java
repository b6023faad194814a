package io.tensorhold.server.raft.snapshot;

import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.io.IOException;
import java.io.InterruptedIOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.zip.CRC32C;
import org.jspecify.annotations.Nullable;

/** A reader of one file of a snapshot, chunk by chunk, that computes the file's checksum. */
public final class SnapshotFileReader implements AutoCloseable {
  private static final int CHUNK_BYTES = 1 << 20;

  /** Bytes before the offset that are read at a time. */
  private static final long SKIPPED_BYTES = 64L << 20;

  private final FileChannel channel;
  private final Runnable renewLease;
  private final CRC32C crc = new CRC32C();

  /** Bytes before the offset that are still to be read for the checksum. */
  private long skipped;

  private Future<?> scan = CompletableFuture.completedFuture(null);
  private Runnable atEnd = () -> {};

  /** A reader that starts at an offset; the bytes before it are read for the checksum. */
  public SnapshotFileReader(Path file, long offset, Runnable renewLease) throws IOException {
    this.channel = FileChannel.open(file, StandardOpenOption.READ);
    this.renewLease = renewLease;
    this.skipped = offset;
  }

  /** Holds the file back until a scan of its replica for damage has ended, and fails with that. */
  public SnapshotFileReader after(Future<?> scan) {
    this.scan = scan;
    return this;
  }

  /** Runs an action when the whole file has been read. */
  SnapshotFileReader atEnd(Runnable action) {
    this.atEnd = action;
    return this;
  }

  /** Adds the first bytes of a file to a checksum, and leaves the channel's position after them. */
  static void checksum(FileChannel channel, long bytes, CRC32C crc) throws IOException {
    ByteBuffer chunk = ByteBuffer.allocate(CHUNK_BYTES);
    for (long left = bytes; left > 0; left -= chunk.limit()) {
      chunk.clear().limit((int) Math.min(CHUNK_BYTES, left));
      if (channel.read(chunk) <= 0) {
        throw new IOException("the file ends %d bytes before byte %d".formatted(left, bytes));
      }
      crc.update(chunk.flip());
    }
  }

  /**
   * The next chunk of at most 1 MiB; null at the end of the file. Empty chunks tell the receiver
   * that the replica is being scanned, or that bytes before the offset are being read.
   */
  public @Nullable ByteBuffer next() throws IOException {
    renewLease.run();
    if (!awaitScan()) {
      return ByteBuffer.allocate(0);
    }
    if (skipped > 0) {
      long part = Math.min(skipped, SKIPPED_BYTES);
      checksum(channel, part, crc);
      skipped -= part;
      return ByteBuffer.allocate(0);
    }
    ByteBuffer chunk = ByteBuffer.allocate(CHUNK_BYTES);
    if (channel.read(chunk) <= 0) {
      atEnd.run();
      return null;
    }
    crc.update(chunk.flip());
    return chunk.rewind();
  }

  /** Waits up to a second; whether the scan has ended. */
  private boolean awaitScan() throws IOException {
    try {
      var _ = scan.get(1, TimeUnit.SECONDS);
      return true;
    } catch (TimeoutException goesOn) {
      return false;
    } catch (ExecutionException e) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "this replica can't be read whole, and is not copied: " + Refusal.textOf(e.getCause()));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new InterruptedIOException("interrupted while the replica was being scanned");
    }
  }

  /** CRC-32C of all bytes that were read. */
  public int crc() {
    return (int) crc.getValue();
  }

  @Override
  public void close() throws IOException {
    channel.close();
  }
}
