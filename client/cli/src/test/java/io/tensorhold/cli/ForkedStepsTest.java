package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.RowGradients;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Forks of a version in which a rank has come further on one shard than on the others. */
@Timeout(600)
@Tag("long")
class ForkedStepsTest {
  private static final int ELEMENTS = 16 * 256;
  private static final long[] KEYS = LongStream.range(0, ELEMENTS).toArray();

  private final TensorholdClient client = SharedServer.client();
  private final float[] ones = new float[ELEMENTS];

  @AfterEach
  void clear() {
    SharedServer.clear();
  }

  @ParameterizedTest
  @CsvSource({"LOGGED,1,ASP", "LOGGED,2,ASP", "CHECKPOINTED,1,ASP", "LOGGED,1,BSP", "LOGGED,2,BSP"})
  void repeatedStepsCountOnce(Durability durability, int generations, Consistency consistency) {
    ModelHandle model = ahead(durability, consistency);
    for (int i = 0; i < generations; i++) {
      var _ = client.versions(model).seal("v");
      model = client.versions(model).fork("v", "fork" + i);
    }
    assertThat(step(model, 2)).containsOnly(-2, -3);
    client.delete("m", false, true);
    assertThat(step(model, 3)).containsOnly(-3);
    assertThat(step(model, 4)).containsOnly(-4);
  }

  @ParameterizedTest
  @CsvSource({"ASP,false", "ASP,true", "BSP,false", "BSP,true"})
  void theyOutliveAParentThatIsDeletedFirst(Consistency consistency, boolean forkedAgain) {
    ModelHandle parent = ahead(Durability.LOGGED, consistency);
    var _ = client.versions(parent).seal("v");
    ModelHandle model = client.versions(parent).fork("v", "fork");
    var _ = client.versions(model).seal("v");
    client.delete("m", false, true);
    Replicas.until("the parent to be freed", () -> client.measure(parent).isEmpty());
    if (forkedAgain) {
      model = client.versions(model).fork("v", "again");
    }
    assertThat(step(model, 2)).containsOnly(-2, -3);
    assertThat(step(model, 3)).containsOnly(-3);
  }

  /** A model with three steps on one shard, and one on the others. */
  private ModelHandle ahead(Durability durability, Consistency consistency) {
    Arrays.fill(ones, 1);
    NewModel spec =
        new NewModel("m").tensor("w", ELEMENTS).table("t", 1).optimizer("sgd", Map.of("lr", 1.0));
    spec.spec().setDurability(durability).getParametersBuilder(0).setBlockElements(256);
    ModelHandle model = client.create(consistency == Consistency.BSP ? spec.bsp(1) : spec);
    assertThat(step(model, 1)).containsOnly(-1);
    try (Worker worker = client.joinModel("m", 0, 0)) {
      for (long step = 2; step <= 3; step++) {
        StepPieces.pushOneShard(SharedServer.address(), worker, model.parameter("w"), step, ones);
      }
    }
    return model;
  }

  /** Makes the next step with a new worker, and returns the weights that it brings back. */
  private float[] step(ModelHandle model, long step) {
    float[] updated = new float[ELEMENTS];
    try (Worker worker = client.joinModel(model.name(), 0, 0)) {
      assertThat(worker.lastStep()).isEqualTo(step - 1);
      Parameter w = model.parameter("w");
      List<RowGradients> rows = List.of(new RowGradients(model.table("t"), KEYS, ones));
      worker
          .stepAndPull(
              step,
              Map.of(w, MemorySegment.ofArray(ones)),
              rows,
              Map.of(w, MemorySegment.ofArray(updated)))
          .join();
    }
    return updated;
  }
}
