package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.Server;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import io.tensorhold.client.internal.ServerConnection;
import io.tensorhold.proto.v1.ListVersionsRequest;
import io.tensorhold.proto.v1.ListVersionsResponse;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.wire.BearerToken;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

/** Answers of a server pass the budget before they are parsed. */
class LookupTest {
  private static Server server;
  private static ServerConnection connection;

  private final Shares budget = new Shares(3L * Lookup.FULL_BYTES);

  /** Answers with about as many bytes as the model's id says. */
  private static final class Lists extends VersionsGrpc.VersionsImplBase {
    @Override
    public void listVersions(ListVersionsRequest asked, StreamObserver<ListVersionsResponse> to) {
      String tag = "x".repeat((int) asked.getModelId());
      to.onNext(ListVersionsResponse.newBuilder().putTags(tag, 1).build());
      to.onCompleted();
    }
  }

  @BeforeAll
  static void start() throws IOException {
    InetSocketAddress any = new InetSocketAddress(InetAddress.ofLiteral("127.0.0.1"), 0);
    server = NettyServerBuilder.forAddress(any).addService(new Lists()).build().start();
    connection = new ServerConnection("", "127.0.0.1", server.getPort(), null, BearerToken.of("t"));
  }

  @AfterAll
  static void stop() {
    connection.close();
    server.shutdownNow();
  }

  private static void list(int bytes) {
    var _ =
        VersionsGrpc.newBlockingStub(connection.channel())
            .listVersions(ListVersionsRequest.newBuilder().setModelId(bytes).build());
  }

  private Lookup holding(String address) throws IOException {
    Lookup lookup = new Lookup(budget, address, () -> true);
    assertThat(lookup.attempt(() -> list(2 * Lookup.FULL_BYTES))).isTrue();
    return lookup;
  }

  @Test
  void largeLookupStartsAgainWhileSmallOnesAndOtherAddressesPass() throws IOException {
    Lookup first = holding("a");
    Lookup second = new Lookup(budget, "a", () -> true);
    assertThat(second.attempt(() -> list(Lookup.FULL_BYTES))).isFalse();

    holding("b");
    assertThat(new Lookup(budget, "a", () -> true).attempt(() -> list(1000))).isTrue();

    first.end();
    assertThat(budget.take("c", Lookup.FULL_BYTES)).isTrue();
    budget.free("c", Lookup.FULL_BYTES);
    second.awaitShare();
    assertThat(second.attempt(() -> list(3 * Lookup.FULL_BYTES))).isTrue();
  }

  @Test
  void smallAnswersAddUp() throws IOException {
    holding("a");
    holding("b");
    Lookup.Work pages =
        () -> {
          for (int page = 0; page < 10; page++) {
            list(Lookup.FREE_BYTES / 2);
          }
        };
    assertThat(new Lookup(budget, "a", () -> true).attempt(pages)).isFalse();
  }
}
