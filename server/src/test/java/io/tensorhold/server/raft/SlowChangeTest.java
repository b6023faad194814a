package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.log.CatalogCommand;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Changes of members that take long, and others that are due meanwhile. */
@Timeout(180)
@Tag("long")
class SlowChangeTest {
  /** A server has joined whose Raft port does not answer, as behind a firewall. */
  @Test
  void shardsMoveWhileTheCatalogTriesToReachIt(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory, 1);
        ServerSocket silent = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
      ClusterNode leader = nodes.node("a");
      Server.Builder joiner =
          Server.newBuilder()
              .setId("d")
              .setAddress("d:1")
              .setRaftAddress("127.0.0.1:" + silent.getLocalPort());
      leader.catalog().append(CatalogCommand.newBuilder().setJoin(joiner).build()).join();
      place(leader, List.of("a", "b", "c"), List.of("a", "b"));

      SingleServerNode.until(
          "the move",
          () -> {
            var _ = leader.align(_ -> true, _ -> true);
            return leader.shard(0).members().size() == 2;
          });

      assertThat(leader.shard(0).members()).containsExactly("a", "b");
    }
  }

  @Test
  void catalogGetsEnoughVotersBesideOneThatCannotBePrepared(@TempDir Path directory)
      throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode leader = nodes.node("a");
      nodes.join("d");
      nodes.join("e");
      place(leader, List.of("a", "b", "c", "d", "e"), List.of("a", "b", "c"));
      Predicate<Server> isReachable = server -> !server.getId().equals("d");
      SingleServerNode.until(
          "the new voter",
          () -> {
            var _ = leader.align(isReachable, _ -> true);
            return leader.catalog().members().contains("e");
          });
      assertThat(leader.catalog().members()).containsExactly("a", "b", "c", "e");
      SingleServerNode.until(
          "the other one",
          () -> {
            var _ = leader.align(_ -> true, _ -> true);
            return leader.catalog().members().contains("d");
          });
    }
  }

  /** A shard's copy can take hours, in which the catalog would lack a voter. */
  @Test
  void catalogChangesItsVotersWhileAShardMoves(@TempDir Path directory) throws IOException {
    CompletableFuture<Void> moved = new CompletableFuture<>();
    try (LocalNodes nodes = new LocalNodes(directory, 1)) {
      ClusterNode leader = nodes.node("a");
      leader.beforeHandOver(_ -> moved.join());
      place(leader, List.of("a", "b", "c"), List.of("b", "c"));
      var _ = leader.align(_ -> true, _ -> true);
      nodes.join("d");
      place(leader, List.of("a", "b", "c", "d"), List.of("b", "c"));
      SingleServerNode.until(
          "the new voter",
          () -> {
            var _ = leader.align(_ -> true, _ -> true);
            return leader.catalog().members().contains("d");
          });
      assertThat(leader.shard(0).members()).contains("a");
    } finally {
      moved.cancel(false);
    }
  }

  private static void place(ClusterNode leader, List<String> catalog, List<String> shard) {
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(catalog).addShardsBuilder().addAllServers(shard);
    leader.catalog().append(place.build()).join();
  }
}
