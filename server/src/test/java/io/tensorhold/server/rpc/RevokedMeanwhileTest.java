package io.tensorhold.server.rpc;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.grpc.BindableService;
import io.grpc.Channel;
import io.grpc.ClientInterceptors;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.AccessToken;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.DescribeModelRequest;
import io.tensorhold.proto.v1.GetTrainingStatusRequest;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.TrainingStatus;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.rpc.access.AccessControl;
import io.tensorhold.server.rpc.access.AuditLog;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.guard.CallGuard;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TokenHeader;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Access changes after a request has been let through. */
@Timeout(30)
class RevokedMeanwhileTest {
  @TempDir private Path data;
  private final LocalCatalog catalog = new LocalCatalog();
  private final TrafficCounters traffic = new TrafficCounters();
  private final Errors errors = new Errors("", id -> null, traffic);
  private final List<Runnable> ends = new ArrayList<>();

  private static AccessToken hash(String token) {
    return AccessToken.newBuilder()
        .setSha256(ByteString.copyFrom(BearerToken.sha256(token)))
        .build();
  }

  private void change(ChangeAccessRequest.Builder change) {
    CatalogCommand command = CatalogCommand.newBuilder().setChangeAccess(change).build();
    assertThat(catalog.append(command).join().hasRefused()).isFalse();
  }

  private void init() {
    ChangeAccessRequest.Builder init = ChangeAccessRequest.newBuilder();
    init.getInitBuilder().setToken(hash("operator"));
    change(init);
  }

  @Test
  void aNewLeaderThatHadNotAppliedTheClosingLetsNoStrangerJoin() {
    CatalogState state = catalog.state();
    Call stranger = Call.current();
    stranger.setCaller(
        () -> state.access().enforced() ? Principal.NOBODY : Principal.unlimited(""));
    catalog.fence = new CompletableFuture<>();
    Server joiner = Server.newBuilder().setId("s2").setAddress("h:1").setRaftAddress("h:2").build();

    CompletableFuture<CatalogReply> joined =
        OperatorChanges.append(
            catalog, stranger, CatalogCommand.newBuilder().setJoin(joiner).build());
    init();
    catalog.fence.complete(null);

    assertThatThrownBy(joined::join).hasMessageContaining("a grant to operate");
  }

  /** A channel to a service behind the guard, of a caller with a token; empty: without one. */
  private Channel to(BindableService service, String token) throws IOException {
    AccessControl access =
        new AccessControl(
            catalog,
            new CatalogCache(catalog),
            data.resolve("closed"),
            () -> false,
            new AuditLog("revoked-meanwhile"),
            new StoredRows(catalog.server(Server.getDefaultInstance())));
    var server =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
            .addService(new CallGuard(errors, Set.of(), traffic, access).on(service))
            .build()
            .start();
    ManagedChannel channel = ChannelSettings.client("127.0.0.1", server.getPort()).build();
    ends.addAll(List.of(channel::shutdownNow, server::shutdownNow, access::close));
    return ClientInterceptors.intercept(
        channel, new TokenHeader(token.isEmpty() ? BearerToken.NONE : BearerToken.of(token)));
  }

  @AfterEach
  void stop() {
    ends.forEach(Runnable::run);
  }

  private static void assertEnded(ThrowingCallable call) {
    assertThatThrownBy(call)
        .hasMessageStartingWith(Status.Code.UNAVAILABLE.name())
        .hasMessageContaining("access has changed");
  }

  private void addAnn(String readable) {
    ChangeAccessRequest.Builder add = ChangeAccessRequest.newBuilder();
    add.getAddBuilder()
        .setName("ann")
        .addTokens(hash("ann"))
        .addGrants(Grant.newBuilder().setPermission(Permission.READ).setModels(readable));
    change(add);
  }

  @Test
  void aCallWithAFilteredAnswerEnds() throws Exception {
    init();
    addAnn("m");
    var revoking =
        new TrainingGrpc.TrainingImplBase() {
          @Override
          public void getTrainingStatus(
              GetTrainingStatusRequest request, StreamObserver<TrainingStatus> reply) {
            ChangeAccessRequest.Builder revoke = ChangeAccessRequest.newBuilder();
            revoke.getRevokeBuilder().setIdentity("ann");
            change(revoke);
            errors.respondNow(reply, TrainingStatus::getDefaultInstance);
          }
        };
    var ann = TrainingGrpc.newBlockingStub(to(revoking, "ann"));
    assertEnded(() -> ann.getTrainingStatus(GetTrainingStatusRequest.getDefaultInstance()));
  }

  @Test
  void aCallIsNotAnsweredAfterItsTokenHasExpired() throws Exception {
    init();
    addAnn("m");
    AtomicLong expiry = new AtomicLong();
    var waiting =
        new CatalogGrpc.CatalogImplBase() {
          @Override
          public void describeModel(DescribeModelRequest request, StreamObserver<Model> reply) {
            while (System.currentTimeMillis() <= expiry.get()) {
              LockSupport.parkUntil(expiry.get() + 1);
            }
            errors.respondNow(reply, Model::getDefaultInstance);
          }
        };
    var stub = CatalogGrpc.newBlockingStub(to(waiting, "brief"));
    ThrowingCallable call =
        () -> stub.describeModel(DescribeModelRequest.newBuilder().setName("m").build());
    assertThatThrownBy(call).hasMessageStartingWith("UNAUTHENTICATED");
    expiry.set(System.currentTimeMillis() + 500);
    ChangeAccessRequest.Builder add = ChangeAccessRequest.newBuilder();
    add.getAddBuilder()
        .setName("ann")
        .addTokens(hash("brief").toBuilder().setExpiresUnixMs(expiry.get()));
    change(add);
    // On a busy machine it expires before the call arrives.
    assertThatThrownBy(call).hasMessageMatching("(?s).*(access has changed|UNAUTHENTICATED).*");
  }

  /** As on a server that was away: the entries that a call waits for close the cluster. */
  @ParameterizedTest
  @CsvSource({
    "'',m,false,false",
    "'',m,true,false",
    "ann,other,false,false",
    "ann,m,false,true",
    "operator,other,false,true"
  })
  void grantsThatArriveWhileACallWaitsDecideOnItsAnswer(
      String token, String name, boolean fails, boolean answered) throws Exception {
    var catchingUp =
        new CatalogGrpc.CatalogImplBase() {
          @Override
          public void describeModel(DescribeModelRequest request, StreamObserver<Model> reply) {
            init();
            addAnn("m");
            errors.respondNow(
                reply,
                () -> {
                  if (fails) {
                    throw new Refusal(Reason.VERSION_UNKNOWN, "it has v1 and v2");
                  }
                  return Model.newBuilder().setId(7).build();
                });
          }
        };
    var stub = CatalogGrpc.newBlockingStub(to(catchingUp, token));
    DescribeModelRequest request = DescribeModelRequest.newBuilder().setName(name).build();
    if (answered) {
      assertThat(stub.describeModel(request).getId()).isEqualTo(7);
    } else {
      assertEnded(() -> stub.describeModel(request));
    }
  }
}
