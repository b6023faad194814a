package io.tensorhold.server.rpc.peer;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.GetTrainingStatusRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.rpc.access.AccessControl;
import io.tensorhold.server.rpc.access.AuditLog;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.guard.CallGuard;
import io.tensorhold.server.rpc.peer.ClusterClient.Address;
import io.tensorhold.server.rpc.replication.OpenCopyRequest;
import io.tensorhold.server.rpc.replication.ReplicationGrpc;
import io.tensorhold.server.rpc.replication.SurveyRequest;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Which calls reach a server's services, with and without the cluster's secret. */
class PeerCallsTest {
  /** How a call ends that was let through: the services here implement nothing. */
  private static final Code PASSED = Code.UNIMPLEMENTED;

  private static final ByteString SECRET = ClusterSecret.draw();

  @TempDir Path data;

  private final LocalCatalog catalog = new LocalCatalog();
  private final ClusterSecret secret = new ClusterSecret(false);
  private final TrafficCounters traffic = new TrafficCounters();
  private final List<AutoCloseable> parts = new ArrayList<>();
  private int port;

  private void start(CatalogState state) throws IOException {
    secret.follow(state);
    AccessControl access =
        new AccessControl(
            catalog,
            new CatalogCache(catalog),
            data.resolve("closed"),
            PeerCalls::proven,
            new AuditLog("peer-calls"),
            new StoredRows(catalog.server(Server.getDefaultInstance())));
    parts.add(access);
    CallGuard guard = new CallGuard(new Errors("", id -> null, traffic), Set.of(), traffic, access);
    var server =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
            .intercept(new PeerCalls(secret, null, traffic))
            .addService(guard.on(new ReplicationGrpc.ReplicationImplBase() {}))
            .addService(guard.on(new CatalogGrpc.CatalogImplBase() {}))
            .addService(guard.on(new TrainingGrpc.TrainingImplBase() {}))
            .build()
            .start();
    parts.add(server::shutdownNow);
    port = server.getPort();
  }

  @AfterEach
  void stop() throws Exception {
    for (AutoCloseable part : parts) {
      part.close();
    }
  }

  private void apply(CatalogCommand.Builder command) {
    assertThat(catalog.append(command.build()).join().hasRefused()).isFalse();
  }

  /** Gives the catalog the format of the first release, which has no secret. */
  private void found() {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command
        .getFoundBuilder()
        .setClusterId("c")
        .setShardCount(1)
        .setReplication(1)
        .setServer(Server.newBuilder().setId("s1").setAddress("h:1").setRaftAddress("h:2"));
    apply(command);
  }

  private void upgradeAndClose() {
    CatalogCommand.Builder upgrade = CatalogCommand.newBuilder();
    upgrade.getUpgradeBuilder().setSecret(SECRET).setFormatLevel(FormatLevel.LATEST);
    apply(upgrade);
    ChangeAccessRequest.Builder init = ChangeAccessRequest.newBuilder();
    init.getInitBuilder()
        .getTokenBuilder()
        .setSha256(ByteString.copyFrom(BearerToken.sha256("operator")));
    apply(CatalogCommand.newBuilder().setChangeAccess(init));
  }

  /** A channel of somebody who has a secret, or an empty one. */
  private ManagedChannel knowing(ByteString value) {
    ClusterSecret own = new ClusterSecret(false);
    own.give(value, FormatLevel.LATEST);
    ManagedChannel channel =
        new PeerCalls(own, null, traffic).channel(new Address("127.0.0.1", port));
    parts.add(channel::shutdownNow);
    return channel;
  }

  private static <Q, A> Code call(ManagedChannel channel, MethodDescriptor<Q, A> method, Q request)
      throws Exception {
    CompletableFuture<Code> end = new CompletableFuture<>();
    ClientCall<Q, A> call = channel.newCall(method, CallOptions.DEFAULT);
    call.start(
        new ClientCall.Listener<>() {
          @Override
          public void onClose(Status status, Metadata trailers) {
            end.complete(status.getCode());
          }
        },
        new Metadata());
    call.sendMessage(request);
    call.halfClose();
    return end.get(30, TimeUnit.SECONDS);
  }

  private static Code copy(ManagedChannel channel) throws Exception {
    return call(channel, ReplicationGrpc.getOpenCopyMethod(), OpenCopyRequest.getDefaultInstance());
  }

  private static Code survey(ManagedChannel channel) throws Exception {
    return call(channel, ReplicationGrpc.getSurveyMethod(), SurveyRequest.getDefaultInstance());
  }

  private static Code steps(ManagedChannel channel) throws Exception {
    return call(
        channel,
        TrainingGrpc.getGetTrainingStatusMethod(),
        GetTrainingStatusRequest.getDefaultInstance());
  }

  private static Code delete(ManagedChannel channel) throws Exception {
    return call(
        channel,
        CatalogGrpc.getDeleteModelMethod(),
        DeleteModelRequest.newBuilder().setName("m").build());
  }

  @Test
  void secretOpensOnlyWhatServersCall() throws Exception {
    found();
    upgradeAndClose();
    start(catalog.state());
    ManagedChannel server = knowing(SECRET);
    assertThat(List.of(copy(server), survey(server), steps(server))).containsOnly(PASSED);
    assertThat(delete(server)).isEqualTo(Code.UNAUTHENTICATED);
    ManagedChannel client = knowing(ByteString.EMPTY);
    assertThat(List.of(copy(client), survey(client))).containsOnly(Code.PERMISSION_DENIED);
  }

  @Test
  void serverWithoutACatalogOnlyAnswersPolls() throws Exception {
    start(new CatalogState());
    ManagedChannel client = knowing(ByteString.EMPTY);
    assertThat(survey(client)).isEqualTo(PASSED);
    assertThat(copy(client)).isEqualTo(Code.UNAVAILABLE);
  }

  /** Anybody can poll such a server. Its catalog may be from before the cluster had a secret. */
  @Test
  void secretFromAPollOpensNothingInAClosedCluster() throws Exception {
    Files.createFile(data.resolve("closed"));
    catalog.fence = new CompletableFuture<>();
    found();
    start(catalog.state());
    ByteString given = ClusterSecret.draw();
    secret.give(given, FormatLevel.LATEST);
    ManagedChannel giver = knowing(given);
    assertThat(survey(giver)).isEqualTo(PASSED);
    assertThat(List.of(copy(giver), steps(giver), delete(giver))).containsOnly(Code.UNAVAILABLE);
  }

  @Test
  void clusterOfTheFirstReleaseNeedsNoProof() throws Exception {
    found();
    start(catalog.state());
    assertThat(copy(knowing(ByteString.EMPTY))).isEqualTo(PASSED);
  }
}
