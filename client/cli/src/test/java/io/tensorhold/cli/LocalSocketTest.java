package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.grpc.Channel;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.internal.ServerConnection;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TokenHeader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Clients on a server's host reach it over its Unix domain socket, if it is that server's. */
@Timeout(600)
@Tag("long")
class LocalSocketTest {
  @TempDir private Path folder;

  private static ModelHandle create(TensorholdClient client) {
    return client.create(
        ModelSpec.newBuilder()
            .setName("m")
            .addParameters(
                ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(1 << 20))
            .build());
  }

  private static void serves(TensorholdClient client) {
    ModelHandle model = create(client);
    assertThat(client.pullFloats(model.parameter("w"))).containsOnly(0);
    client.delete("m", false);
  }

  @Test
  void clientOnTheHostUsesTheSocketByItself() throws Exception {
    try (LocalServer server = new LocalServer(folder, "64MiB");
        TensorholdClient client = server.connect()) {
      assertThat(client.localServers()).containsExactly(server.address());
      serves(client);
    }
  }

  /** A server may not read a connection with large pushes for longer than a lease. */
  @Test
  void heartbeatsDoNotShareTheConnectionOfPushes() throws Exception {
    try (LocalServer server = new LocalServer(folder, "64MiB");
        ServerConnection connection = nearby(server)) {
      connection.channel().shutdownNow();
      assertThat(map(connection.heartbeatChannel()).getServersCount()).isOne();
    }
  }

  @Test
  void heartbeatsGoOnIfTheFileOfTheSocketIsDeleted() throws Exception {
    try (LocalServer server = new LocalServer(folder, "64MiB");
        ServerConnection connection = nearby(server)) {
      Files.delete(Path.of(map(connection.channel()).getLocalSocket()));
      Replicas.until(
          "an answer", () -> catchThrowable(() -> map(connection.heartbeatChannel())) == null);
    }
  }

  private static ServerConnection nearby(LocalServer server) {
    String address = server.address();
    int port = Integer.parseInt(address.substring(address.indexOf(':') + 1));
    var connection = new ServerConnection(address, "127.0.0.1", port, null, BearerToken.NONE);
    connection.tryLocal(map(connection.channel()), false);
    assertThat(connection.isLocal()).isTrue();
    return connection;
  }

  private static ClusterMap map(Channel channel) {
    return ClusterGrpc.newBlockingStub(channel)
        .getClusterMap(GetClusterMapRequest.getDefaultInstance());
  }

  @Test
  void socketIsUsedUnderAnotherNameOfTheServerToo() throws Exception {
    try (LocalServer server = new LocalServer(folder, "64MiB");
        TensorholdClient client =
            TensorholdClient.connect(server.address().replace("127.0.0.1", "localhost"))) {
      assertThat(client.localServers()).contains(server.address());
    }
  }

  @Test
  void socketOfAnotherServerAtTheSamePathIsNotUsed() throws Exception {
    Path here = folder.resolve("here");
    Path other = folder.resolve("other");
    try (LocalServer server = new LocalServer(here, "64MiB");
        LocalServer another = new LocalServer(other, "64MiB")) {
      Files.delete(here.resolve("api.sock"));
      Files.createSymbolicLink(here.resolve("api.sock"), other.resolve("api.sock"));
      try (TensorholdClient client = server.connect();
          TensorholdClient toAnother = another.connect()) {
        assertThat(toAnother.localServers()).containsExactly(another.address());
        assertThat(client.localServers()).isEmpty();
        serves(client);
      }
    }
  }

  @Test
  void socketThatNobodyListensAtLeavesTcp() throws Exception {
    try (LocalServer server = new LocalServer(folder, "64MiB")) {
      Files.delete(folder.resolve("api.sock"));
      Files.createFile(folder.resolve("api.sock"));
      try (TensorholdClient client = server.connect()) {
        assertThat(client.localServers()).isEmpty();
        serves(client);
      }
    }
  }

