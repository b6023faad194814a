package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.Status.Code;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.server.app.ServerConfig;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TokenHeader;
import io.tensorhold.wire.frame.DataMethods;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.MemorySegment;
import java.net.HttpURLConnection;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Access control as operators and their clients use it. {@link AccessMatrixTest} has the rest. */
@Timeout(600)
@Tag("long")
class AccessTest {
  /** Of {@link SharedCluster}, where access control begins once. */
  private static @Nullable BearerToken clusterOperator;

  @TempDir private Path data;

  static TensorholdClient connect(LocalServer server, BearerToken token) {
    return TensorholdClient.connect(new ClientOptions(List.of(server.address())).withToken(token));
  }

  static Grant grant(Permission permission, String models) {
    return Grant.newBuilder().setPermission(permission).setModels(models).build();
  }

  static ModelSpec model(String name) {
    return ModelSpec.newBuilder()
        .setName(name)
        .setOptimizer(OptimizerSpec.newBuilder().setKind("sgd").putHyper("lr", 1))
        .addParameters(ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(4))
        .build();
  }

  static RanCommand run(LocalServer server, Path token, String... args) {
    List<String> all = new ArrayList<>(List.of(args));
    all.addAll(List.of("--servers=" + server.address(), "--token-file=" + token));
    return RanCommand.of(all.toArray(String[]::new));
  }

  /** What docs/access.md tells an operator to type. */
  @Test
  void commandsCloseAnOpenServer() throws Exception {
    Path operator = data.resolve("operator");
    Path trainer = data.resolve("trainer");
    String servers = "--servers=";
    try (LocalServer server = new LocalServer(data.resolve("server"), "64MiB")) {
      servers += server.address();
      try (TensorholdClient open = server.connect()) {
        open.create(model("bert-base"));
        open.create(model("secret"));
      }
      assertThat(RanCommand.of("access", "list", servers).out()).contains("no access control");
      RanCommand init = RanCommand.of("access", "init", servers);
      assertThat(init.out()).as(init.err()).matches("tensorhold_\\S{43}\\n");
      Files.writeString(operator, init.out());
      assertThat(RanCommand.of("ls", servers).err()).contains("TENSORHOLD_TOKEN");
      assertThat(RanCommand.of("access", "init", servers).status()).isOne();

      ServerConfig.Tls plain = ServerConfig.DEFAULTS.tls();
      assertThatThrownBy(() -> LocalServer.joining(server, data.resolve("stranger"), plain))
          .hasMessageContaining("a server joins it with the token of an operator");

      RanCommand made =
          run(server, operator, "access", "token", "create", "trainer", "--push=bert*");
      Files.writeString(trainer, made.out());
      assertThat(made.err()).containsPattern("expires at \\d{4}-");
      assertThat(run(server, trainer, "ls").out()).contains("bert-base").doesNotContain("secret");
      assertThat(run(server, trainer, "rm", "bert-base").err())
          .contains("trainer has no grant to manage \"bert-base\"");
      assertThat(run(server, trainer, "access", "whoami").out())
          .contains("trainer, who may push bert*");
      servesOverHttp(server, made.out().strip());
      assertThat(run(server, operator, "access", "revoke", "trainer", "--token", "").err())
          .contains("--token: value=\"\""); // as from a variable that is not set
      assertThat(run(server, operator, "access", "grant", "trainer", "manage", "bert*").out())
          .contains("trainer may manage bert*");
      assertThat(run(server, operator, "access", "grant", "trainer", "read", "b*").status())
          .isZero();
      assertThat(run(server, operator, "access", "withdraw", "trainer", "read", "bert*").out())
          .contains("trainer has no such grant any more; it may read b*");
      assertThat(run(server, operator, "access", "withdraw", "trainer", "read", "b*").out())
          .contains("it may do nothing");
      assertThat(run(server, trainer, "ls").out()).doesNotContain("bert-base");
      assertThat(run(server, operator, "access", "withdraw", "trainer", "read", "bert*").err())
          .contains("has no grant to read bert*");
      assertThat(run(server, operator, "access", "list").out())
          .contains("operator", "operate", "manage *", "trainer")
          .doesNotContain(made.out().strip());
      assertThat(run(server, operator, "access", "grant", "cert:Jane Doe", "read", "b").status())
          .isZero();
      assertThat(run(server, operator, "access", "grant", "trainer", "operate").status()).isZero();
      assertThat(run(server, trainer, "access", "withdraw", "trainer", "operate").out())
          .contains("no such grant any more");
      try (TensorholdClient client = connect(server, BearerToken.in(operator))) {
        String expired = client.access().createToken("old", Instant.EPOCH, List.of());
        assertThat(client.access().whoAmI(BearerToken.of(expired)).getIdentity().getName())
            .isEmpty();
      }
      assertThat(run(server, operator, "access", "revoke", "operator").err())
          .contains("nobody could change access");
      assertThat(run(server, operator, "access", "revoke", "trainer").status()).isZero();
      assertThat(run(server, trainer, "ls").err()).contains("was revoked");
      assertThat(run(server, operator, "access", "off").status()).isZero();
      assertThat(RanCommand.of("ls", servers).out()).contains("secret");
      assertThat(RanCommand.of("access", "list", servers).out()) // by the user that runs the server
          .contains("access control is off");

      Path files = data.resolve("server");
      assertThat(Files.readString(files.resolve("audit.log")))
          .containsPattern(
              "\\{\"time\":\".*Z\",\"who\":\"trainer\",\"from\":\".+\",\"method\":\"Catalog/DeleteModel\","
                  + "\"on\":\"bert-base\",\"result\":\"PERMISSION_DENIED\"\\}\n")
          .contains(
              "\"who\":\"operator\"",
              "\"on\":\"add trainer, a token, PUSH bert*\"",
              "\"result\":\"OK\"")
          .containsPattern("\"from\":\"[^\"]+ for 127.0.0.1\",\"method\":\"Catalog/ListModels\"")
          .doesNotContain(made.out().strip(), init.out().strip());
      assertThat(permissions(files)).isEqualTo("rwx--x---");
      assertThat(permissions(files.resolve("api.sock"))).isEqualTo("rw-rw----");
      assertThat(permissions(files.resolve("shards"))).isEqualTo("rwx------");
    }
  }

