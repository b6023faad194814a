package io.tensorhold.server.rpc.guard;

import com.google.protobuf.Descriptors.Descriptor;
import com.google.protobuf.DiscardUnknownFieldsParser;
import com.google.protobuf.Message;
import io.grpc.KnownLength;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.reflection.v1.ServerReflectionGrpc;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.CallHeap;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.wire.ParsedSize;
import io.tensorhold.wire.WireLimits;
import io.tensorhold.wire.frame.HeaderMarshaller;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.PushbackInputStream;
import java.io.UncheckedIOException;
import java.util.List;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import java.util.stream.Stream;

/**
 * Reads and parses requests after it has reserved heap for their bytes and objects. A request or
 * header of less than {@value #SMALL_BYTES} bytes becomes a megabyte at most, and is parsed at
 * once. Pulls, and small requests other than pushes, count among the open calls of their client.
 * Methods for anybody take no large ones: their callers could keep the heap that all large requests
 * share. Nor does reflection, which repeats requests in answers that reserve no memory.
 *
 * <p>Unknown fields are dropped. Parts of requests outlive their calls, in the catalog and in
 * pushes that wait, and the limits there count only the fields that they know.
 *
 * <p>gRPC answers what a marshaller throws with UNKNOWN and no reason, so this one returns
 * refusals.
 */
final class RequestMarshaller<Q> implements MethodDescriptor.Marshaller<ReceivedRequest<Q>> {
  static final int SMALL_BYTES = CallHeap.SMALL_BYTES;

  /** Largest request that an event loop parses, which takes a few milliseconds. */
  private static final int QUICK_BYTES = 1 << 20;

  private static final int QUICK_HEAP_BYTES = 4 << 20;

  /**
   * By the hash of an identity. Its compressed requests take turns, and so one processor at most:
   * they cost their sender next to nothing. No event loop reads them.
   */
  private static final List<Lock> INFLATING =
      Stream.<Lock>generate(() -> new ReentrantLock(true)).limit(64).toList();

  private final MethodDescriptor.Marshaller<Q> marshaller;
  private final ParsedSize size;
  private final ParsedHeap heap;
  private final boolean quick;
  private final boolean oneRequest;
  private final boolean onlySmall;

  /**
   * A marshaller in front of another.
   *
   * @param quick whether threads read requests here that must not be kept
   * @param forAnybody whether the method needs no token
   */
  RequestMarshaller(
      MethodDescriptor<Q, ?> method,
      Descriptor type,
      ParsedHeap heap,
      boolean quick,
      boolean forAnybody) {
    this.marshaller = method.getRequestMarshaller();
    this.oneRequest = method.getType().clientSendsOneMessage();
    this.onlySmall =
        forAnybody || ServerReflectionGrpc.SERVICE_NAME.equals(method.getServiceName());
    this.heap = heap;
    this.quick = quick;
    this.size =
        ParsedSize.withContainers(
            marshaller instanceof HeaderMarshaller
                ? type.findFieldByNumber(1).getMessageType()
                : type);
  }

  @Override
  public InputStream stream(ReceivedRequest<Q> request) {
    throw new UnsupportedOperationException("a server sends no requests");
  }

  @Override
  public ReceivedRequest<Q> parse(InputStream in) {
    if (in instanceof KnownLength || onlySmall) {
      return read(in);
    }
    Lock turn =
        INFLATING.get(Math.floorMod(Call.current().caller().name().hashCode(), INFLATING.size()));
    turn.lock();
    try {
      ReceivedRequest<Q> request = read(in);
      Supplier<ReceivedRequest<Q>> unread = request.unread();
      return unread == null ? request : unread.get();
    } finally {
      turn.unlock();
    }
  }

