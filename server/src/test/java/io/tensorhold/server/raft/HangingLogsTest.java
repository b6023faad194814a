package io.tensorhold.server.raft;

import static io.tensorhold.server.raft.SingleServerNode.until;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.raft.log.LogWriters;
import java.nio.file.Path;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

@Timeout(120)
@Tag("long")
class HangingLogsTest {
  @Test
  void leaderWhoseReplicaHangsStepsDown(@TempDir Path directory) throws Exception {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode leader = nodes.node("a");
      synchronized (leader.shard(0).state()) { // as a read of the disk does
        assertThat(leader.catalog().leadership().leads()).isTrue();
        leader.checkLeaderships();
        assertThat(leader.shard(0).leadership().leads()).isTrue();
        until(
            "another leader",
            () -> {
              leader.checkLeaderships();
              return nodes.node("b").shard(0).leadership().leads()
                  || nodes.node("c").shard(0).leadership().leads();
            });
        until(
            "the catalog to be given up, too",
            () -> {
              leader.checkLeaderships();
              return !leader.catalog().leadership().leads();
            });
      }
    }
  }

  @Test
  void leaderWhoseDiskHangsStepsDown(@TempDir Path directory) throws Exception {
    CompletableFuture<Void> thawed = new CompletableFuture<>();
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ClusterNode leader = nodes.node("a");
      try {
        LogWriters.afterSync(leader.member(0), thawed::join);
        leader.shard(0).append(Tensors.register()).join();
        for (int second = 0; second < 40; second++) {
          leader.checkLeaderships();
        }
        assertThat(leader.shard(0).leadership().leads()).as("with nothing to write").isTrue();

        CompletableFuture<?> waiting = leader.shard(0).append(Tensors.assign(0));
        until(
            "a refusal",
            () -> {
              leader.checkLeaderships();
              return waiting.isCompletedExceptionally();
            });
        assertThat(leader.shard(0).leadership().leads()).isFalse();
      } finally {
        thawed.complete(null);
      }
    }
  }
}