  /** Callers over HTTP have the rights of their own token, not those of the server's user. */
  private void servesOverHttp(LocalServer server, String token) throws Exception {
    int port = LocalCluster.freePort();
    URI models = URI.create("http://127.0.0.1:%d/api/models".formatted(port));
    AutoCloseable listening =
        LocalServer.listenBeside(server.address(), port, data.resolve("uploads"), () -> 0);
    try (HttpClient http = HttpClient.newHttpClient()) {
      HttpRequest.Builder request = HttpRequest.newBuilder(models);
      assertThat(http.send(request.build(), BodyHandlers.ofString()).statusCode()).isEqualTo(401);
      request.header("Authorization", "Bearer " + token);
      assertThat(http.send(request.build(), BodyHandlers.ofString()).body())
          .contains("bert-base")
          .doesNotContain("secret");
      HubClient hub = new HubClient("127.0.0.1:" + port, token);
      assertThat(hub.get("/api/models/_/bert-base").said()).isEqualTo("200");
      assertThat(hub.get("/api/models/_/secret").said()).startsWith("403");
    } finally {
      listening.close();
    }
  }

  /** A worker with a token in a file goes on: closed, opened, and with another token. */
  @Test
  void workersWithATokenNeedNoRestart() throws Exception {
    Path file = data.resolve("token");
    try (LocalServer server = new LocalServer(data.resolve("server"), "64MiB");
        TensorholdClient open = server.connect()) {
      open.create(model("m"));
      BearerToken operator = BearerToken.of(open.access().init(true));
      try (TensorholdClient admin = connect(server, operator)) {
        List<Grant> push = List.of(grant(Permission.PUSH, "m"));
        Files.writeString(file, admin.access().createToken("trainer", null, push));
        try (TensorholdClient client = connect(server, BearerToken.in(file));
            Worker worker = client.joinModel("m", 0, 0)) {
          Parameter w = worker.model().parameter("w");
          MemorySegment ones = MemorySegment.ofArray(new float[] {1, 1, 1, 1});
          int step = 0;
          worker.step(++step, Map.of(w, ones)).join();
          admin.access().enforce(true);
          worker.step(++step, Map.of(w, ones)).join();
          byte[] old =
              admin.access().rules().getIdentities(1).getTokens(0).getSha256().toByteArray();
          Files.writeString(file, admin.access().createToken("trainer", null, List.of()));
          Files.setLastModifiedTime(file, FileTime.fromMillis(1)); // whatever the clock's steps
          admin.access().revoke("trainer", old);
          worker.step(++step, Map.of(w, ones)).join();
          admin.access().enforce(false);
          worker.step(++step, Map.of(w, ones)).join();
          assertThat(client.pullFloats(w)).containsOnly(-4);
        }
      }
    }
  }

