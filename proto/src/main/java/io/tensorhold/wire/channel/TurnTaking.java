package io.tensorhold.wire.channel;

import io.netty.buffer.ByteBuf;
import io.netty.handler.codec.http2.Http2CodecUtil;
import io.netty.handler.codec.http2.Http2ConnectionAdapter;
import io.netty.handler.codec.http2.Http2Stream;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.LongAdder;

/**
 * Has one connection of a server take {@link ReadTurns} while it is amid large requests, and those
 * of all connections hold a quarter of the direct memory, or all requests half of it. Only its
 * event loop uses it.
 */
final class TurnTaking extends Http2ConnectionAdapter {
  /** Incomplete bytes that need no turn, and the size of reads while there are turns. */
  static final int FREE_BYTES = 64 << 10;

  private static final int TICK_MILLIS = 10;

  /** With several streams, a connection may never be between requests. Its turn ends by time. */
  private static final int TURN_MILLIS = 2000;

  private static final long EIGHTH = InboundMemory.MOST / 8;
  private static final ReadTurns TURNS = new ReadTurns(2 * EIGHTH);

  /** Bytes of the incomplete requests of all connections. */
  private static final LongAdder INCOMPLETE = new LongAdder();

  /** Whether an event loop runs {@link #tick}; it does while any connection waits. */
  private static final AtomicBoolean TICKING = new AtomicBoolean();

  private final PartialMessages messages = new PartialMessages();
  private final ScheduledExecutorService loop;
  private final ReadTurns.Turn turn;
  private boolean queued;
  private boolean closed;

  /** At most so many bytes are those of an incomplete frame. */
  private long unframed;

  /** Bytes of the DATA frames that the present read has completed. */
  private long framed;

  /** Its part of {@link #INCOMPLETE}. */
  private long counted;

  /** {@code resume} runs on the loop when the connection waits no more. */
  TurnTaking(Object address, ScheduledExecutorService loop, Runnable resume) {
    this.loop = loop;
    this.turn = new ReadTurns.Turn(address, () -> loop.execute(resume));
  }

  static boolean isContended() {
    return INCOMPLETE.sum() > 2 * EIGHTH || InboundMemory.heldByAll() > 4 * EIGHTH;
  }

  boolean isWaiting() {
    return turn.isWaiting();
  }

  /** Counts a DATA frame of an open stream. */
  void onData(int stream, ByteBuf data) {
    framed += Http2CodecUtil.FRAME_HEADER_LENGTH + data.readableBytes();
    messages.add(stream, data);
  }

  @Override
  public void onStreamClosed(Http2Stream stream) {
    messages.end(stream.id());
    count();
  }

  /** Called when the frames of a read are handled. */
  void afterRead(int bytes) {
    unframed =
        Math.clamp(unframed + bytes - framed, 0, framed > 0 ? bytes : LargeFrames.MAX_FRAME_BYTES);
    framed = 0;
    count();
    if (counted > FREE_BYTES && isContended()) {
      long now = InboundMemory.millis();
      if (queued
          && !isWaiting()
          && now - turn.since() > TURN_MILLIS
          && INCOMPLETE.sum() < 3 * EIGHTH) {
        TURNS.leave(turn, now);
      }
      queued = true;
      TURNS.read(turn, bytes, messages.announced(), now);
      keepTicking();
    }
  }

  void close() {
    closed = true;
    count();
  }

  /** Updates the sum, and ends the turn between requests. */
  private void count() {
    long incomplete = closed ? 0 : messages.received() + unframed;
    boolean between = incomplete < counted && incomplete <= LargeFrames.MAX_FRAME_BYTES;
    INCOMPLETE.add(incomplete - counted);
    counted = incomplete;
    if (queued && between) {
      queued = false;
      TURNS.leave(turn, InboundMemory.millis());
      keepTicking();
    }
  }

  private void keepTicking() {
    if (TICKING.compareAndSet(false, true)) {
      var _ = loop.schedule(this::tick, TICK_MILLIS, TimeUnit.MILLISECONDS);
    }
  }

  private void tick() {
    TICKING.set(false);
    long now = InboundMemory.millis();
    if (!isContended()) {
      TURNS.openAll(now);
      return;
    }
    if (InboundMemory.isExhausted()) {
      TURNS.excuse(now);
    }
    TURNS.assign(now);
    keepTicking();
  }
}
