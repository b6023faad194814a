package io.tensorhold.server.raft.statemachine;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.raft.snapshot.NoPeers;
import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import java.nio.file.Path;
import java.time.Duration;
import org.apache.ratis.proto.RaftProtos.RoleInfoProto;
import org.apache.ratis.server.protocol.TermIndex;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A replica has a snapshot, and the thread that would open it waits for a flush. */
class PausedReplicaTest {
  @Test
  void fetchesNoOtherSnapshot(@TempDir Path directory) throws Exception {
    try (SnapshotFetcher fetcher =
            new SnapshotFetcher(new NoPeers(), _ -> null, Duration.ofSeconds(1));
        CatalogStateMachine machine =
            new CatalogStateMachine(
                new DataFiles.Replica(directory), new CatalogState(), fetcher, () -> {})) {
      machine.getLifeCycle().startAndTransition(() -> {});
      machine.pause();

      var answer =
          machine.notifyInstallSnapshotFromLeader(
              RoleInfoProto.getDefaultInstance(), TermIndex.valueOf(2, 500));

      assertThat(answer)
          .failsWithin(Duration.ofMinutes(1))
          .withThrowableThat()
          .withMessageContaining("not in use yet");
    }
  }
}
