package io.tensorhold.wire.channel;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Server;
import io.grpc.ServerServiceDefinition;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import io.netty.channel.Channel;
import io.netty.channel.ChannelFuture;
import io.netty.channel.EventLoopGroup;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

class UnsentLimitTest {
  private static final StringValue TEXT = StringValue.of("x".repeat(40_000));
  private static final MethodDescriptor<StringValue, StringValue> METHOD =
      MethodDescriptor.newBuilder(ProtoUtils.marshaller(TEXT), ProtoUtils.marshaller(TEXT))
          .setType(MethodDescriptor.MethodType.UNARY)
          .setFullMethodName("test/Echo")
          .build();

  private final UnsentLimit limit = new UnsentLimit(200_000);
  private final List<Channel> accepted = new CopyOnWriteArrayList<>();
  private final EventLoopGroup loops =
      new EventLoops.Loops(1, "test") {
        @Override
        public ChannelFuture register(Channel connection) {
          accepted.add(connection);
          return super.register(LargeFrames.on(connection, (_, http2) -> limit.watch(http2)));
        }
      };

  private static void echo(StringValue request, StreamObserver<StringValue> reply) {
    reply.onNext(request);
    reply.onCompleted();
  }

  private static void readAnswers(ManagedChannel channel) {
    for (int i = 0; i < 10; i++) {
      assertThat(ClientCalls.blockingUnaryCall(channel, METHOD, CallOptions.DEFAULT, TEXT))
          .isEqualTo(TEXT);
    }
  }

  @Test
  @Tag("long")
  void onlyTheConnectionThatReadsNothingIsClosed() throws Exception {
    Server server =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
            .workerEventLoopGroup(loops)
            .addService(
                ServerServiceDefinition.builder("test")
                    .addMethod(METHOD, ServerCalls.asyncUnaryCall(UnsentLimitTest::echo))
                    .build())
            .build()
            .start();
    ManagedChannel reader = ChannelSettings.client("127.0.0.1", server.getPort()).build();
    ManagedChannel idle =
        ChannelSettings.client("127.0.0.1", server.getPort()).flowControlWindow(8192).build();
    try {
      readAnswers(reader);
      readAnswers(idle);
      for (int i = 0; i < 6; i++) {
        ClientCall<StringValue, StringValue> call = idle.newCall(METHOD, CallOptions.DEFAULT);
        call.start(new ClientCall.Listener<>() {}, new Metadata());
        call.sendMessage(TEXT);
        call.halfClose();
      }
      assertThat(accepted.get(1).closeFuture().await(20, SECONDS)).isTrue();
      readAnswers(reader);
      assertThat(accepted.getFirst().isOpen()).isTrue();
    } finally {
      reader.shutdownNow();
      idle.shutdownNow();
      server.shutdownNow().awaitTermination(20, SECONDS);
      var _ = loops.shutdownGracefully(0, 1, SECONDS);
    }
  }
}
