package io.tensorhold.server.rpc.call;

import com.google.protobuf.Message;
import io.grpc.stub.StreamObserver;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.util.List;

/**
 * The {@link SendWindow} of messages with payloads. A payload that goes to the socket from where it
 * lies counts until the transport releases it.
 *
 * @param <H> headers of the messages
 */
public final class FrameWindow<H extends Message> extends SendWindow<Frame<H>> {
  /** Bytes of a piece, on average, below which the transport copies a payload. */
  private static final long PIECE_BYTES = 32 << 10;

  /** Bytes of a payload from which on small pieces are gathered. */
  private static final long GATHERED_BYTES = 64 << 10;

  /**
   * A message to be sent.
   *
   * @param pieces of the payload, which stay unchanged until {@code release} runs
   */
  public record Response<H extends Message>(
      H header, List<MemorySegment> pieces, Runnable release) {
    /** A message without a payload. */
    public static <H extends Message> Response<H> of(H header) {
      return new Response<>(header, List.of(), () -> {});
    }
  }

  public FrameWindow(
      StreamObserver<Frame<H>> out,
      ResponseMemory memory,
      Errors errors,
      Runnable onSpace,
      Runnable onEnd) {
    super(out, memory, errors, onSpace, onEnd);
  }

  /**
   * Sends a message, and releases it if the call has ended.
   *
   * @param reserved for it; 0: it is small, or {@link #hasSpace} was true
   */
  public void send(Response<H> answer, long reserved) {
    long payloadBytes = 0;
    for (MemorySegment piece : answer.pieces) {
      payloadBytes += piece.byteSize();
    }
    long bytes = answer.header.getSerializedSize() + payloadBytes;
    if (payloadBytes == 0) {
      try (Frame<H> frame = Frame.of(answer.header, List.of(), answer.release)) {
        send(frame, bytes, reserved);
      }
      return;
    }
    Response<H> sent =
        payloadBytes >= GATHERED_BYTES && payloadBytes < PIECE_BYTES * answer.pieces.size()
            ? gathered(answer, payloadBytes)
            : answer;
    begin(bytes, reserved);
    Payload payload = new Payload(bytes, sent.release);
    try (Frame<H> frame = Frame.of(sent.header, sent.pieces, payload)) {
      handOver(frame);
    }
    payload.handedOver();
  }

  /**
   * The same message in one piece, which goes to the socket from where it lies. The transport would
   * copy small pieces twice, and could not report when they were sent.
   */
  private static <H extends Message> Response<H> gathered(Response<H> answer, long payloadBytes) {
    MemorySegment memory;
    try {
      // Few sizes, so that freed memory is reused.
      memory = OffHeap.allocate(Math.ceilDiv(payloadBytes, GATHERED_BYTES) * GATHERED_BYTES);
    } catch (OutOfMemoryError e) {
      return answer; // slower, but its client waits for it
    }
    Frame.copy(answer.pieces, memory);
    answer.release.run();
    return new Response<>(
        answer.header, List.of(memory.asSlice(0, payloadBytes)), () -> OffHeap.free(memory));
  }

  /**
   * Tells payloads that the transport copied, which it releases before it takes the message, from
   * those that it references and releases on an event loop after they were sent.
   */
  private final class Payload implements Runnable {
    private final long bytes;
    private final Runnable release;
    private final Thread sender = Thread.currentThread();

    /** Used by the sending thread only, as {@link #copied} is. */
    private boolean handedOver;

    private boolean copied;

    Payload(long bytes, Runnable release) {
      this.bytes = bytes;
      this.release = release;
    }

    @Override
    public void run() {
      release.run();
      if (Thread.currentThread() == sender && !handedOver) {
        copied = true;
      } else {
        released(bytes);
      }
    }

    void handedOver() {
      handedOver = true;
      if (copied) {
        copied(bytes);
      }
    }
  }
}
