package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.log.CatalogCommand;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Ratis closes a replica after a failure, while the catalog places its shard on other servers. */
@Timeout(120)
@Tag("long")
class ClosedWhileMovingTest {
  private static void place(ClusterNode leader, List<String> servers) {
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(leader.catalog().members());
    place.getPlaceBuilder().addShardsBuilder().addAllServers(servers);
    leader.catalog().append(place.build()).join();
  }

  @Test
  void onlyReplicaIsRestarted(@TempDir Path directory) throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      long before = server.append(0, 1).join();
      place(server.node(), List.of("other"));

      server.node().member(0).close();

      until("a leader", () -> server.node().shard(0).leadership().leads());
      assertThat(server.append(0, 1).join()).isGreaterThan(before);
    }
  }

  @Test
  void voterThatTheMajorityNeedsIsRestarted(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      ClusterNode b = nodes.node("b");
      place(a, List.of("a", "c", "d"));
      b.catalog().fence().join();
      nodes.stop("c");

      b.member(0).close();

      until(
          "a commit",
          () ->
              a.shard(0).append(Tensors.register()).handle((_, e) -> e == null).join()
                  || b.shard(0).leadership().leads());
    }
  }
}
