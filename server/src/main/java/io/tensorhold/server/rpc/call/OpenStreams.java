package io.tensorhold.server.rpc.call;

import io.grpc.ForwardingServerCallListener.SimpleForwardingServerCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The bidirectional streams that clients keep open. When the server stops they are half-closed in
 * the clients' place: requests in flight are completed, and then the streams end.
 */
public final class OpenStreams implements ServerInterceptor {
  private final Set<OpenStream<?>> open = ConcurrentHashMap.newKeySet();

  @Override
  public <Q, A> ServerCall.Listener<Q> interceptCall(
      ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
    ServerCall.Listener<Q> listener = next.startCall(call, headers);
    return call.getMethodDescriptor().getType() == MethodType.BIDI_STREAMING
        ? new OpenStream<>(listener)
        : listener;
  }

  /** Half-closes all open streams. */
  public void end() {
    open.forEach(OpenStream::onHalfClose);
  }

  /** A stream that is half-closed once, by its client or by this server. */
  private final class OpenStream<Q> extends SimpleForwardingServerCallListener<Q> {
    OpenStream(ServerCall.Listener<Q> listener) {
      super(listener);
      open.add(this);
    }

    @Override
    public void onHalfClose() {
      if (open.remove(this)) {
        super.onHalfClose();
      }
    }

    @Override
    public void onCancel() {
      open.remove(this);
      super.onCancel();
    }

    @Override
    public void onComplete() {
      open.remove(this);
      super.onComplete();
    }
  }
}
