package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.shard.ShardState;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.apache.ratis.statemachine.StateMachine;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class LastFlushTest {
  /** Ratis asks for it as it replicates, while an entry may hold the shard's lock for long. */
  @Test
  void isReadWithoutTheShardsLock(@TempDir Path directory) throws IOException {
    try (SingleServerNode server = new SingleServerNode(directory, 1)) {
      long index = server.append(0, 1).join();
      server.node().flush();
      StateMachine machine = server.node().member(0).getStateMachine();
      ShardState state = server.node().shard(0).state();

      synchronized (state) {
        assertThat(CompletableFuture.supplyAsync(() -> machine.getLatestSnapshot().getIndex()))
            .succeedsWithin(Duration.ofSeconds(20))
            .isEqualTo(index);
      }
    }
  }
}
