package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.within;

import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import java.lang.foreign.MemorySegment;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** The staleness and the norms that a worker determines for its gradients. */
@Timeout(600)
@ExtendWith(SharedServer.class)
class WorkerGradientsTest {
  private static Map<Parameter, MemorySegment> values(Worker worker, float value) {
    return Map.of(worker.model().parameter("w"), MemorySegment.ofArray(new float[] {value}));
  }

  @Test
  void pullWhileAStepWaitsToBeSentDoesNotMakeItFresher() {
    TensorholdClient client = SharedServer.client();
    NewModel model = new NewModel("queued").tensor("w", 1).optimizer("sgd", Map.of("lr", 6.0));
    model
        .spec()
        .setConsistency(Consistency.SSP)
        .setWorkers(2)
        .setStaleness(1)
        .setStalenessAwareRate(true);
    client.create(model);
    try (Worker fast = client.joinModel("queued", 0, 2);
        Worker slow = client.joinModel("queued", 1, 2)) {
      Parameter w = fast.model().parameter("w");
      fast.step(1, values(fast, 0)).join();
      var _ = fast.step(2, values(fast, 0));
      CompletableFuture<?> queued = fast.stepAndPull(3, values(fast, 1), values(fast, 0));
      var _ = client.pullFloats(w);
      slow.step(1, Map.of()).join();
      slow.step(2, Map.of()).join();
      queued.join();
      assertThat(client.pullFloats(w)[0]).as("a third of the rate").isCloseTo(-2, within(1e-5f));
    }
  }

  @Test
  void lambRefusesAStepWhoseNormIsNotFinite() {
    TensorholdClient client = SharedServer.client();
    NewModel model =
        new NewModel("lamb-nan").tensor("w", 1).optimizer("lamb", Map.of("lr", 1.0)).bsp(1);
    model.spec().setAllowNonfinite(true);
    client.create(model);
    try (Worker worker = client.joinModel("lamb-nan", 0, 1)) {
      assertThatThrownBy(worker.step(1, values(worker, Float.NaN))::join)
          .hasMessageContaining("NaN or infinite");
      assertThat(client.pullFloats(worker.model().parameter("w"))).containsExactly(0);
    }
  }

  @Test
  void tensorOfTwoHandlesMakesOneStep() {
    TensorholdClient client = SharedServer.client();
    NewModel model = new NewModel("two-handles").tensor("w", 1).optimizer("sgd", Map.of("lr", 1.0));
    Parameter former = client.create(model).parameter("w");
    try (Worker worker = client.joinModel("two-handles", 0, 0)) {
      Parameter w = worker.model().parameter("w");
      MemorySegment one = MemorySegment.ofArray(new float[] {1});
      float[] updated = new float[2];
      MemorySegment both = MemorySegment.ofArray(updated);
      Map<Parameter, MemorySegment> targets =
          Map.of(former, both.asSlice(0, 4), w, both.asSlice(4));
      worker.stepAndPull(1, Map.of(former, one, w, one), targets).join();
      assertThat(updated).containsExactly(-1, -1);

      MemorySegment two = MemorySegment.ofArray(new float[] {2});
      assertThatThrownBy(() -> worker.step(2, Map.of(former, one, w, two)).join())
          .hasMessageContaining("two gradients");
      assertThat(client.pullFloats(w)).containsExactly(-1);
    }
  }

  @Test
  void targetOfAnotherModelIsRefusedOnlyInPlaceOfTheOwn() {
    TensorholdClient client = SharedServer.client();
    NewModel model = new NewModel("recreated").tensor("w", 1).optimizer("sgd", Map.of("lr", 1.0));
    Parameter former = client.create(model).parameter("w");
    client.delete("recreated", false);
    Parameter w = client.create(model).parameter("w");
    try (Worker worker = client.joinModel("recreated", 0, 0)) {
      float[] updated = new float[1];
      MemorySegment target = MemorySegment.ofArray(updated);
      assertThatThrownBy(() -> worker.stepAndPull(1, values(worker, 5), Map.of(former, target)))
          .hasMessageContaining("another model");
      worker.stepAndPull(1, values(worker, 1), Map.of(former, target, w, target)).join();
      assertThat(updated).containsExactly(-1);
    }
  }
}
