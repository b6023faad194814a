package io.tensorhold.server.rpc.guard;

import com.google.rpc.ErrorInfo;
import io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.Status;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.access.CallAccess;
import io.tensorhold.server.rpc.call.CallHeap;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.wire.VisibleText;
import io.tensorhold.wire.frame.Frame;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.PriorityBlockingQueue;
import org.jspecify.annotations.Nullable;

/**
 * A call as its method sees it. A request that is refused before it is parsed ends the call with
 * the reason; to the method it looks cancelled, and what the method still sends is dropped.
 */
final class GuardedCall<Q, A> extends SimpleForwardingServerCall<Q, A> {
  /** Longest description: it is sent in headers, and too many end the client's connection. */
  private static final int DESCRIPTION_BYTES = 1024;

  private final MethodDescriptor<Q, A> method;
  private final Errors errors;
  private final CallAccess<Q, A> access;
  private final CallHeap heap = Call.current().heap();

  /**
   * Heap of each request of a stream, except pushes, that has no answer yet. Answers come in any
   * order, so each releases the least: what is counted is never less than what is kept.
   */
  private final Queue<Long> unanswered = new PriorityBlockingQueue<>(1);

  private volatile boolean refused;
  private boolean closed;

  @SuppressWarnings("unchecked") // a call takes no requests: its listener does
  GuardedCall(
      ServerCall<ReceivedRequest<Q>, A> call,
      MethodDescriptor<Q, A> method,
      Errors errors,
      CallAccess<Q, A> access) {
    super((ServerCall<Q, A>) (ServerCall<?, A>) call);
    this.method = method;
    this.errors = errors;
    this.access = access;
  }

  /** Starts the method; returns the listener that passes requests on to it. */
  ServerCall.Listener<ReceivedRequest<Q>> start(ServerCallHandler<Q, A> handler, Metadata headers) {
    if (method.getType() != MethodDescriptor.MethodType.UNARY) {
      access.endWith(() -> refuse(CallAccess.changed()));
    }
    return new Requests(handler.startCall(this, headers));
  }

  @Override
  public void request(int messages) {
    if (access.limited()) {
      access.whenDue(() -> super.request(messages), this::refuse);
    } else {
      super.request(messages);
    }
  }

  /** Ends the call; other threads may be sending. */
  synchronized void refuse(Throwable why) {
    refused = true;
    if (!closed) {
      closed = true;
      errors.close(delegate(), why);
    }
  }

  @Override
  public synchronized void sendHeaders(Metadata headers) {
    if (!refused) {
      super.sendHeaders(headers);
    }
  }

  @Override
  public synchronized void sendMessage(A message) {
    if (!refused) {
      Long answered = unanswered.poll();
      if (answered != null) {
        heap.release(answered);
      }
      A shown;
      try {
        shown = access.shown(message);
      } catch (Refusal revoked) { // while the method was at work
        refuse(CallAccess.changed());
        return;
      }
      super.sendMessage(shown);
    }
  }

  @Override
  public synchronized void close(Status status, Metadata trailers) {
    if (refused || closed) {
      return;
    }
    closed = true;
    if (!status.isOk()) {
      ErrorInfo error = errors.infoOf(status, trailers);
      access.failed(error);
      Refusal other = access.mayBeAnswered() ? access.withoutNames(error) : CallAccess.changed();
      if (other != null) {
        errors.close(delegate(), other);
        return;
      }
    }
    super.close(shortened(status), trailers);
  }

  /** gRPC's own services repeat input in descriptions. */
  private static Status shortened(Status status) {
    String description = status.getDescription();
    return description == null
        ? status
        : status.withDescription(VisibleText.of(description, DESCRIPTION_BYTES));
  }

  @Override
  public MethodDescriptor<Q, A> getMethodDescriptor() {
    return method;
  }

  private final class Requests extends ServerCall.Listener<ReceivedRequest<Q>> {
    private ServerCall.Listener<Q> plain;
    private @Nullable ReceivedRequest<Q> held;
    private boolean over;

    Requests(ServerCall.Listener<Q> plain) {
      this.plain = plain;
      heap.hold(); // the last event may wait for a thread long after the stream is closed
    }

    @Override
    public void onMessage(ReceivedRequest<Q> request) {
      if (over || refused) {
        drop(request);
      } else if (request.refusal() != null) {
        refuseAll(request.refusal());
      } else {
        handle(request);
      }
    }

    private void handle(ReceivedRequest<Q> request) {
      Q message = Objects.requireNonNull(request.message());
      boolean waits = access.isAheadOfCatalog(message);
      long header = waits && message instanceof Frame<?> push ? CallHeap.ofWaiting(push) : 0;
      try {
        heap.keep(header);
        message = access.check(message);
      } catch (Refusal why) {
        drop(request);
        refuseAll(why);
        return;
      }
      if (request.kept() > 0 && !method.getType().clientSendsOneMessage()) {
        unanswered.add(request.kept());
      }
      if (waits && !(message instanceof Frame)) { // pushes wait in this thread, others without one
        heap.holdUntil(access.caughtUp(message));
      }
      pass(message, request);
      heap.release(header);
    }

    private void refuseAll(Refusal why) {
      refuse(why);
      end().onCancel();
    }

    private void pass(Q message, ReceivedRequest<Q> request) {
      if (method.getType().clientSendsOneMessage() && held == null) { // lives as long as the call
        held = request;
        plain.onMessage(message);
      } else {
        try {
          plain.onMessage(message);
        } finally {
          request.release();
        }
      }
    }

    private void drop(ReceivedRequest<Q> request) {
      request.release();
      if (request.message() instanceof Frame<?> frame) {
        frame.close();
      }
    }

    /** Releases the method's listener: the transport keeps this while the client's side is open. */
    private ServerCall.Listener<Q> end() {
      over = true;
      access.over();
      if (held != null) {
        heap.whenIdle(held::release);
        held = null;
      }
      heap.done();
      ServerCall.Listener<Q> ended = plain;
      plain = new ServerCall.Listener<>() {};
      return ended;
    }

    @Override
    public void onHalfClose() {
      if (!over) {
        plain.onHalfClose();
      }
    }

    @Override
    public void onCancel() {
      if (!over) {
        end().onCancel();
      }
    }

    @Override
    public void onComplete() {
      if (!over) {
        ServerCall.Listener<Q> ended = end();
        if (refused) { // it was ended while its method was at work
          ended.onCancel();
        } else {
          ended.onComplete();
        }
      }
    }

    @Override
    public void onReady() {
      if (!over) {
        plain.onReady();
      }
    }
  }
}