  @Test
  void serverThatComesBackWithoutItsSocketIsReachedOverTcp() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=1", "--memory.budget=64MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        assertThat(client.localServers()).containsExactly(processes.address(0));
        processes.kill(0);
        processes.restart(0, "--memory.budget=64MiB", "--local-socket=false");
        serves(client);
        assertThat(client.localServers()).isEmpty();
      }
    }
  }

  @Test
  void memoryThatAServerHadWhenItHungIsGivenBack() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=1", "--memory.budget=64MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        Parameter parameter = create(client).parameter("w");
        Replicas.until(
            "shared memory",
            () -> {
              client.pullFloats(parameter);
              return SharedMemoryTest.mappedByServer().size() == 1;
            });
        String first = SharedMemoryTest.mappedByServer().getFirst();

        processes.pause(0);
        var pull = CompletableFuture.supplyAsync(() -> client.pullFloats(parameter));
        Replicas.until("the socket is left", () -> client.localServers().isEmpty());
        processes.resume(0);
        pull.join();

        Replicas.until(
            "other memory alone",
            () -> {
              client.pullFloats(parameter);
              List<String> now = SharedMemoryTest.mappedByServer();
              return now.size() == 1 && !now.contains(first);
            });
      }
    }
  }

  @Test
  void tokenGoesToNoSocketThatAnotherUserCouldHaveSetUp() throws Exception {
    assumeTrue(System.getProperty("user.name").equals("root"), "it changes an owner");
    Path data = folder.resolve("data");
    try (LocalServer server = new LocalServer(data, "64MiB")) {
      Files.setAttribute(data, "unix:uid", 65534);
      try (TensorholdClient client = AccessTest.connect(server, BearerToken.of("secret"))) {
        assertThat(client.localServers()).containsExactly(server.address());
      }
      Files.setAttribute(folder, "unix:mode", 01777);
      try (TensorholdClient client = AccessTest.connect(server, BearerToken.of("secret"));
          TensorholdClient without = server.connect()) {
        assertThat(client.localServers()).isEmpty();
        assertThat(without.localServers()).containsExactly(server.address());
      }
    }
  }

  @Test
  void anotherServerAtThePathOfTheSocketSeesNoToken() throws Exception {
    Path data = folder.resolve("data");
    List<String> shown = new CopyOnWriteArrayList<>();
    ServerInterceptor note =
        new ServerInterceptor() {
          @Override
          public <Q, A> ServerCall.Listener<Q> interceptCall(
              ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
            shown.add(String.valueOf(TokenHeader.in(headers)));
            return next.startCall(call, headers);
          }
        };
    try (LocalServer server = new LocalServer(data, "64MiB")) {
      Files.delete(data.resolve("api.sock"));
      Server other =
          ChannelSettings.localServer(data.resolve("api.sock"))
              .addService(new ClusterGrpc.ClusterImplBase() {})
              .intercept(note)
              .build()
              .start();
      try (TensorholdClient client = AccessTest.connect(server, BearerToken.of("secret"))) {
        assertThat(client.localServers()).isEmpty();
      } finally {
        other.shutdownNow();
      }
    }
    assertThat(shown).containsOnly("null");
  }

  @Test
  void socketThatBecomesAnotherUsersIsLeftAtTheNextConnection() throws Exception {
    assumeTrue(System.getProperty("user.name").equals("root"), "it changes an owner");
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=1", "--memory.budget=64MiB");
      ClientOptions options =
          new ClientOptions(List.of(processes.address(0)))
              .withDeadline(Duration.ofMinutes(3))
              .withToken(BearerToken.of("secret"));
      try (TensorholdClient client = TensorholdClient.connect(options)) {
        assertThat(client.localServers()).containsExactly(processes.address(0));
        processes.kill(0);
        processes.restart(0, "--memory.budget=64MiB");
        Replicas.connect(processes).close();
        Files.setAttribute(processes.directory(), "unix:mode", 01777);
        Files.setAttribute(processes.directory().resolve("server-0"), "unix:uid", 65534);
        serves(client);
        assertThat(client.localServers()).isEmpty();
      }
    }
  }
}
