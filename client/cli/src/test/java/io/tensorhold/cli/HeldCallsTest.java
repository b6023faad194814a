package io.tensorhold.cli;

import static io.tensorhold.cli.AccessTest.connect;
import static io.tensorhold.cli.AccessTest.grant;
import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptors;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.AccessGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.DrainServerRequest;
import io.tensorhold.proto.v1.GetAccessRequest;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.Identity;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.WhoAmIRequest;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TokenHeader;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.nio.file.Path;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** gRPC runs a unary method when the client half-closes the call, which it can delay at will. */
@Timeout(300)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class HeldCallsTest {
  private LocalServer server;
  private TensorholdClient operator;
  private ManagedChannel anybody;
  private Channel operating;

  @BeforeAll
  void start(@TempDir Path data) throws Exception {
    server = new LocalServer(data, "64MiB", "1MiB", 1);
    anybody = Grpc.newChannelBuilder(server.address(), InsecureChannelCredentials.create()).build();
    try (TensorholdClient open = server.connect()) {
      String token = open.access().init(false);
      operator = connect(server, BearerToken.of(token));
      operating = showing(token);
    }
  }

  @AfterAll
  void stop() throws Exception {
    anybody.shutdownNow();
    operator.close();
    server.close();
  }

  private Channel showing(String token) {
    return ClientInterceptors.intercept(anybody, new TokenHeader(BearerToken.of(token)));
  }

  private Channel identity(String name, Grant grant) {
    return showing(operator.access().createToken(name, null, List.of(grant)));
  }

  private void change(ChangeAccessRequest.Builder change) {
    var _ = AccessGrpc.newBlockingStub(operating).changeAccess(change.build());
  }

  /** A call that is sent step by step. */
  private final class Held<Q, A> extends ClientCall.Listener<A> {
    private final CompletableFuture<Status> status = new CompletableFuture<>();
    private final ClientCall<Q, A> call;

    Held(Channel channel, MethodDescriptor<Q, A> method) {
      // gRPC does not flush the parts of a unary call before its end.
      call =
          channel.newCall(
              method.toBuilder().setType(MethodDescriptor.MethodType.BIDI_STREAMING).build(),
              CallOptions.DEFAULT);
      call.start(this, new Metadata());
      call.request(1);
      roundTrip();
    }

    private void roundTrip() {
      var _ = AccessGrpc.newBlockingStub(anybody).whoAmI(WhoAmIRequest.getDefaultInstance());
    }

    Held<Q, A> send(Q request) {
      call.sendMessage(request);
      roundTrip();
      return this;
    }

    Status.Code end() {
      call.halfClose();
      return status.join().getCode();
    }

    @Override
    public void onMessage(A answer) {
      if (answer instanceof Frame<?> frame) {
        frame.close();
      }
    }

    @Override
    public void onClose(Status result, Metadata trailers) {
      status.complete(result);
    }
  }

  private Held<?, ?> deletion(Channel channel, String model) {
    var _ = operator.create(AccessTest.model(model));
    return new Held<>(channel, CatalogGrpc.getDeleteModelMethod())
        .send(DeleteModelRequest.newBuilder().setName(model).build());
  }

  @Test
  void aRevokedTokenCompletesNoCall() {
    Held<?, ?> held = deletion(identity("ann", grant(Permission.MANAGE, "ann/*")), "ann/bert");
    operator.access().revoke("ann", new byte[0]);
    assertThat(held.end()).isNotEqualTo(Status.Code.OK);
    assertThat(operator.list("ann/", false)).hasSize(1);
  }

  @Test
  void changesOfOtherIdentitiesDisturbNoCall() {
    Held<?, ?> held = deletion(identity("bob", grant(Permission.MANAGE, "bob/*")), "bob/bert");
    var _ = identity("other", grant(Permission.READ, "*"));
    assertThat(held.end()).isEqualTo(Status.Code.OK);
  }

  @Test
  void closingTheClusterEndsTheCallsOfStrangers() {
    change(ChangeAccessRequest.newBuilder().setEnforced(false));
    Held<?, ?> held = deletion(anybody, "open/bert");
    change(ChangeAccessRequest.newBuilder().setEnforced(true));
    assertThat(held.end()).isNotEqualTo(Status.Code.OK);
    assertThat(operator.list("open/", false)).hasSize(1);
  }

  @Test
  void aModelThatWasMovedAwayIsNotTakenBack() {
    RenameModelRequest.Builder rename =
        RenameModelRequest.newBuilder().setModelId(operator.create(AccessTest.model("cem/a")).id());
    Channel cem = identity("cem", grant(Permission.MANAGE, "cem/*"));
    var held =
        new Held<>(cem, CatalogGrpc.getRenameModelMethod()).send(rename.setName("cem/b").build());
    var _ = CatalogGrpc.newBlockingStub(operating).renameModel(rename.setName("away").build());
    assertThat(held.end()).isNotEqualTo(Status.Code.OK);
  }

  private Held<?, ?> pulls(Channel channel, long model) {
    return new Held<>(channel, DataMethods.PULL_EACH)
        .send(PullRequest.newBuilder().setModelId(model).build());
  }

  @Test
  void aStreamEndsWhenItsModelIsMovedAway() throws Exception {
    long id = operator.create(AccessTest.model("gus/a")).id();
    Held<?, ?> held = pulls(identity("gus", grant(Permission.READ, "gus/*")), id);
    RenameModelRequest.Builder rename = RenameModelRequest.newBuilder().setModelId(id);
    var _ = CatalogGrpc.newBlockingStub(operating).renameModel(rename.setName("far").build());
    assertThat(held.status.get(20, TimeUnit.SECONDS).getCode()).isEqualTo(Status.Code.UNAVAILABLE);
  }

  @Test
  void closingTheClusterEndsStreamsOfModelsWithoutAGrant() throws Exception {
    long id = operator.create(AccessTest.model("secret")).id();
    Channel hal = identity("hal", grant(Permission.READ, "hal/*"));
    change(ChangeAccessRequest.newBuilder().setEnforced(false));
    Held<?, ?> held = pulls(hal, id);
    change(ChangeAccessRequest.newBuilder().setEnforced(true));
    assertThat(held.status.get(20, TimeUnit.SECONDS).getCode()).isEqualTo(Status.Code.UNAVAILABLE);
  }

  @Test
  void limitsEndAStreamThatIsOlderThanItsIdentity() throws Exception {
    long id = operator.create(AccessTest.model("ida/a")).id();
    change(ChangeAccessRequest.newBuilder().setEnforced(false));
    Held<?, ?> held = pulls(showing("ida"), id);
    Identity.Builder ida =
        Identity.newBuilder().setName("ida").addGrants(grant(Permission.READ, "ida/*"));
    ida.addTokensBuilder().setSha256(ByteString.copyFrom(BearerToken.sha256("ida")));
    ida.getLimitsBuilder().setRequestsPerSecond(10);
    change(ChangeAccessRequest.newBuilder().setAdd(ida));
    change(ChangeAccessRequest.newBuilder().setEnforced(true));
    assertThat(held.status.get(20, TimeUnit.SECONDS).getCode()).isEqualTo(Status.Code.UNAVAILABLE);
  }

  @Test
  void aFormerOperatorCompletesNoCall() {
    Grant operate = grant(Permission.OPERATE, "");
    var held = new Held<>(identity("dan", operate), AccessGrpc.getGetAccessMethod());
    change(
        ChangeAccessRequest.newBuilder()
            .setWithdraw(Identity.newBuilder().setName("dan").addGrants(operate)));
    assertThat(held.send(GetAccessRequest.getDefaultInstance()).end())
        .isEqualTo(Status.Code.PERMISSION_DENIED);
  }

  @Test
  void anExpiredTokenCompletesNoCall() {
    Instant end = Instant.now().plusSeconds(3);
    Channel eve =
        showing(operator.access().createToken("eve", end, List.of(grant(Permission.OPERATE, ""))));
    var held = new Held<>(eve, AccessGrpc.getChangeAccessMethod());
    var asking = AccessGrpc.newBlockingStub(eve);
    while (asking.whoAmI(WhoAmIRequest.getDefaultInstance()).getIdentity().getGrantsCount() > 0) {
      Thread.onSpinWait();
    }
    Identity.Builder more =
        Identity.newBuilder().setName("eve").addGrants(grant(Permission.MANAGE, "*"));
    assertThat(held.send(ChangeAccessRequest.newBuilder().setAdd(more).build()).end())
        .isNotEqualTo(Status.Code.OK);
  }

  @Test
  void closingTheClusterEndsTheOperationsOfReaders() {
    Channel fay = identity("fay", grant(Permission.READ, "fay/*"));
    change(ChangeAccessRequest.newBuilder().setEnforced(false));
    var held = new Held<>(fay, ClusterGrpc.getDrainServerMethod());
    change(ChangeAccessRequest.newBuilder().setEnforced(true));
    String id = operator.map().getServers(0).getId();
    assertThat(
            held.send(DrainServerRequest.newBuilder().setServerId(id).setStay(true).build()).end())
        .isEqualTo(Status.Code.PERMISSION_DENIED);
  }
}
