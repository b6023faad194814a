package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.snapshot.ReplicaCondition;
import java.io.IOException;
import java.nio.file.Path;
import java.nio.file.StandardWatchEventKinds;
import java.nio.file.WatchKey;
import java.nio.file.WatchService;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A new member whose copy of the database takes long. */
@Timeout(120)
@Tag("long")
class SlowCopyTest {
  private static final int QUESTIONS = 10;

  private final List<String> moved = List.of("a", "b", "d");
  private final CompletableFuture<Void> asked = new CompletableFuture<>();
  private final CompletableFuture<Void> released = new CompletableFuture<>();

  /** It writes and syncs its members for each question. */
  @Test
  void leaderPausesBetweenItsQuestions(@TempDir Path directory) throws Exception {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      placeOnNewServer(nodes);
      CompletableFuture<Void> move =
          CompletableFuture.runAsync(
              () -> until("the move", () -> aligns(a) && a.shard(0).members().equals(moved)));
      asked.join();
      List<List<String>> changing = a.held().getFirst().changing();

      Duration took = awaitReplacements(nodes.shardLog("d").members());
      released.complete(null);

      assertThat(changing).containsExactly(List.of("a", "b", "c"), moved);
      Duration pause = LocalNodes.SETTINGS.electionTimeoutMin().dividedBy(10);
      assertThat(took).isGreaterThan(pause.multipliedBy(QUESTIONS - 3));
      move.join();
      until("the end of the change", () -> a.held().getFirst().changing().isEmpty());
    }
  }

  /** A full follower would delete its own database, and leave the leader with the only one. */
  @Test
  void nobodyReliesOnAReplicaThatWaitsForItsCopy(@TempDir Path directory) throws Exception {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      placeOnNewServer(nodes);
      var _ = CompletableFuture.runAsync(() -> aligns(nodes.node("a")));
      asked.join();
      ReplicaCondition meanwhile = nodes.condition("d");
      released.complete(null);

      assertThat(meanwhile).isEqualTo(ReplicaCondition.UNFIT);
      until("its copy", () -> nodes.condition("d") == ReplicaCondition.WORKS);
    }
  }

  /** Its disk is full, say: pushes would fail for as long as the copy takes. */
  @Test
  void leaderThatTakesNoWritesGivesWayDuringTheCopy(@TempDir Path directory) throws Exception {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      placeOnNewServer(nodes);
      var _ = CompletableFuture.runAsync(() -> aligns(a));
      asked.join();
      try {
        a.handOverAtOnce(List.of("b", "c")::contains);
        until(
            "another leader",
            () -> Stream.of("b", "c").anyMatch(id -> nodes.node(id).shard(0).leadership().leads()));
      } finally {
        released.complete(null);
      }
    }
  }

  /** As for a lack of space: the new member answers, and never catches up. */
  @Test
  void moveThatIsTakenBackEndsAndTheNextOneIsMade(@TempDir Path directory) throws Exception {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode a = nodes.node("a");
      placeOnNewServer(nodes);
      try {
        until("the copy", () -> aligns(a) && asked.isDone());
        assertThat(a.held().getFirst().changing()).contains(moved);

        place(a, List.of("a", "b", "c"));
        until("the end of the change", () -> aligns(a) && a.held().getFirst().changing().isEmpty());
        assertThat(a.shard(0).members()).containsExactly("a", "b", "c");
        a.shard(0).append(Tensors.assign(0)).join();
      } finally {
        released.complete(null);
      }
      place(a, moved);
      until("the next move", () -> aligns(a) && a.shard(0).members().equals(moved));
    }
  }

  /** Has the shard move to server d, whose copy waits until it is released. */
  private void placeOnNewServer(LocalNodes nodes) throws IOException {
    ClusterNode a = nodes.node("a");
    a.shard(0).append(Tensors.register()).join();
    while (GroupLogs.bytes(nodes.shardLog("a")) <= 64L << 20) { // too much to be replayed
      a.shard(0).append(Tensors.assign(0)).join();
    }
    nodes.join("d");
    until("a listener", () -> aligns(a) && nodes.node("d").isCatalogMember());
    nodes.beforeCopy(
        () -> {
          asked.complete(null);
          released.join();
        });
    place(a, moved);
  }

  private static void place(ClusterNode a, List<String> holders) {
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(List.of("a", "b", "c"));
    place.getPlaceBuilder().addShardsBuilder().addAllServers(holders);
    a.catalog().append(place.build()).join();
  }

  private static boolean aligns(ClusterNode leader) {
    return leader.align(any -> true, any -> true).isEmpty();
  }

  private static Duration awaitReplacements(Path file) throws IOException, InterruptedException {
    long began = System.nanoTime();
    try (WatchService watch = file.getFileSystem().newWatchService()) {
      var _ = file.resolveSibling("").register(watch, StandardWatchEventKinds.ENTRY_CREATE);
      for (long seen = 0; seen < QUESTIONS; ) {
        WatchKey key = watch.take();
        seen +=
            key.pollEvents().stream().filter(one -> file.endsWith((Path) one.context())).count();
        var _ = key.reset();
      }
    }
    return Duration.ofNanos(System.nanoTime() - began);
  }
}
