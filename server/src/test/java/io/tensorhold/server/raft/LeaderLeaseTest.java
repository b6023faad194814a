package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.common.util.concurrent.Uninterruptibles;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Reads at a leader whose heartbeats are further apart than its lease lasts. */
@Tag("long")
class LeaderLeaseTest {
  /** Nothing but time ends a lease. */
  private static final Duration BEYOND_THE_LEASE = Duration.ofMillis(400);

  @TempDir private Path directory;

  @Test
  void indexThatWasConfirmedOnceIsNotReadWithoutAMajority()
      throws IOException, InterruptedException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ShardLog leader = nodes.node("a").shard(0);
      for (int read = 0; read < 3; read++) {
        Thread.sleep(BEYOND_THE_LEASE);
        leader.fence().join();
      }
      nodes.stop("b");
      nodes.stop("c");
      Thread.sleep(BEYOND_THE_LEASE);

      assertThat(leader.fence()).failsWithin(Duration.ofSeconds(1));
    }
  }

  @Test
  void whatFollowsAReadCanWaitForAnother() throws IOException {
    try (LocalNodes nodes = new LocalNodes(directory)) {
      ShardLog leader = nodes.node("a").shard(0);
      CompletableFuture<Void> reads = CompletableFuture.completedFuture(null);
      for (int read = 0; read < 4; read++) {
        reads =
            reads.thenCompose(
                _ -> {
                  Uninterruptibles.sleepUninterruptibly(BEYOND_THE_LEASE);
                  return leader.fence();
                });
      }

      assertThat(reads).succeedsWithin(Duration.ofSeconds(30));
    }
  }
}
