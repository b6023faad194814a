package io.tensorhold.http;

import io.netty.channel.ChannelFuture;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.server.base.OffHeap;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.Deque;
import org.jspecify.annotations.Nullable;

/**
 * Memory for the files that are being sent. Each file has a small piece. A client that takes those
 * quickly gets large ones, two at a time, as long as there are any: they save requests to the
 * shards. So a slow client holds little, and nobody waits for it.
 */
final class DownloadBuffers {
  private static final int SMALL_BYTES = 256 << 10;
  private static final int LARGE_BYTES = 4 << 20;

  /**
   * More than the buffers of both sockets, which even a client that reads nothing fills at once.
   */
  private static final long TRIAL_BYTES = 16 << 20;

  /** A quick client takes at least 4 MB/s. */
  private static final long QUICK_NANOS_PER_BYTE = 250;

  private static final int PATIENCE_SECONDS = 30;

  private final HttpLimits limits;

  DownloadBuffers(HttpLimits limits) {
    this.limits = limits;
  }

  /** A part of a file, from when it is read until the client has taken it. */
  static final class Piece {
    private final boolean large;
    private @Nullable MemorySegment memory;
    private @Nullable ChannelFuture write;
    private long sent;

    private Piece(boolean large) {
      this.large = large;
    }

    boolean isLarge() {
      return large;
    }

    /** How many bytes it may have. */
    int capacity() {
      return large ? LARGE_BYTES : SMALL_BYTES;
    }

    /** Memory for the piece, unless it has its own. */
    ByteBuffer memory(int bytes) {
      if (memory == null) {
        memory = OffHeap.allocate(capacity());
      }
      return memory.asByteBuffer().limit(bytes);
    }

    /** The piece is being sent. */
    void sending(ChannelFuture future, long bytes) {
      write = future;
      sent = bytes;
    }
  }

  /** The pieces of a file. */
  final class Sending implements AutoCloseable {
    private final Object client;
    private final Deque<Piece> pieces = new ArrayDeque<>();

    /** Bytes that the client has taken quickly, one piece after another. */
    private long quickly;

    private Sending(Object client) {
      this.client = client;
    }

    /** Begins a piece, when enough of those before it are sent. */
    Piece next() throws IOException {
      boolean large = quickly >= TRIAL_BYTES && limits.largePieces.take(client, 1);
      Piece next = new Piece(large);
      try {
        while (pieces.size() > (large ? 1 : 0)) {
          sent(pieces.getFirst());
        }
      } finally {
        pieces.addLast(next);
      }
      return next;
    }

    private void sent(Piece first) throws IOException {
      if (first.write != null) {
        long begun = System.nanoTime();
        Exchange.await(first.write, first.sent);
        boolean quick = System.nanoTime() - begun <= first.sent * QUICK_NANOS_PER_BYTE;
        quickly = quick ? quickly + first.sent : 0;
      }
      free(pieces.removeFirst());
    }

    private void free(Piece piece) {
      if (piece.memory != null) {
        OffHeap.free(piece.memory);
      }
      if (piece.large) {
        limits.largePieces.free(client, 1);
      }
    }

    @Override
    public void close() {
      for (Piece piece : pieces) {
        if (piece.write != null) {
          try {
            Exchange.await(piece.write, piece.sent);
          } catch (IOException gone) {
            piece.write.awaitUninterruptibly(); // it ends with the connection
          }
        }
        free(piece);
      }
      limits.files.free(client, 1);
    }
  }

  /** Begins to send a file; waits if too many are being sent. */
  Sending begin(Object client) {
    if (!limits.files.await(client, 1, PATIENCE_SECONDS)) {
      throw new TensorholdException(
          "UNAVAILABLE", "too many files are being sent to this address: try again later");
    }
    return new Sending(client);
  }
}
