package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.ServerStatus;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Servers that come back to a group with less than they once had. */
@Tag("long")
@Timeout(240)
class ReturningReplicaTest {
  /** The log's first entry names the founder alone: with a part of it, that would elect itself. */
  @Test
  void founderThatGetsItsShardBackBeginsWithACopy() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=1", "--replication=1");
      Replicas.until("the founder", () -> Replicas.logged(processes, 0, "serves on"));
      processes.startServers(1);
      Replicas.until("the other", () -> Replicas.logged(processes, 1, "serves on"));
      try (TensorholdClient client = Replicas.connect(processes)) {
        List<String> ids = List.of(id(processes, 0), id(processes, 1));
        for (int from : List.of(0, 1)) {
          client.drainServer(ids.get(1 - from), true);
          client.drainServer(ids.get(from), false);
          Path shard = data(processes, from).resolve("shards/000");
          Replicas.until("the shard to leave", () -> Files.notExists(shard));
        }
        assertThat(processes.log(0)).contains("SnapshotFetcher");
        assertThat(processes.log(1)).doesNotContain("SnapshotFetcher");
      }
    }
  }

  @Test
  void restoredFollowerCatchesUpWithoutNewEntries() throws Exception {
    String[] flags = {"--raft.election-timeout-min=2000", "--raft.election-timeout-max=4000"};
    try (LocalCluster processes = Replicas.processes()) {
      Replicas.start(processes, new String[] {"--shards=1", flags[0], flags[1]}, flags);
      try (TensorholdClient client = Replicas.connect(processes)) {
        Replicas.untilPlaced(processes, client);
        Path data = data(processes, 2);
        Path backup = data.resolveSibling("backup");
        processes.stop(2);
        assertThat(
                new ProcessBuilder("cp", "-a", data.toString(), backup.toString())
                    .start()
                    .waitFor())
            .isZero();
        processes.restart(2, flags);
        var _ = client.create(AccessTest.model("later"));
        Replicas.until("the follower to have the model", () -> catalogsAgree(client));
        processes.kill(2);
        Files.move(data, data.resolveSibling("lost"));
        Files.move(backup, data);
        processes.restart(2, flags);
        Replicas.until("the restored follower to have it", () -> catalogsAgree(client));
      }
    }
  }

  private static boolean catalogsAgree(TensorholdClient client) {
    List<ServerStatus> all = List.copyOf(client.status(false).values());
    return all.size() == 3
        && all.stream().map(one -> one.getCatalog().getAppliedIndex()).distinct().count() == 1;
  }

  private static Path data(LocalCluster processes, int server) {
    return processes.directory().resolve("server-" + server);
  }

  private static String id(LocalCluster processes, int server) throws Exception {
    return Files.readString(data(processes, server).resolve("IDENTITY"))
        .replaceFirst("(?s).*server-id=(\\S+).*", "$1");
  }
}
