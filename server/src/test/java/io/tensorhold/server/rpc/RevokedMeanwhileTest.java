package io.tensorhold.server.rpc;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.AccessToken;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.GetTrainingStatusRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.TrainingStatus;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.admin.TrafficCounters;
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
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Access changes after a request has been let through. */
class RevokedMeanwhileTest {
  private final LocalCatalog catalog = new LocalCatalog();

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

  @Test
  void aCallWithAFilteredAnswerEnds(@TempDir Path data) throws Exception {
    init();
    ChangeAccessRequest.Builder add = ChangeAccessRequest.newBuilder();
    add.getAddBuilder().setName("ann").addTokens(hash("ann"));
    change(add);
    TrafficCounters traffic = new TrafficCounters();
    Errors errors = new Errors("", id -> null, traffic);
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
    try (AccessControl access =
        new AccessControl(
            catalog,
            new CatalogCache(catalog),
            data.resolve("closed"),
            () -> false,
            new AuditLog("revoked-meanwhile"),
            new StoredRows(catalog.server(Server.getDefaultInstance())))) {
      var server =
          ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
              .addService(new CallGuard(errors, Set.of(), traffic, access).on(revoking))
              .build()
              .start();
      ManagedChannel channel = ChannelSettings.client("127.0.0.1", server.getPort()).build();
      try {
        var ann =
            TrainingGrpc.newBlockingStub(channel)
                .withInterceptors(new TokenHeader(BearerToken.of("ann")))
                .withDeadlineAfter(30, TimeUnit.SECONDS);
        assertThatThrownBy(
                () -> ann.getTrainingStatus(GetTrainingStatusRequest.getDefaultInstance()))
            .hasMessageStartingWith(Status.Code.UNAVAILABLE.name())
            .hasMessageContaining("access has changed");
      } finally {
        channel.shutdownNow();
        server.shutdownNow();
      }
    }
  }
}
