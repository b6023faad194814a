package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.MeasureModelResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ServerStatus;
import java.io.File;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.time.Duration;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** The only server that votes on the catalog stands still, and another one leads a shard. */
@Timeout(600)
@Tag("long")
class LostCatalogTest {
  /** A leader of the catalog is given up for lost after five times as long. */
  private static final String ELECTION = "--raft.election-timeout-max=6000";

  /** Less than that. */
  private static final Duration DEADLINE = Duration.ofSeconds(24);

  private static final int SIZE = 4;

  @Test
  void modelsAreFoundAndTrainedWithoutIt() throws Exception {
    String[] flags = {"--shards=2", "--replication=1", ELECTION};
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(2, flags);
      ClientOptions options =
          new ClientOptions(List.of(processes.servers().split(",", -1))).withDeadline(DEADLINE);
      try (TensorholdClient client = Replicas.connect(processes);
          Session session = client.openSession("test")) {
        Replicas.until(
            "a shard on the other server", () -> leadsAlone(client, processes.address(1)));
        String other = id(client.map(), processes.address(1));
        String name =
            IntStream.range(0, 64)
                .mapToObj(i -> "m" + i)
                .filter(one -> isOn(other, client, create(client, session, one)))
                .findFirst()
                .orElseThrow();

        processes.pause(0);
        try (TensorholdClient stranger = TensorholdClient.connect(options)) {
          assertThat(stranger.pullFloats(stranger.model(name).parameter("w"))).containsOnly(1);
          push(session, client.model(name).parameter("w"));
          assertThat(stranger.pullFloats(stranger.model(name).parameter("w"))).containsOnly(2);
          Replicas.until(
              "the other server to say what it lacks",
              () ->
                  stranger
                      .status(false)
                      .get(other)
                      .getNotReadyList()
                      .toString()
                      .contains("catalog"));
        }
        processes.resume(0);
      }
    }
  }

  /** It has only its last snapshot then, in which a name may stand for a former model. */
  @Test
  void aServerThatIsRestartedWithoutItLooksUpNoNames() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(2, "--shards=2", "--replication=1");
      try (TensorholdClient client = Replicas.connect(processes)) {
        Replicas.until(
            "a shard on the other server", () -> leadsAlone(client, processes.address(1)));
        client.create(new NewModel("deleted").tensor("w", SIZE));
        for (int i = 0; i < 300; i++) { // until a snapshot is due
          client.openSession("entry").close();
        }
        File snapshot = processes.directory().resolve("server-1/catalog/snapshot").toFile();
        Replicas.until("the other server's snapshot", snapshot::exists);
        client.delete("deleted", false);
      }
      processes.kill(0);
      processes.kill(1);
      processes.restart(1);
      ClientOptions options = new ClientOptions(List.of(processes.address(1)));
      TensorholdClient.connect(options.withDeadline(Duration.ofMinutes(3))).close(); // its start
      try (TensorholdClient client =
          TensorholdClient.connect(options.withDeadline(Duration.ofSeconds(20)))) {
        Replicas.until("it to give up the leader", () -> client.map().getAgeMs() > 0);
        assertThatThrownBy(() -> client.model("deleted")).isInstanceOf(TensorholdException.class);
      }
    }
  }

  @Test
  void aServerWithoutItThatJoinsItselfByAnotherNameDoesNotAskItselfWithoutEnd() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(2, "--shards=1");
      Replicas.until("the second", () -> Replicas.logged(processes, 1, "serves on"));
      processes.kill(1);
      String itself = processes.address(1).replace("127.0.0.1", "localhost");
      processes.restart(1, "--join=" + itself + "," + processes.address(0));
      ClientOptions options = new ClientOptions(List.of(processes.address(1)));
      try (TensorholdClient client =
          TensorholdClient.connect(options.withDeadline(Duration.ofMinutes(2)))) {
        assertThat(client.map().getServersCount()).isEqualTo(2);
      }
      assertThat(new File("/proc/%d/task".formatted(processes.pid(1))).list()).hasSizeLessThan(150);
    }
  }

  private static String id(ClusterMap map, String address) {
    return map.getServersList().stream()
        .filter(server -> server.getAddress().equals(address))
        .map(Server::getId)
        .findFirst()
        .orElse("none");
  }

  /** In a move it leads before the former server has left, whose vote it needs until then. */
  private static boolean leadsAlone(TensorholdClient client, String address) {
    String id = id(client.map(), address);
    return client
        .status(false)
        .getOrDefault(id, ServerStatus.getDefaultInstance())
        .getReplicasList()
        .stream()
        .anyMatch(
            one -> one.getRole().equals("leader") && one.getMembersList().equals(List.of(id)));
  }

  private static Parameter create(TensorholdClient client, Session session, String name) {
    ParameterSpec w =
        ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(SIZE).build();
    Parameter created =
        client.create(ModelSpec.newBuilder().setName(name).addParameters(w).build()).parameter("w");
    push(session, created);
    return created;
  }

  private static boolean isOn(String server, TensorholdClient client, Parameter parameter) {
    MeasureModelResponse there = client.measure(parameter.model()).get(server);
    return there != null && there.getBlocks() == 1;
  }

  /** Adds 1 to each weight. */
  private static void push(Session session, Parameter parameter) {
    MemorySegment ones = Arena.ofAuto().allocateFrom(ValueLayout.JAVA_FLOAT, 1, 1, 1, 1);
    var _ = session.push(parameter, Operation.ADD, Codec.F32, ones).join();
  }
}
