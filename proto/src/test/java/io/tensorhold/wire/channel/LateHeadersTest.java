package io.tensorhold.wire.channel;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.CallOptions;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.StreamObserver;
import io.netty.util.internal.ThreadExecutorMap;
import io.tensorhold.wire.WireLimits;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

@Tag("long")
class LateHeadersTest {
  private static final MethodDescriptor.Marshaller<byte[]> BYTES =
      new MethodDescriptor.Marshaller<>() {
        @Override
        public InputStream stream(byte[] value) {
          return new ByteArrayInputStream(value);
        }

        @Override
        public byte[] parse(InputStream stream) {
          try {
            return stream.readAllBytes();
          } catch (IOException e) {
            throw new UncheckedIOException(e);
          }
        }
      };

  private static final MethodDescriptor<byte[], byte[]> METHOD =
      MethodDescriptor.newBuilder(BYTES, BYTES)
          .setType(MethodType.BIDI_STREAMING)
          .setFullMethodName("test/Echo")
          .build();

  private final CompletableFuture<Void> answeredLate = new CompletableFuture<>();

  /** Echoes messages, and answers nevertheless when gRPC has just ended the call. */
  private ServerCall.Listener<byte[]> echo(ServerCall<byte[], byte[]> call, Metadata headers) {
    call.request(2);
    return new ServerCall.Listener<>() {
      @Override
      public void onMessage(byte[] message) {
        if (message.length > 0) {
          call.sendHeaders(new Metadata());
          call.sendMessage(message);
        }
      }

      @Override
      public void onHalfClose() {
        call.close(Status.OK, new Metadata());
      }

      @Override
      public void onCancel() {
        // On this event loop gRPC ends the stream as soon as the method returns.
        ThreadExecutorMap.currentExecutor()
            .execute(
                () -> {
                  call.sendHeaders(new Metadata());
                  call.close(Status.OK, new Metadata());
                  answeredLate.complete(null);
                });
      }
    };
  }

  @Test
  void answerToAMessageThatIsTooLongLeavesTheOtherCallsAlone() throws Exception {
    Server server =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
            .addService(
                ServerServiceDefinition.builder("test").addMethod(METHOD, this::echo).build())
            .directExecutor()
            .build()
            .start();
    ManagedChannel channel = ChannelSettings.client("127.0.0.1", server.getPort()).build();
    try {
      End other = new End();
      StreamObserver<byte[]> otherRequests =
          ClientCalls.asyncBidiStreamingCall(channel.newCall(METHOD, CallOptions.DEFAULT), other);
      otherRequests.onNext(new byte[1]);
      End tooLong = new End();
      StreamObserver<byte[]> requests =
          ClientCalls.asyncBidiStreamingCall(channel.newCall(METHOD, CallOptions.DEFAULT), tooLong);
      requests.onNext(new byte[0]);
      requests.onNext(new byte[WireLimits.MESSAGE_BYTES + 1]);
      assertThatThrownBy(() -> tooLong.future.get(20, TimeUnit.SECONDS))
          .cause()
          .isInstanceOfSatisfying(
              StatusRuntimeException.class,
              e -> assertThat(e.getStatus().getCode()).isEqualTo(Status.Code.RESOURCE_EXHAUSTED));
      answeredLate.get(20, TimeUnit.SECONDS);
      otherRequests.onCompleted();
      assertThat(other.future.get(20, TimeUnit.SECONDS)).isNull();
    } finally {
      channel.shutdownNow();
      server.shutdownNow();
    }
  }

  /** Completed as its call is. */
  private static final class End implements StreamObserver<byte[]> {
    private final CompletableFuture<Void> future = new CompletableFuture<>();

    @Override
    public void onNext(byte[] message) {}

    @Override
    public void onError(Throwable failure) {
      future.completeExceptionally(failure);
    }

    @Override
    public void onCompleted() {
      future.complete(null);
    }
  }
}
