package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import java.lang.foreign.MemorySegment;
import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** Changes of a model's hyper-parameters in a cluster, where copies of the catalog may lag. */
@Tag("long")
@Timeout(600)
@ExtendWith(SharedCluster.class)
class ChangedHyperTest {
  private static final int TENSORS = 16;

  @Test
  void theStepAfterAChangeHasTheNewRateOnAllShards() {
    TensorholdClient client = SharedCluster.client();
    NewModel spec = new NewModel("changed").optimizer("sgd", Map.of("lr", 100.0));
    for (int i = 0; i < TENSORS; i++) {
      spec = spec.tensor("w" + i, 1);
    }
    client.create(spec);
    try (Worker worker = client.joinModel("changed", 0, 0)) {
      float[] values = new float[TENSORS];
      Map<Parameter, MemorySegment> gradients = new HashMap<>();
      Map<Parameter, MemorySegment> updated = new HashMap<>();
      for (int i = 0; i < TENSORS; i++) {
        Parameter tensor = worker.model().parameter("w" + i);
        gradients.put(tensor, MemorySegment.ofArray(new float[] {1}));
        updated.put(tensor, MemorySegment.ofArray(values).asSlice(4L * i, 4));
      }
      float expected = 0;
      for (int step = 1; step <= 10; step++) {
        client.setOptimizer("changed", Map.of("", Map.of("lr", (double) step)));
        worker.stepAndPull(step, gradients, updated).join();
        expected -= step;
        assertThat(values).as("step %d", step).containsOnly(expected);
      }
    }
  }
}
