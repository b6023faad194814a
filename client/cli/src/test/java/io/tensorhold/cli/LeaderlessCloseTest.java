package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A worker is closed while a shard of its last step has no leader. */
@Timeout(600)
@Tag("long")
class LeaderlessCloseTest {
  private static final int ELEMENTS = 4096;

  @Test
  void sspRankIsMissingThoughAllShardsThatAnswerHaveTheStep() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      String[] flags = {"--shards=2", "--replication=1"};
      processes.startServers(1, flags);
      Replicas.until("the founder", () -> Replicas.logged(processes, 0, "serves on"));
      processes.startServers(1, flags);
      ClientOptions hasty =
          new ClientOptions(List.of(processes.address(0))).withDeadline(Duration.ofSeconds(10));
      try (TensorholdClient patient = Replicas.connect(processes);
          TensorholdClient client = TensorholdClient.connect(hasty)) {
        Replicas.until("a shard on each server", () -> isSpread(patient));
        ModelSpec.Builder spec =
            ModelSpec.newBuilder().setName("m").setConsistency(Consistency.SSP).setWorkers(2);
        spec.setStaleness(1).getOptimizerBuilder().setKind("sgd");
        spec.addParametersBuilder()
            .setName("w")
            .setDtype(DType.F32)
            .addDims(ELEMENTS)
            .setBlockElements(256);
        patient.create(spec.build());
        Worker worker = client.joinModel("m", Replicas.rank(1, 2));
        processes.kill(1);

        MemorySegment zeros = MemorySegment.ofArray(new float[ELEMENTS]);
        var _ = worker.step(1, Map.of(worker.model().parameter("w"), zeros));

        Runnable close =
            () -> assertThatThrownBy(worker::close).isInstanceOf(TensorholdException.class);
        assertThat(Logged.warnings(Worker.class, close)).as("warnings of a missing rank").isOne();
      }
    }
  }

  private static boolean isSpread(TensorholdClient client) {
    var servers = client.status(false).values();
    return servers.size() == 2 && servers.stream().allMatch(one -> one.getReplicasCount() == 1);
  }
}
