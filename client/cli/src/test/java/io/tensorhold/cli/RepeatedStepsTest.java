package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.Shard;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Steps that were sent ahead reach some shards and fail on others, and are sent again. */
@Timeout(600)
@Tag("long")
class RepeatedStepsTest {
  private static final int ELEMENTS = 4 << 20;
  private static final float[] ONES = new float[ELEMENTS];

  static {
    Arrays.fill(ONES, 1);
  }

  private static CompletableFuture<?> step(Worker worker, long number) {
    return worker.step(number, Map.of(worker.model().parameter("w"), MemorySegment.ofArray(ONES)));
  }

  private static NewModel model(String name) {
    return new NewModel(name).tensor("w", ELEMENTS).optimizer("sgd", Map.of("lr", 1.0));
  }

  @Test
  void everyShardGetsEachOfThemOnce() throws Exception {
    String[] flags = {"--shards=2", "--replication=1"};
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(2, flags);
      ClientOptions options =
          new ClientOptions(List.of(processes.address(0)))
              .withDeadline(Duration.ofSeconds(15))
              .withMaxInFlightBytes(256 << 20);
      try (TensorholdClient patient = Replicas.connect(processes);
          TensorholdClient client = TensorholdClient.connect(options)) {
        Replicas.until("a shard on each server", () -> isSpread(patient));
        List<Worker> workers = new ArrayList<>();
        for (NewModel model : List.of(model("asp"), model("bsp").bsp(1))) {
          workers.add(client.joinModel(patient.create(model).name(), Replicas.rank(0, 1)));
          step(workers.getLast(), 1).join();
        }
        processes.kill(1);
        List<CompletableFuture<?>> ahead = new ArrayList<>();
        workers.forEach(worker -> ahead.addAll(List.of(step(worker, 2), step(worker, 3))));
        ahead.forEach(one -> assertThatThrownBy(one::join).isNotNull());
        processes.restart(1, flags);
        for (Worker worker : workers) {
          Parameter weights = patient.model(worker.model().name()).parameter("w");
          var _ = patient.pullFloats(weights); // waits for the server
          var _ = step(worker, 2).exceptionally(closed -> null).join();
          step(worker, 3).join();
          worker.close();
          float[] all = patient.pullFloats(weights);
          for (int i = 0; i < ELEMENTS; i += 1 << 18) {
            assertThat(all[i]).isEqualTo(-3);
          }
        }
      }
    }
  }

  private static boolean isSpread(TensorholdClient client) {
    List<Shard> shards = client.map().getShardsList();
    return shards.stream().allMatch(one -> one.getReplicasList().equals(List.of(one.getLeader())))
        && shards.stream().map(Shard::getLeader).distinct().count() == 2;
  }
}
