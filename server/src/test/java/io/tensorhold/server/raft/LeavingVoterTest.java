package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.log.CatalogCommand;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Timeout(120)
@Tag("long")
class LeavingVoterTest {
  private static void remove(ClusterNode leader, String id) {
    CatalogCommand.Builder remove = CatalogCommand.newBuilder();
    remove.getRemoveBuilder().setServerId(id);
    leader.catalog().append(remove.build()).join();
  }

  private static void place(ClusterNode leader, List<String> holders) {
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(leader.catalog().members());
    place.getPlaceBuilder().addShardsBuilder().addAllServers(holders);
    leader.catalog().append(place.build()).join();
  }

  private static void addListener(LocalNodes nodes) throws IOException {
    nodes.join("d");
    ClusterNode leader = nodes.node("a");
    until("a listener", () -> aligns(leader, "a", "b", "c") && nodes.node("d").isCatalogMember());
  }

  private static boolean aligns(ClusterNode node, String... voters) {
    return node.align(any -> true, any -> true).isEmpty()
        && node.catalog().members().equals(List.of(voters))
        && node.shard(0).members().equals(List.of(voters));
  }

  @Test
  void listenerStaysWhenFewerServersAreLeftThanReplicas(@TempDir Path directory)
      throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      addListener(nodes);
      remove(a, "c");
      until("two voters", () -> aligns(a, "a", "b"));
      remove(a, "b");
      until("one voter", () -> aligns(a, "a"));
      CatalogCommand.Builder create = CatalogCommand.newBuilder();
      create.getCreateBuilder().getSpecBuilder().setName("m");
      long id = a.catalog().append(create.build()).join().getModel().getId();
      until("the listener has the model", () -> nodes.node("d").catalog().state().byId(id) != null);
    }
  }

  @Test
  void replicaStaysIfTheServerThatWasToGetItIsRemoved(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      addListener(nodes);
      place(a, List.of("a", "b", "d"));
      remove(a, "d");

      until(
          "a refusal",
          () -> a.align(any -> true, any -> true).getOrDefault("shard 0", "").contains("[c]"));

      assertThat(a.shard(0).members()).containsExactly("a", "b", "c");
    }
  }

  @Test
  void voterThatHasMissedAMoveVotesForTheNewMember(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      addListener(nodes);
      nodes.stop("c");
      List<String> moved = List.of("a", "c", "d");
      place(a, moved);
      until(
          "the move",
          () -> a.align(any -> true, any -> true).isEmpty() && a.shard(0).members().equals(moved));
      nodes.stop("b");
      nodes.stop("a");

      nodes.start("c");

      ClusterNode d = nodes.node("d");
      until("a leader", () -> d.shard(0).leadership().leads());
    }
  }

  /** Leadership goes to the first of a shard's servers after a move, which stops its writes. */
  @Test
  void writesGoOnIfTheSuccessorHasNoReplicaThatRuns(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      addListener(nodes);
      nodes.stop("c");
      place(a, List.of("c", "a", "d"));
      long began = System.nanoTime();

      until(
          "a write after the move",
          () ->
              a.align(any -> true, any -> true).isEmpty()
                  && a.shard(0).members().contains("d")
                  && a.shard(0).append(Tensors.register()).handle((_, e) -> e == null).join());

      assertThat(Duration.ofNanos(System.nanoTime() - began))
          .as("the deadline of clients")
          .isLessThan(Duration.ofSeconds(30));
    }
  }

  /**
   * A server ends when it has left the catalog, and a shard of two voters can't go on without it.
   */
  @Test
  void oneOfTwoVotersLeavesTheCatalogLast(@TempDir Path directory) throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      remove(a, "c");
      until("two voters", () -> aligns(a, "a", "b"));
      assertThat(a.moveLeaders(List.of(0), "b"::equals)).isEmpty();

      remove(a, "b");
      assertThat(a.align(any -> true, any -> true)).containsKey("catalog");
      assertThat(a.catalog().members()).containsExactly("a", "b");

      until(
          "one voter",
          () -> {
            var _ = nodes.node("b").align(any -> true, any -> true);
            return aligns(a, "a");
          });
    }
  }
}
