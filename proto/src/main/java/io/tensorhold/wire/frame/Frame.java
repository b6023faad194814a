package io.tensorhold.wire.frame;

import com.google.protobuf.Message;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.jspecify.annotations.Nullable;

/**
 * A message with block payloads: its header, and the payloads one after another.
 *
 * <p>The owner of a frame closes it. The transport may send the memory of a frame long after that:
 * its release runs once, when the frame is closed and the transport has released every piece. The
 * payload of a received frame is still in the transport's buffers; it can be read once, from the
 * front.
 *
 * @param <H> type of the header
 */
public final class Frame<H extends Message> implements AutoCloseable {
  private static final MemorySegment NOTHING = MemorySegment.ofArray(new byte[0]);

  private final H header;
  private final List<MemorySegment> pieces;
  private final @Nullable PayloadSource source;
  private final long bytes;
  private final Runnable release;
  private final AtomicInteger holders = new AtomicInteger(1);
  private final AtomicBoolean closed = new AtomicBoolean();
  private PayloadPool.@Nullable Lease whole;

  private Frame(
      H header,
      List<MemorySegment> pieces,
      @Nullable PayloadSource source,
      long bytes,
      Runnable release) {
    this.header = header;
    this.pieces = pieces;
    this.source = source;
    this.bytes = bytes;
    this.release = release;
  }

  /** A frame to be sent; the pieces stay unchanged until {@code release} runs. */
  public static <H extends Message> Frame<H> of(
      H header, List<MemorySegment> pieces, Runnable release) {
    long bytes = 0;
    for (MemorySegment piece : pieces) {
      bytes += piece.byteSize();
    }
    return new Frame<>(header, List.copyOf(pieces), null, bytes, release);
  }

  /** Copies pieces one after another to the front of the target, which is large enough. */
  public static void copy(List<MemorySegment> pieces, MemorySegment target) {
    long at = 0;
    for (MemorySegment piece : pieces) {
      MemorySegment.copy(piece, 0, target, at, piece.byteSize());
      at += piece.byteSize();
    }
  }

  static <H extends Message> Frame<H> received(H header, @Nullable PayloadSource source) {
    return source == null
        ? new Frame<>(header, List.of(), null, 0, () -> {})
        : new Frame<>(header, List.of(), source, source.left(), source::close);
  }

  /**
   * A received frame whose payload is in shared memory.
   *
   * @param release runs when the frame is closed
   */
  public static <H extends Message> Frame<H> lying(
      H header, MemorySegment payload, Runnable release) {
    PayloadSource source = new PayloadSource(payload);
    return new Frame<>(header, List.of(), source, source.left(), release);
  }

  /** A received frame under another header. It takes the place of this one, which it closes. */
  public Frame<H> with(H other) {
    return new Frame<>(other, pieces, source, bytes, this::close);
  }

  /** The header. */
  public H header() {
    return header;
  }

  /** Bytes of all payloads together. */
  public long payloadBytes() {
    return bytes;
  }

  /**
   * Fills {@code target} with the next bytes of a received frame's payload.
   *
   * @throws IllegalStateException if fewer bytes are left
   */
  public void read(MemorySegment target) {
    if (target.byteSize() > 0) {
      unread(target.byteSize()).read(target);
    }
  }

  /** As {@link #read}, but drops the bytes. */
  public void skip(int count) {
    if (count > 0) {
      unread(count).skip(count);
    }
  }

  /** CRC-32C of the bytes that {@link #read} would give next, which are not copied for that. */
  public int checksumOfNext(int count) {
    return count > 0 ? unread(count).checksum(count) : 0;
  }

  private PayloadSource unread(long count) {
    if (source == null || source.left() < count) {
      throw new IllegalStateException(
          "a frame has fewer bytes of payload left than asked for: value=%d allowed=%d"
              .formatted(count, source == null ? 0 : source.left()));
    }
    return source;
  }

  /**
   * The payload of a received frame in one piece, valid until the frame is closed. In shared memory
   * it is not copied, so that the sender could still change it.
   *
   * @throws IllegalStateException if the frame is one to be sent, or was read from already
   */
  public MemorySegment payload() {
    if (bytes == 0) {
      return NOTHING;
    }
    MemorySegment lying = source == null ? null : source.lying();
    if (lying != null) {
      return lying;
    }
    PayloadPool.Lease lease = whole;
    if (lease == null) {
      lease = PayloadPool.take(Math.toIntExact(bytes));
      whole = lease;
      read(lease.memory());
    }
    return lease.memory();
  }

  /** The payloads of a frame that was made here; a received one has none. */
  public List<MemorySegment> pieces() {
    return pieces;
  }

  /** Adds a holder: the transport, for a piece that it sends. */
  void hold() {
    holders.incrementAndGet();
  }

  /** Removes a holder. */
  void release() {
    if (holders.decrementAndGet() == 0) {
      release.run();
    }
  }

  @Override
  public void close() {
    if (closed.compareAndSet(false, true)) {
      PayloadPool.Lease lease = whole;
      if (lease != null) {
        lease.giveBack().run();
      }
      release();
    }
  }
}
