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

/** Damage that is found while a shard's only replica moves from server a to server b. */
@Timeout(120)
@Tag("long")
class DamagedWhileMovingTest {
  @Test
  void replicaThatIsLeftAloneWithItsDamageServesAgain(@TempDir Path directory) throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      ShardReplica alone = (ShardReplica) server.node().shard(0);
      alone.append(Tensors.register()).join();
      alone.stateMachine().markDamaged("found while it had another member");
      until("it leads", () -> alone.stateMachine().damage() == null && alone.leadership().leads());
      assertThat(alone.state().parameters()).hasSize(1);
    }
  }

  @Test
  void newReplicaKeepsTheFormerOneAndIsRepairedFromIt(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory, 1)) {
      ClusterNode a = nodes.node("a");
      ClusterNode b = nodes.node("b");
      a.shard(0).append(Tensors.register()).join();
      CatalogCommand.Builder place = CatalogCommand.newBuilder();
      place.getPlaceBuilder().addAllReplicas(List.of("a", "b", "c"));
      place.getPlaceBuilder().addShardsBuilder().addServers("b");
      a.catalog().append(place.build()).join();
      until(
          "b leads",
          () -> {
            var _ = a.align(any -> true, any -> true);
            return b.shard(0).leadership().leads();
          });
      b.catalog().fence().join();

      ShardReplica damaged = (ShardReplica) b.shard(0);
      damaged.replacing.lock(); // which holds the repair back
      try {
        damaged.stateMachine().markDamaged("a checksum does not match");
        var _ = b.align(any -> true, any -> true);
        assertThat(damaged.members()).containsExactly("a", "b");
      } finally {
        damaged.replacing.unlock();
      }
      until("b is repaired", () -> damaged.stateMachine().damage() == null);
      assertThat(damaged.state().parameters()).hasSize(1);
    }
  }
}
