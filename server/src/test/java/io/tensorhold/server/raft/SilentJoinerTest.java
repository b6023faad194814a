package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.log.CatalogCommand;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A server has joined whose Raft port does not answer, as behind a firewall. */
@Timeout(180)
@Tag("long")
class SilentJoinerTest {
  @Test
  void shardsMoveWhileTheCatalogTriesToReachIt(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory);
        ServerSocket silent = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
      ClusterNode leader = nodes.node("a");
      Server.Builder joiner =
          Server.newBuilder()
              .setId("d")
              .setAddress("d:1")
              .setRaftAddress("127.0.0.1:" + silent.getLocalPort());
      leader.catalog().append(CatalogCommand.newBuilder().setJoin(joiner).build()).join();
      CatalogCommand.Builder place = CatalogCommand.newBuilder();
      place
          .getPlaceBuilder()
          .addAllReplicas(List.of("a", "b", "c"))
          .addShardsBuilder()
          .addAllServers(List.of("a", "b"));
      leader.catalog().append(place.build()).join();

      SingleServerNode.until(
          "the move",
          () -> {
            var _ = leader.align(_ -> true, _ -> true);
            return leader.shard(0).members().size() == 2;
          });

      assertThat(leader.shard(0).members()).containsExactly("a", "b");
    }
  }
}