  /** An open stream of pulls; completes with the status that it ends with. */
  private static CompletableFuture<Status> stream(ManagedChannel channel, BearerToken token) {
    CompletableFuture<Status> end = new CompletableFuture<>();
    ClientCall<PullRequest, Frame<PullHeader>> call =
        new TokenHeader(token).interceptCall(DataMethods.PULL_EACH, CallOptions.DEFAULT, channel);
    call.start(
        new ClientCall.Listener<>() {
          @Override
          public void onClose(Status status, Metadata trailers) {
            end.complete(status);
          }
        },
        new Metadata());
    call.request(1);
    return end;
  }

  static ManagedChannel channel(String address) {
    int port = Integer.parseInt(address.split(":", 2)[1]);
    return ChannelSettings.client("127.0.0.1", port).build();
  }

  /** Turns access control of the shared cluster on; the test turns it off again. */
  private static BearerToken close(TensorholdClient open) {
    BearerToken known = clusterOperator;
    if (known == null) {
      AtomicReference<String> token = new AtomicReference<>();
      Replicas.until("all servers to be known to be of one release", () -> init(open, token));
      known = BearerToken.of(token.get());
      clusterOperator = known;
    }
    return known;
  }

  @Test
  void revokedTokenIsRefusedByEveryServerAndItsStreamsEnd() throws Exception {
    SharedCluster.ready();
    BearerToken operator = close(SharedCluster.client());
    List<String> addresses =
        IntStream.range(0, 3).mapToObj(SharedCluster.processes()::address).toList();
    List<ManagedChannel> servers = addresses.stream().map(AccessTest::channel).toList();
    try (TensorholdClient admin =
        TensorholdClient.connect(new ClientOptions(addresses).withToken(operator))) {
      admin.access().enforce(true);
      BearerToken token = BearerToken.of(admin.access().createToken("reader", null, List.of()));
      BearerToken other = BearerToken.of(admin.access().createToken("reader", null, List.of()));
      Replicas.until(
          "all servers to ask for a token",
          () ->
              servers.stream()
                  .allMatch(one -> code(stream(one, BearerToken.NONE)) == Code.UNAUTHENTICATED));
      List<CompletableFuture<Status>> revoked =
          servers.stream().map(one -> stream(one, token)).toList();
      List<CompletableFuture<Status>> kept =
          servers.stream().map(one -> stream(one, other)).toList();
      for (ManagedChannel one : servers) { // which has the streams by then
        assertThat(code(stream(one, BearerToken.NONE))).isEqualTo(Code.UNAUTHENTICATED);
      }
      long begun = System.nanoTime();
      admin.access().revoke("reader", Arrays.copyOf(BearerToken.sha256(token.text()), 4));
      for (ManagedChannel one : servers) {
        assertThat(stream(one, token).get(30, TimeUnit.SECONDS).getDescription())
            .contains("was revoked");
      }
      long refused = System.nanoTime();
      for (CompletableFuture<Status> one : revoked) {
        assertThat(one.get(30, TimeUnit.SECONDS).getDescription()).contains("has changed");
      }
      long ended = System.nanoTime();
      System.out.printf(
          "a revoked token is refused by three servers after %d ms, its streams ended after %d ms%n",
          (refused - begun) / 1_000_000, (ended - begun) / 1_000_000);
      assertThat(ended - begun).isLessThan(TimeUnit.SECONDS.toNanos(30));
      assertThat(kept).noneMatch(CompletableFuture::isDone);
    } finally {
      servers.forEach(ManagedChannel::shutdownNow);
      try (TensorholdClient admin =
          TensorholdClient.connect(new ClientOptions(addresses).withToken(operator))) {
        admin.access().enforce(false);
      }
    }
  }

