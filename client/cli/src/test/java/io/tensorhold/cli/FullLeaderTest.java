package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Server;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.concurrent.CompletionException;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Some of three servers have less disk space than their reserve, the others have enough. */
@Timeout(600)
@Tag("long")
class FullLeaderTest {
  private static final String[] FULL = {
    "--shards=2", "--memory.budget=64MiB", "--disk.reserve=1000TiB"
  };

  @Test
  void serversWithSpaceLeadAndWritesGoOn() throws Exception {
    MemorySegment ones = MemorySegment.ofArray(new float[] {1, 1});
    try (LocalCluster processes = Replicas.processes()) {
      Replicas.start(processes, FULL, "--memory.budget=64MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        Replicas.untilPlaced(processes, client);
        String full = idOf(client.map(), processes.address(0));
        Replicas.until("leaders with space", () -> !leads(full, client.map()));
        Parameter w = client.create(spec()).parameter("w");
        try (Session session = client.openSession("worker")) {
          session.push(w, Operation.ADD, Codec.F32, ones).join();

          processes.kill(1); // the full one may be elected, and every commit needs it
          MemorySegment zeros = MemorySegment.ofArray(new float[2]);
          Replicas.until("a refusal", () -> refusal(client, w, zeros).contains("a majority needs"));
          assertThat(client.pullFloats(w)).containsOnly(1);
          processes.restart(1, "--memory.budget=64MiB");
          Replicas.until("a push", () -> refusal(client, w, zeros).isEmpty());
          session.push(w, Operation.ADD, Codec.F32, ones).join();
          client.create(spec().toBuilder().setName("other").build());
        }
        assertThat(client.pullFloats(w)).containsOnly(2);
      }
    }
  }

  /** They would use up their reserves, and leave the shard without a leader. */
  @Test
  void writesAreRefusedWhileAMajorityNeedsFullServers() throws Exception {
    MemorySegment ones = MemorySegment.ofArray(new float[] {1, 1});
    try (LocalCluster processes = Replicas.processes()) {
      Replicas.start(
          processes, new String[] {"--shards=1", "--memory.budget=64MiB"}, "--memory.budget=64MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        Replicas.untilPlaced(processes, client);
        Parameter w = client.create(spec()).parameter("w");
        for (int server : List.of(1, 2)) {
          processes.stop(server);
          processes.restart(server, FULL);
        }
        Replicas.until("a refusal", () -> refusal(client, w, ones).contains("a majority needs"));
        assertThat(client.pullFloats(w)).hasSize(2);

        processes.stop(2);
        processes.restart(2, "--disk.reserve=1MiB");
        Replicas.until("a push", () -> refusal(client, w, ones).isEmpty());
      }
    }
  }

  /** Why a push fails; empty if it is acknowledged. */
  private static String refusal(TensorholdClient client, Parameter w, MemorySegment values) {
    try (Session session = client.openSession("worker")) {
      session.push(w, Operation.ADD, Codec.F32, values).join();
      return "";
    } catch (CompletionException | TensorholdException e) {
      return e.toString();
    }
  }

  /** Their disks would be full, and refuse writes, as soon as they had copied the data. */
  @Test
  void serversWithoutSpaceGetNoReplicasAndStatusSaysSo() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      Replicas.start(processes, new String[] {"--shards=2", "--memory.budget=64MiB"}, FULL);
      try (TensorholdClient client = Replicas.connect(processes)) {
        for (int server : List.of(1, 2)) {
          Replicas.until("a server", () -> client.map().getServersCount() == 3);
          String id = idOf(client.map(), processes.address(server));
          Replicas.until("a report of its disk", () -> reportsDisk(client, id));
        }
        assertThat(client.map().getShardsList()).allMatch(shard -> shard.getReplicasCount() == 1);
        assertThat(Main.run("status", "--servers", processes.servers())).isEqualTo(1);
      }
    }
  }

  private static boolean reportsDisk(TensorholdClient client, String server) {
    return client.status(false).values().stream()
        .flatMap(status -> status.getControllerWorkList().stream())
        .anyMatch(work -> work.startsWith("server " + server + ": its disk has 0 MiB free"));
  }

  private static boolean leads(String server, ClusterMap map) {
    return map.getCatalogLeader().equals(server)
        || map.getShardsList().stream().anyMatch(shard -> shard.getLeader().equals(server));
  }

  private static String idOf(ClusterMap map, String address) {
    return map.getServersList().stream()
        .filter(server -> server.getAddress().equals(address))
        .map(Server::getId)
        .findFirst()
        .orElseThrow();
  }

  private static ModelSpec spec() {
    ModelSpec.Builder model = ModelSpec.newBuilder().setName("m");
    model.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
    return model.build();
  }
}
