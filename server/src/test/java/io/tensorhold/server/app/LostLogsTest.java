package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DrainServerRequest;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.server.FreePort;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.raft.SingleServerNode;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A server starts without its logs, as when their disk is not mounted. */
@Tag("long")
@Timeout(120)
class LostLogsTest {
  @TempDir private Path folder;

  private ServerConfig config(String name, String... more) throws IOException {
    List<String> flags = new ArrayList<>(List.of(more));
    flags.add("--memory.budget=32MiB");
    flags.add("--data-dir=" + folder.resolve(name));
    flags.add("--listen=127.0.0.1:" + FreePort.find());
    flags.add("--raft.listen=127.0.0.1:" + FreePort.find());
    return ConfigSource.read(flags.toArray(String[]::new), Map.of());
  }

  @Test
  void founderWithoutItsDataAsksAgainIfTheFirstCallFails() throws Exception {
    TensorholdServer.start(config("founder", "--shards=1")).close();
    DataFiles files = new DataFiles(folder.resolve("founder"));
    FileUtil.delete(files.logs());
    FileUtil.delete(files.shards());
    ServerConfig stranger = config("stranger", "--shards=1");
    ServerConfig again = config("founder", "--join=" + stranger.listen());
    int port = URI.create("//" + stranger.listen()).getPort();

    CompletableFuture<Void> start;
    try (ServerSocket notYet = new ServerSocket(port, 1, InetAddress.getLoopbackAddress())) {
      start = CompletableFuture.runAsync(() -> TensorholdServer.start(again).close());
      notYet.accept().close();
    }

    try (var _ = TensorholdServer.start(stranger)) { // its refusal shows that it was asked
      assertThatThrownBy(start::join)
          .hasMessageContaining("can't join")
          .hasMessageNotContaining("no server of the cluster answers");
    }
  }

  @Test
  void logsOfAnotherServerAreRefused() throws Exception {
    ServerConfig config = config("only", "--shards=1");
    String id;
    try (TensorholdServer server = TensorholdServer.start(config)) {
      id = server.me().getId();
    }
    Path identity = new DataFiles(folder.resolve("only")).identity();
    Files.writeString(identity, Files.readString(identity).replace(id, "0123abcd"));
    assertThatThrownBy(() -> TensorholdServer.start(config).close())
        .hasMessageContaining("has the logs of server %s, and this is server 0123abcd", id);
  }

  @Test
  void listenerOfTheCatalogIsReplacedWithoutItsLog() throws Exception {
    try (TensorholdServer first =
        TensorholdServer.start(config("first", "--shards=1", "--replication=1"))) {
      ServerConfig second = config("second", "--join=" + first.me().getAddress());
      DataFiles files = new DataFiles(folder.resolve("second"));
      String id;
      try (TensorholdServer joined = TensorholdServer.start(second)) {
        id = joined.me().getId();
        SingleServerNode.until("its first log", () -> hasLogs(files));
      }
      FileUtil.delete(files.logs());
      try (TensorholdServer again = TensorholdServer.start(second)) {
        assertThat(again.me().getId()).isNotEqualTo(id);
      }
    }
  }

  @Test
  void successorOfADrainedServerIsDrained() throws Exception {
    try (TensorholdServer first =
        TensorholdServer.start(config("first", "--shards=1", "--replication=1"))) {
      ServerConfig second = config("second", "--join=" + first.me().getAddress());
      ManagedChannel channel =
          ManagedChannelBuilder.forTarget(first.me().getAddress()).usePlaintext().build();
      try {
        var cluster = ClusterGrpc.newBlockingStub(channel);
        DataFiles files = new DataFiles(folder.resolve("second"));
        try (TensorholdServer joined = TensorholdServer.start(second)) {
          SingleServerNode.until("its first log", () -> hasLogs(files));
          var _ =
              cluster.drainServer(
                  DrainServerRequest.newBuilder().setServerId(joined.me().getId()).build());
        }
        FileUtil.delete(files.logs());
        try (TensorholdServer again = TensorholdServer.start(second)) {
          assertThat(cluster.getClusterMap(GetClusterMapRequest.getDefaultInstance()))
              .extracting(ClusterMap::getDrainingList)
              .isEqualTo(List.of(again.me().getId()));
        }
      } finally {
        channel.shutdownNow();
      }
    }
  }

  private static boolean hasLogs(DataFiles files) {
    try {
      return !Files.readAllLines(files.identity()).contains("format=1");
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Test
  void serverWithAnOnlyReplicaKeepsItsIdUntilItsLogsAreBack() throws Exception {
    try (TensorholdServer first =
        TensorholdServer.start(config("first", "--shards=2", "--replication=1"))) {
      ServerConfig second = config("second", "--join=" + first.me().getAddress());
      DataFiles source = new DataFiles(folder.resolve("first"));
      String id;
      try (TensorholdServer joined = TensorholdServer.start(second)) {
        id = joined.me().getId();
        while (FileUtil.list(source.shards()).size() > 1) { // until one has moved
          Thread.sleep(20);
        }
      }
      Path logs = new DataFiles(folder.resolve("second")).logs();
      Path away = Files.move(logs, folder.resolve("away"));

      assertThatThrownBy(() -> TensorholdServer.start(second).close())
          .isInstanceOf(StartFailure.class)
          .hasMessageContainingAll("can't be replaced", "only replica of shard");

      Files.delete(logs);
      Files.move(away, logs);
      try (TensorholdServer again = TensorholdServer.start(second)) {
        assertThat(again.me().getId()).isEqualTo(id);
      }
    }
  }
}
