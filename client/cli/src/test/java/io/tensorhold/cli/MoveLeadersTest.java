package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.ManagedChannel;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.proto.v1.Server;
import java.util.Arrays;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** What an operator does before a server is restarted, and after. */
@Tag("long")
@Timeout(300)
@ExtendWith(SharedCluster.class)
class MoveLeadersTest {
  private static String leader(int shard) {
    return SharedCluster.client().map().getShards(shard).getLeader();
  }

  private static RanCommand run(String... command) throws Exception {
    String[] all = Arrays.copyOf(command, command.length + 2);
    all[command.length] = "--servers";
    all[command.length + 1] = SharedCluster.processes().servers();
    return RanCommand.of(all);
  }

  @Test
  void leadershipMovesToTheServerThatIsNamed() throws Exception {
    String before = leader(0);
    ClusterMap map = SharedCluster.client().map();
    String other =
        map.getServersList().stream()
            .map(Server::getId)
            .filter(id -> !id.equals(before))
            .findFirst()
            .orElseThrow();

    RanCommand moved = run("move-leaders", before, "--shards", "0", "--to", other);

    assertThat(moved.out()).contains("leads none of them any more");
    assertThat(moved.status()).isZero();
    Replicas.until("another leader", () -> leader(0).equals(other));
    assertThat(run("move-leaders", "nobody").err())
        .contains("allowed=an id of `tensorhold status`");
  }

  @Test
  void statusWaitsUntilAServerIsBack() throws Exception {
    SharedCluster.processes().kill(2);
    RanCommand now = run("status");
    assertThat(now.status()).isOne();
    assertThat(now.out())
        .containsPattern(
            "server \\S+ \\(%s\\) (does not answer|can't be reached)"
                .formatted(SharedCluster.processes().address(2)));

    SharedCluster.restart(2);

    assertThat(run("status", "--wait", "120").out()).contains(" is healthy");
  }

  /** Ratis checks for a majority only while it has nothing else to do. */
  @Test
  void aBusyLeaderThatNobodyAnswersStepsDown() throws Exception {
    LocalCluster servers = SharedCluster.processes();
    Replicas.until("a leader", () -> !SharedCluster.client().map().getCatalogLeader().isEmpty());
    ClusterMap map = SharedCluster.client().map();
    String leader =
        map.getServersList().stream()
            .filter(server -> server.getId().equals(map.getCatalogLeader()))
            .findAny()
            .orElseThrow()
            .getAddress();
    int[] others = IntStream.range(0, 3).filter(i -> !servers.address(i).equals(leader)).toArray();
    ManagedChannel channel = AccessTest.channel(leader);
    try {
      for (int other : others) {
        servers.pause(other);
      }
      Replicas.until(
          "the end of its lead",
          () -> {
            var _ =
                CatalogGrpc.newFutureStub(channel)
                    .openSession(OpenSessionRequest.getDefaultInstance());
            ClusterMap now =
                ClusterGrpc.newBlockingStub(channel)
                    .getClusterMap(GetClusterMapRequest.getDefaultInstance());
            return !now.getCatalogLeader().equals(map.getCatalogLeader());
          });
    } finally {
      channel.shutdownNow();
      for (int other : others) {
        servers.resume(other);
      }
    }
    assertThat(run("status", "--wait", "120").out()).contains(" is healthy");
  }
}