  private static Code code(CompletableFuture<Status> end) {
    try {
      return end.get(30, TimeUnit.SECONDS).getCode();
    } catch (InterruptedException | ExecutionException | TimeoutException e) {
      throw new AssertionError(e);
    }
  }

  private static boolean init(TensorholdClient open, AtomicReference<String> token) {
    try {
      token.set(open.access().init(false));
      return true;
    } catch (TensorholdException e) {
      assertThat(e).hasMessageContaining("upgrade");
      return false;
    }
  }

  @Test
  void localUsersAreIdentities() throws Exception {
    String user = "user:" + System.getProperty("user.name");
    try (LocalServer server = new LocalServer(data.resolve("local"), "64MiB");
        TensorholdClient client = server.connect()) {
      assertThat(client.localServers()).isNotEmpty();
      BearerToken operator = BearerToken.of(client.access().init(false));
      assertThat(client.access().whoAmI().getIdentity().getName()).isEqualTo(user);
      assertThat(client.access().rules().getIdentitiesList()).hasSize(1); // it runs the server
      assertThatThrownBy(() -> client.model("m")).hasMessageContaining(user);
      try (TensorholdClient admin = connect(server, operator)) {
        admin.access().grant(user, List.of(grant(Permission.MANAGE, "mine/*")));
      }
      client.create(model("mine/m"));
      assertThat(client.list("", false)).hasSize(1);
      ModelHandle mine = client.rename(client.model("mine/m"), "mine/n");
      assertThatThrownBy(() -> client.rename(mine, "theirs"))
          .hasMessageContaining("has no grant to manage \"theirs\"");
      assertThatThrownBy(() -> client.replace(mine, "mine/m", "theirs"))
          .hasMessageContaining("has no grant to manage \"theirs\"");
    }
  }

  private static String permissions(Path file) throws Exception {
    return PosixFilePermissions.toString(Files.getPosixFilePermissions(file));
  }

  /** Anybody can say that a member is back: that must not push changes out of the audit log. */
  @Test
  void callsThatNeedNoGrantDoNotFillTheAuditLog() throws Exception {
    try (LocalServer server = new LocalServer(data.resolve("server"), "64MiB");
        TensorholdClient open = server.connect();
        RawCalls anybody = new RawCalls(server.address())) {
      byte[] back =
          JoinRequest.newBuilder().setServer(open.map().getServers(0)).build().toByteArray();
      var _ = open.access().init(false);
      for (int i = 0; i < 80; i++) {
        assertThat(anybody.call("Cluster/Join", back).code()).isEqualTo(Code.OK);
      }
      assertThat(Files.readAllLines(data.resolve("server/audit.log")))
          .filteredOn(line -> line.contains("Cluster/Join"))
          .hasSizeBetween(1, 51);
    }
  }

