package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.ManagedChannel;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerServiceDefinition;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthGrpc;
import io.grpc.netty.NettyServerBuilder;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Connections.Connection;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

class ConnectionsTest {
  @Test
  void longTokensAreNotKept() {
    Connection connection = new Connection(Runnable::run);
    String token = BearerToken.random();
    assertThat(connection.sha256(token)).isSameAs(connection.sha256(token));
    String other = token.repeat(100);
    assertThat(connection.sha256(other))
        .isEqualTo(connection.sha256(other))
        .isNotSameAs(connection.sha256(other));
  }

  @Test
  void longHeadersCountAmongOpenCalls() throws Exception {
    assertThat(begins("localhost")).isTrue();
    assertThat(begins("a".repeat(50_000))).isFalse();
  }

  /** Whether a server with heap for ten calls takes one with this authority. */
  private static boolean begins(String authority) throws Exception {
    CompletableFuture<Boolean> begun = new CompletableFuture<>();
    NettyServerBuilder builder =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
    Connections.of(
        builder,
        new FairExecutor(Runnable::run, 1, 1),
        new TrafficCounters(),
        new OpenCalls(60 << 10));
    builder.addService(
        ServerServiceDefinition.builder(HealthGrpc.SERVICE_NAME)
            .addMethod(
                HealthGrpc.getCheckMethod(),
                (_, _) -> {
                  try {
                    Call.current().begin();
                    begun.complete(true);
                  } catch (Refusal full) {
                    begun.complete(false);
                  }
                  return new ServerCall.Listener<>() {};
                })
            .build());
    Server server = builder.build().start();
    ManagedChannel channel =
        ChannelSettings.client("127.0.0.1", server.getPort()).overrideAuthority(authority).build();
    try {
      var _ = HealthGrpc.newFutureStub(channel).check(HealthCheckRequest.getDefaultInstance());
      return begun.get(30, TimeUnit.SECONDS);
    } finally {
      channel.shutdownNow();
      server.shutdownNow();
    }
  }
}
