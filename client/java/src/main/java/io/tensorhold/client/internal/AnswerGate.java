package io.tensorhold.client.internal;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * Admits the unary calls that a thread makes through any client, and their answers by size before
 * they are parsed. A call that is not admitted fails with ABORTED, which clients do not retry.
 * Subclasses must be thread-safe: calls to all servers are made at once.
 */
public abstract class AnswerGate {
  /** The gate of this thread's calls, if it is bound. */
  public static final ScopedValue<AnswerGate> PRESENT = ScopedValue.newInstance();

  static final ClientInterceptor INTERCEPTOR =
      new ClientInterceptor() {
        @Override
        public <Q, A> ClientCall<Q, A> interceptCall(
            MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
          if (!PRESENT.isBound() || method.getType() != MethodDescriptor.MethodType.UNARY) {
            return next.newCall(method, options);
          }
          if (!PRESENT.get().admitsCall(String.valueOf(method.getBareMethodName()))) {
            throw REFUSED.asRuntimeException();
          }
          return new Gated<>(PRESENT.get(), method.getResponseMarshaller())
              .call(method, options, next);
        }
      };

  private static final Status REFUSED = Status.ABORTED.withDescription("not admitted");

  /** Whether a call may be made, by the name of its method without the service. */
  public abstract boolean admitsCall(String method);

  /** Whether an answer of some bytes may be parsed; otherwise it is dropped. */
  public abstract boolean admitsAnswer(int bytes);

  /** Work for another thread, behind the gate of this one. */
  public static <T> Supplier<T> inherited(Supplier<T> work) {
    if (!PRESENT.isBound()) {
      return work;
    }
    ScopedValue.Carrier same = ScopedValue.where(PRESENT, PRESENT.get());
    return () -> same.call(work::get);
  }

  /** The parser of one call's answer. */
  private static final class Gated<A> implements MethodDescriptor.Marshaller<A> {
    private final AnswerGate gate;
    private final MethodDescriptor.Marshaller<A> parser;

    /** Replaces the CANCELLED that gRPC makes of a parser's failure, which would be retried. */
    private volatile @Nullable Status refusal;

    Gated(AnswerGate gate, MethodDescriptor.Marshaller<A> parser) {
      this.gate = gate;
      this.parser = parser;
    }

    <Q> ClientCall<Q, A> call(MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
      var gated = method.toBuilder(method.getRequestMarshaller(), this).build();
      return new SimpleForwardingClientCall<>(next.newCall(gated, options)) {
        @Override
        public void start(Listener<A> listener, Metadata headers) {
          super.start(
              new SimpleForwardingClientCallListener<>(listener) {
                @Override
                public void onClose(Status status, Metadata trailers) {
                  super.onClose(refusal == null ? status : refusal, trailers);
                }
              },
              headers);
        }
      };
    }

    @Override
    public InputStream stream(A answer) {
      return parser.stream(answer);
    }

    @Override
    public A parse(InputStream answer) {
      try {
        if (!gate.admitsAnswer(answer.available())) { // exact: servers do not compress
          refusal = REFUSED;
          throw REFUSED.asRuntimeException();
        }
      } catch (IOException e) {
        throw new UncheckedIOException(e);
      }
      return parser.parse(answer);
    }
  }
}
