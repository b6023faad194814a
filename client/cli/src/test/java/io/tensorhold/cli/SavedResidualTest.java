package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.GradientCodec;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import java.lang.foreign.MemorySegment;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A saved residual belongs to a model, not to its name. */
@Timeout(600)
@Tag("long")
class SavedResidualTest {
  private final TensorholdClient client = SharedServer.client();

  @AfterEach
  void clear() {
    SharedServer.clear();
  }

  private ModelHandle create(int elements) {
    return client.create(
        new NewModel("m").tensor("w", elements).optimizer("sgd", Map.of("lr", 1.0)));
  }

  /**
   * Restores the residual, sends the largest element, and saves the rest; true if there was one.
   */
  private boolean resume(float... gradient) {
    try (Worker worker = client.joinModel("m", 0, 0)) {
      worker.session().encodeGradients(GradientCodec.topK(0.001));
      boolean restored = client.restoreResidual(worker);
      Parameter w = worker.model().parameter("w");
      worker.step(worker.lastStep() + 1, Map.of(w, MemorySegment.ofArray(gradient))).join();
      client.saveResidual(worker);
      return restored;
    }
  }

  private float[] weights() {
    return client.pullFloats(client.model("m").parameter("w"));
  }

  @Test
  void rollbackDiscardsIt() {
    ModelHandle model = create(2);
    var _ = client.versions(model).seal("start");
    assertThat(resume(2, 1)).isFalse();
    client.rollBack(model, "start", "former");
    assertThat(resume(0, 0)).isFalse();
    assertThat(weights()).containsExactly(0, 0);
  }

  @Test
  void nextModelOfTheNameSavesItsOwn() {
    create(2);
    assertThat(resume(2, 1)).isFalse();
    client.delete("m", false);
    create(3);
    assertThat(resume(4, 0, 3)).isFalse();
    assertThat(resume(0, 0, 0)).isTrue();
    assertThat(weights()).containsExactly(-4, 0, -3);
  }

  @Test
  void oneOfAnEarlierReleaseCountsUnlessItIsOlderThanTheModel() {
    create(2);
    client.create(new NewModel("m.residual.rank0").tensor("w", 2));
    assertThat(resume(2, 1)).isTrue();
    client.delete("m", false);
    create(2);
    assertThat(resume(0, 0)).isFalse();
  }

  @Test
  void oneThatIsRestoredAfterItsModelCounts() {
    create(2);
    assertThat(resume(2, 1)).isFalse();
    var spec = client.model("m.residual.rank0").model().getSpec();
    SharedServer.clear();
    create(2);
    client.create(spec);
    assertThat(resume(0, 0)).isTrue();
  }
}
