package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.Context;
import io.grpc.Contexts;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.Status;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.AccessGrpc;
import io.tensorhold.proto.v1.AccessRules;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetAccessRequest;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.WhoAmIRequest;
import io.tensorhold.proto.v1.WhoAmIResponse;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TokenHeader;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** What changes of access report when servers are behind, or an answer is lost. */
@Tag("long")
class AccessConfirmationTest {
  private static final AccessRules CLOSED =
      AccessRules.newBuilder().setInitialized(true).setEnforced(true).build();
  private static final Context.Key<String> TOKEN = Context.keyWithDefault("token", "");

  private final List<Server> servers = new ArrayList<>();
  private final ClusterMap.Builder map =
      ClusterMap.newBuilder().setClusterId("c").setEpoch(1).setCatalogLeader("leader");

  private volatile byte[] operator = new byte[0];
  private Supplier<AccessRules> change = () -> CLOSED;

  private static Supplier<AccessRules> failing(Status status) {
    return () -> {
      throw status.asRuntimeException();
    };
  }

  private static <A> void answer(StreamObserver<A> to, Supplier<A> answer) {
    try {
      to.onNext(answer.get());
      to.onCompleted();
    } catch (RuntimeException e) {
      to.onError(e);
    }
  }

  /** Starts a stand-in for a server that has some rules. */
  private void server(String id, Supplier<AccessRules> rules) throws IOException {
    Server server =
        NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.ofLiteral("127.0.0.1"), 0))
            .addService(
                new ClusterGrpc.ClusterImplBase() {
                  @Override
                  public void getClusterMap(GetClusterMapRequest r, StreamObserver<ClusterMap> to) {
                    answer(to, () -> map.clone().setAnsweredBy(id).build());
                  }
                })
            .addService(
                new AccessGrpc.AccessImplBase() {
                  @Override
                  public void changeAccess(ChangeAccessRequest r, StreamObserver<AccessRules> to) {
                    operator = r.getInit().getToken().getSha256().toByteArray();
                    answer(to, change);
                  }

                  @Override
                  public void whoAmI(WhoAmIRequest r, StreamObserver<WhoAmIResponse> to) {
                    answer(to, WhoAmIResponse::getDefaultInstance);
                  }

                  @Override
                  public void getAccess(GetAccessRequest r, StreamObserver<AccessRules> to) {
                    answer(to, rules);
                  }
                })
            .intercept(
                new ServerInterceptor() {
                  @Override
                  public <Q, A> ServerCall.Listener<Q> interceptCall(
                      ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
                    Context shown = Context.current().withValue(TOKEN, TokenHeader.in(headers));
                    return Contexts.interceptCall(shown, call, headers, next);
                  }
                })
            .build()
            .start();
    servers.add(server);
    map.addServersBuilder().setId(id).setAddress("127.0.0.1:" + server.getPort());
  }

  private RanCommand access(String... args) {
    List<String> all = new ArrayList<>(List.of("access"));
    all.addAll(List.of(args));
    all.add("--servers=" + map.getServers(0).getAddress());
    return RanCommand.of(all.toArray(String[]::new));
  }

  @AfterEach
  void stop() {
    servers.forEach(Server::shutdownNow);
  }

  @Test
  void anyServerTellsWhoCallsWhileTheCatalogHasNoLeader() throws IOException {
    map.clearCatalogLeader();
    server("follower", () -> CLOSED);
    RanCommand ran = access("whoami", "--timeout=10");
    assertThat(ran.status()).as(ran.err()).isZero();
  }

  @Test
  void serversWithoutTheChangeAreNamed() throws IOException {
    server("leader", () -> CLOSED);
    server("follower", () -> CLOSED);
    server("behind", AccessRules::getDefaultInstance);
    server("ignorant", failing(Status.UNAUTHENTICATED));
    server("silent", failing(Status.UNAVAILABLE));
    for (RanCommand ran : List.of(access("init"), access("on"), access("revoke", "trainer"))) {
      assertThat(ran.status()).as(ran.err()).isZero();
      assertThat(ran.err())
          .contains("server behind", "server ignorant", "server silent")
          .doesNotContain("server leader", "server follower");
    }
  }

  @Test
  void secondOfTwoServersHasNoCatalogAndIsNotNamed() throws IOException {
    map.setReplication(3).addCatalogReplicas("leader");
    server("leader", () -> CLOSED);
    server("second", failing(Status.UNAVAILABLE));
    assertThat(access("on").err()).doesNotContain("confirmed");
  }

  @Test
  void refusalsConfirmThatTheCallerHasRevokedItself() throws IOException {
    server("leader", failing(Status.UNAUTHENTICATED));
    server("silent", failing(Status.UNAVAILABLE));
    assertThat(access("revoke", "me", "--json").out())
        .contains("unconfirmed", "silent")
        .doesNotContain("leader");
  }

  @Test
  void initPrintsItsTokenIfOnlyItsRetryIsRefused() throws IOException {
    change = failing(Status.UNAUTHENTICATED);
    server(
        "leader",
        () ->
            Arrays.equals(BearerToken.sha256(TOKEN.get()), operator)
                ? CLOSED
                : failing(Status.UNAUTHENTICATED).get());
    RanCommand ran = access("init");
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(BearerToken.sha256(ran.out().strip())).isEqualTo(operator);
  }

  @Test
  void initOfAClusterThatOthersHaveClosedFails() throws IOException {
    change = failing(Status.UNAUTHENTICATED);
    server("leader", change);
    assertThat(access("init").status()).isOne();
  }
}