  @Test
  void aLockOnAModelOutlastsARevocationOnlyIfItIsAManagers() throws Exception {
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect();
        TensorholdClient admin = connect(server, BearerToken.of(open.access().init(false)))) {
      ManagedChannel channel = channel(server.address());
      try {
        for (Permission permission : List.of(Permission.PUSH, Permission.MANAGE)) {
          String name = permission.name();
          String token = admin.access().createToken(name, null, List.of(grant(permission, name)));
          JoinModelRequest.Builder join = JoinModelRequest.newBuilder().setAlone(true);
          join.setModelId(admin.create(model(name)).id()).setLeaseMs(3_600_000);
          assertThat(
                  TrainingGrpc.newBlockingStub(channel)
                      .withInterceptors(new TokenHeader(BearerToken.of(token)))
                      .joinModel(join.build())
                      .getLeaseMs())
              .isEqualTo(permission == Permission.PUSH ? 15_000 : 3_600_000);
          admin.delete(name, false);
          ModelHandle loaded = admin.create(model(name));
          var _ =
              TrainingGrpc.newBlockingStub(channel)
                  .withInterceptors(new TokenHeader(BearerToken.of(token)))
                  .joinModel(join.setModelId(loaded.id()).setLabel("load v2").build());
          assertThat(admin.training(loaded).sessions())
              .singleElement()
              .returns(15_000, one -> one.getLeaseMs())
              .returns(permission == Permission.MANAGE, one -> one.getLabel().startsWith("load "));
        }
      } finally {
        channel.shutdownNow();
      }
    }
  }

  @Test
  void overHttpANameWithoutOwnerAndARefusedDeletionAreUnmistakable() throws Exception {
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect()) {
      new HubClient(server.http(), "").create("_/bert").json();
      HubClient hub = new HubClient(server.http(), open.access().init(false));
      Map<String, byte[]> files = Map.of("a.txt", new byte[] {1});
      hub.commit("bert", files).json();
      hub.create("operator/bert").json();
      assertThat(hub.commit("bert", files).said()).contains("operator/bert or _/bert");
      hub.commit("_/bert", files).json();
      hub.post("/api/repos/create", Map.of("organization", "_", "name", "_/bert")).json();
      assertThat(hub.commit("_/bert", files).said()).contains("can mean the models");

      HttpURLConnection deletion =
          (HttpURLConnection)
              URI.create("http://" + server.http() + "/api/repos/delete").toURL().openConnection();
      deletion.setRequestMethod("DELETE");
      assertThat(deletion.getResponseCode()).isEqualTo(401);
      assertThat(deletion.getHeaderField("X-Error-Code")).isEqualTo("UNAUTHENTICATED");
    }
  }

  /** A grant on {@code store/*} is none on {@code store}. */
  @Test
  void aModelThatHidesAnothersTensorIsToldOf() throws Exception {
    try (LocalServer server = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect()) {
      List.of("store", "store/w", "store/other").forEach(name -> open.create(model(name)));
      String servers = "--servers=" + server.address();
      assertThat(RanCommand.of("stat", "store/w", servers).err()).contains("hides w of store");
      assertThat(RanCommand.of("stat", "store/other", servers).err()).isEmpty();
      String archive = data.resolve("archive").toString();
      var versions = open.versions(open.model("store"));
      versions.tag(versions.seal("release/1").getName(), "main");
      open.create(model("store@main"));
      open.create(model("$(it's)"));
      assertThat(RanCommand.of("checkpoint", "--all", archive, servers).status()).isZero();
      assertThat(RanCommand.of("stat", "store/w", "--archive", archive).err())
          .contains("restore the one");
      assertThat(RanCommand.of("stat", "store/other", "--archive", archive).status()).isZero();
      assertThat(RanCommand.of("stat", "store@main", "--archive", archive).err())
          .contains("restore the one");
      assertThat(RanCommand.of("stat", "store@release/1/w", "--archive", archive).status())
          .isZero();
      assertThat(RanCommand.of("restore", archive, "$(it's)", servers).err())
          .contains("'$(it'\\''s)' --as");
      String token =
          "--token-file=" + Files.writeString(data.resolve("token"), open.access().init(false));
      assertThat(RanCommand.of("stat", "store/w", servers, token).status()).isNotZero();
      assertThat(RanCommand.of("stat", "store/other", servers, token).status()).isZero();
      assertThat(
              RanCommand.of("access", "limit", "operator", "--stored-bytes=0", servers, token)
                  .out())
          .contains("stored-bytes unlimited");
    }
  }
}
