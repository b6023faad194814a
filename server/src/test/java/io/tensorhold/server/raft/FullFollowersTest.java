package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static io.tensorhold.server.raft.snapshot.ReplicaCondition.UNFIT;
import static io.tensorhold.server.raft.snapshot.ReplicaCondition.WAITS;
import static io.tensorhold.server.raft.snapshot.ReplicaCondition.WORKS;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Followers have left their group for lack of space, and their leader's copy is smaller. */
@Timeout(180)
@Tag("long")
class FullFollowersTest {
  @TempDir private Path directory;

  @Test
  void theyGiveUpTheirDatabasesOneAfterAnother() throws IOException {
    CompletableFuture<Boolean> copies = new CompletableFuture<>();
    try (LocalNodes nodes = new LocalNodes(directory)) {
      nodes.beforeCopy(copies::join);
      try {
        List<String> followers = List.of("b", "c");
        for (String id : followers) {
          nodes.fillDisk(id);
          nodes.node(id).member(0).close(); // as after a failed write
        }
        until("both", () -> followers.stream().allMatch(id -> nodes.condition(id) == WAITS));
        nodes.offerEmptyCopyAt("a");

        until("the first one's turn", () -> nodes.condition("b") == UNFIT);
        int asked = nodes.offers();
        until("more questions", () -> nodes.offers() > asked + 1 || nodes.condition("c") != WAITS);
        assertThat(nodes.condition("c")).isEqualTo(WAITS);
      } finally {
        copies.complete(true);
      }

      until("both again", () -> nodes.condition("b") == WORKS && nodes.condition("c") == WORKS);
    }
  }

  @Test
  void theyGiveUpTheirSpareFiles() throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      Files.createDirectories(nodes.shardLog("b").payloads());
      Path spare = Files.createFile(nodes.shardLog("b").spare(99));
      nodes.fillDisk("b");
      nodes.node("b").member(0).close();

      until("its deletion", () -> !Files.exists(spare));
    }
  }
}
