package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.ManagedChannel;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterGrpc.ClusterBlockingStub;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.JoinRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.wire.channel.ChannelSettings;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Servers that join and that nobody can reach, as with a wrong {@code advertise}. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Timeout(600)
@Tag("long")
class UnreachableServerTest {
  private final List<Socket> closed = new ArrayList<>();
  private LocalServer server;
  private TensorholdClient client;
  private ManagedChannel channel;
  private ClusterBlockingStub cluster;

  @BeforeAll
  void start(@TempDir Path data) throws Exception {
    server = new LocalServer(data, "64MiB");
    client = server.connect();
    channel =
        ChannelSettings.client("127.0.0.1", Integer.parseInt(server.address().split(":", 2)[1]))
            .build();
    cluster = ClusterGrpc.newBlockingStub(channel);
  }

  @AfterAll
  void stop() throws IOException {
    channel.shutdownNow();
    client.close();
    server.close();
    for (Socket one : closed) {
      one.close();
    }
  }

  /** An address that refuses connections, and that no other process can take meanwhile. */
  private String closedAddress() throws IOException {
    Socket socket = new Socket();
    closed.add(socket);
    socket.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
    return "127.0.0.1:" + socket.getLocalPort();
  }

  private static Server.Builder joiner(String id, String address, String raftAddress) {
    return Server.newBuilder().setId(id).setAddress(address).setRaftAddress(raftAddress);
  }

  @Test
  void clusterGoesOnWithoutThemAndSaysWhy() throws Exception {
    String founder = client.map().getServers(0).getId();
    String first = closedAddress();
    for (String address : List.of(first, closedAddress())) {
      Server ghost = joiner("ghost" + address.split(":", 2)[1], address, closedAddress()).build();
      var _ = cluster.join(JoinRequest.newBuilder().setServer(ghost).build());
    }

    ParameterSpec w =
        ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(4).build();
    ModelHandle model = client.create(ModelSpec.newBuilder().setName("m").addParameters(w).build());
    client.delete("m", false);
    Replicas.until("the blocks to be freed", () -> client.measure(model).isEmpty());

    Replicas.until(
        "both to be named", () -> client.status(false).get(founder).getUnreachableCount() == 2);
    RanCommand status = RanCommand.of("status", "--servers", server.address());
    assertThat(status.status()).isOne();
    assertThat(status.out())
        .containsPattern("ghost.*DOWN")
        .contains("can't be reached by the others: " + first + ": Connection refused");
    assertThat(client.map().getShardsList())
        .allSatisfy(shard -> assertThat(shard.getReplicasList()).containsExactly(founder));
  }

  private void refuses(JoinRequest.Builder request, String text) {
    assertThatThrownBy(() -> cluster.join(request.build())).hasMessageContaining(text);
  }

  @Test
  void joinersSayWhoTheyAre() throws Exception {
    String free = closedAddress();
    refuses(JoinRequest.newBuilder(), "server.id: value=\"\"");
    refuses(
        JoinRequest.newBuilder().setServer(joiner("../x", free, free)),
        "server.id: value=\"../x\"");
    refuses(
        JoinRequest.newBuilder().setServer(joiner("x", "nowhere", free)),
        "server.address: value=\"nowhere\" allowed=HOST:PORT");
    refuses(
        JoinRequest.newBuilder().setServer(joiner("x", free, "a:99999")), "server.raft_address");
  }

  @Test
  void nobodyTakesThePlaceOfAServerThatAnswers() throws Exception {
    Server founder = client.map().getServers(0);
    String free = closedAddress();
    refuses(
        JoinRequest.newBuilder().setServer(joiner(founder.getId(), free, free)), "still answers");
    refuses(
        JoinRequest.newBuilder().setServer(joiner("x", free, free)).setReplaces(founder.getId()),
        "still answers");
    assertThat(client.map().getServers(0)).isEqualTo(founder);
    assertThat(client.map().getShardsList())
        .extracting(Shard::getLeader)
        .containsOnly(founder.getId());
  }
}