  private ReceivedRequest<Q> read(InputStream in) {
    try {
      if (in instanceof KnownLength && in.available() < SMALL_BYTES) {
        return small(in);
      }
      if (marshaller instanceof HeaderMarshaller<Q> frames) {
        return frame(frames, in);
      }
      int most = in instanceof KnownLength ? in.available() : WireLimits.MESSAGE_BYTES;
      byte[] head = in.readNBytes(SMALL_BYTES); // the length of a compressed one is unknown
      if (head.length < SMALL_BYTES) {
        return small(new ByteArrayInputStream(head));
      }
      if (onlySmall) {
        throw Refusal.limit(
            "open-request-bytes",
            head.length,
            SMALL_BYTES - 1,
            "bytes of a request for reflection, or one that needs no token: value=%d or more, limit=%d");
      }
      PushbackInputStream all = new PushbackInputStream(in, head.length);
      all.unread(head);
      return large(all, ParsedHeap.ofCopy(most));
    } catch (Refusal refusal) {
      return ReceivedRequest.refused(refusal);
    } catch (StatusRuntimeException | IOException | UncheckedIOException e) {
      return unreadable(e);
    }
  }

  /** The bytes count until they are parsed: any number of requests may wait for a thread. */
  private ReceivedRequest<Q> large(InputStream in, long needed) throws IOException {
    Taken objects = new Taken();
    ParsedHeap.Claim copy = claim();
    copy.take(needed);
    byte[] bytes;
    try {
      bytes = in.readAllBytes();
    } catch (IOException | RuntimeException e) {
      copy.release();
      throw e;
    }
    Supplier<ReceivedRequest<Q>> parsing =
        () -> {
          try {
            return whole(bytes, objects);
          } finally {
            copy.release();
          }
        };
    return quick && (bytes.length > QUICK_BYTES || size.of(bytes) > QUICK_HEAP_BYTES)
        ? ReceivedRequest.unread(parsing)
        : parsing.get();
  }

  private ReceivedRequest<Q> small(InputStream in) throws IOException {
    if (marshaller instanceof HeaderMarshaller<Q>) {
      return ReceivedRequest.message(marshaller.parse(in), null, 0);
    }
    byte[] bytes = in.readNBytes(in.available());
    long kept = size.of(bytes);
    Call.current().heap().keep(kept);
    return ReceivedRequest.message(message(bytes), null, kept);
  }

  @SuppressWarnings("unchecked") // the prototype's own type
  private Q message(byte[] bytes) {
    var type =
        (Message) ((MethodDescriptor.PrototypeMarshaller<Q>) marshaller).getMessagePrototype();
    try {
      return (Q) DiscardUnknownFieldsParser.wrap(type.getParserForType()).parseFrom(bytes);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  private ReceivedRequest<Q> whole(byte[] bytes, Taken taken) {
    return taken.with(
        () -> {
          taken.claim.take(size.of(bytes));
          return message(bytes);
        });
  }

  private ReceivedRequest<Q> frame(HeaderMarshaller<Q> frames, InputStream in) {
    Taken taken = new Taken();
    return taken.with(() -> frames.parse(in, taken::copy, taken::header));
  }

  private static <Q> ReceivedRequest<Q> unreadable(Exception e) {
    boolean tooLong = Status.fromThrowable(e).getCode() == Status.Code.RESOURCE_EXHAUSTED;
    Throwable why = e.getCause() == null ? e : e.getCause();
    return ReceivedRequest.refused(
        new Refusal(
            tooLong ? Reason.LIMIT : Reason.REQUEST_INVALID,
            "the request can't be read: " + why.getMessage()));
  }

  /** In the thread of the call. */
  private ParsedHeap.Claim claim() {
    return heap.claim(Call.current().caller().name());
  }

  /** Heap that one request has taken. */
  private final class Taken {
    private final ParsedHeap.Claim claim = claim();
    private long small;
    private long copied;

    ReceivedRequest<Q> with(Supplier<Q> reading) {
      try {
        Q request = reading.get();
        long kept = quick && !oneRequest ? claim.bytes() : 0;
        Call.current().heap().keep(kept);
        return ReceivedRequest.message(request, claim, kept);
      } catch (Refusal refusal) {
        claim.release();
        return ReceivedRequest.refused(refusal);
      } catch (StatusRuntimeException | UncheckedIOException e) {
        claim.release();
        return unreadable(e);
      }
    }

    /** Takes heap for the bytes of a frame's field. */
    void copy(int length) {
      copied += length;
      if (copied >= SMALL_BYTES) {
        claim.take(ParsedHeap.ofCopy(length));
      }
    }

    /** Takes heap for a header, or for a part of one that comes in several. */
    void header(byte[] part) {
      small += part.length;
      if (small >= SMALL_BYTES) {
        claim.take(size.of(part));
      }
    }
  }
}
