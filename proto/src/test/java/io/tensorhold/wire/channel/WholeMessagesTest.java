package io.tensorhold.wire.channel;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import com.google.protobuf.BytesValue;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerServiceDefinition;
import io.grpc.protobuf.ProtoUtils;
import io.netty.buffer.ByteBuf;
import io.netty.channel.Channel;
import io.netty.channel.ChannelFuture;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.EventLoopGroup;
import io.netty.handler.codec.http2.Http2ConnectionHandler;
import io.netty.handler.codec.http2.Http2Exception;
import io.netty.handler.codec.http2.Http2FrameListenerDecorator;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Many streams of one connection that all have large messages to send. */
@Tag("long")
class WholeMessagesTest {
  private static final int MESSAGE_BYTES = 1 << 20;
  private static final BytesValue MESSAGE =
      BytesValue.of(ByteString.copyFrom(new byte[MESSAGE_BYTES]));
  private static final MethodDescriptor<BytesValue, BytesValue> READ = method("test/Read");
  private static final MethodDescriptor<BytesValue, BytesValue> UNREAD = method("test/Unread");

  private final Semaphore received = new Semaphore(0);

  /** The most bytes of messages that had begun to arrive, and were not whole. */
  private final AtomicLong mostBegun = new AtomicLong();

  private final EventLoopGroup loops =
      new EventLoops.Loops(1, "test") {
        @Override
        public ChannelFuture register(Channel connection) {
          return super.register(LargeFrames.on(connection, (http2, _) -> count(http2)));
        }
      };

  private Server server;
  private ManagedChannel channel;

  private static MethodDescriptor<BytesValue, BytesValue> method(String name) {
    var bytes = ProtoUtils.marshaller(MESSAGE);
    return MethodDescriptor.newBuilder(bytes, bytes)
        .setType(MethodDescriptor.MethodType.BIDI_STREAMING)
        .setFullMethodName(name)
        .build();
  }

  private void count(Http2ConnectionHandler http2) {
    PartialMessages messages = new PartialMessages();
    http2
        .decoder()
        .frameListener(
            new Http2FrameListenerDecorator(http2.decoder().frameListener()) {
              @Override
              public int onDataRead(
                  ChannelHandlerContext at, int stream, ByteBuf data, int padding, boolean last)
                  throws Http2Exception {
                messages.add(stream, data);
                mostBegun.accumulateAndGet(messages.announced(), Math::max);
                return super.onDataRead(at, stream, data, padding, last);
              }
            });
  }

  private ServerCall.Listener<BytesValue> readAll(ServerCall<?, ?> call) {
    call.request(Integer.MAX_VALUE);
    return new ServerCall.Listener<>() {
      @Override
      public void onMessage(BytesValue message) {
        received.release();
      }
    };
  }

  @BeforeEach
  void start() throws IOException {
    server =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
            .workerEventLoopGroup(loops)
            .addService(
                ServerServiceDefinition.builder("test")
                    .addMethod(READ, (call, _) -> readAll(call))
                    .addMethod(UNREAD, (_, _) -> new ServerCall.Listener<>() {})
                    .build())
            .build()
            .start();
    channel = ChannelSettings.client("127.0.0.1", server.getPort()).build();
  }

  @AfterEach
  void stop() throws InterruptedException {
    channel.shutdownNow();
    server.shutdownNow().awaitTermination(20, SECONDS);
    var _ = loops.shutdownGracefully(0, 1, SECONDS);
  }

  private void send(MethodDescriptor<BytesValue, BytesValue> method, int messages) {
    ClientCall<BytesValue, BytesValue> call = channel.newCall(method, CallOptions.DEFAULT);
    call.start(new ClientCall.Listener<>() {}, new Metadata());
    for (int i = 0; i < messages; i++) {
      call.sendMessage(MESSAGE);
    }
  }

  @Test
  void fewMessagesAreIncompleteAtOnce() throws InterruptedException {
    int streams = 96;
    for (int i = 0; i < streams; i++) {
      send(READ, 1);
    }
    assertThat(received.tryAcquire(streams, 60, SECONDS)).isTrue();
    assertThat(mostBegun.get()).isLessThan(8L * MESSAGE_BYTES);
  }

  @Test
  void streamWhoseWindowIsUsedUpHoldsUpNoOther() throws InterruptedException {
    send(UNREAD, 12);
    send(READ, 24);
    assertThat(received.tryAcquire(24, 60, SECONDS)).isTrue();
  }
}
