package io.tensorhold.cli;

import static io.tensorhold.cli.Logged.warnings;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.StragglerPolicy;
import java.lang.foreign.MemorySegment;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Calls that are allowed, and hardly ever meant. */
@ExtendWith(SharedServer.class)
class WorkerWarningsTest {
  private final TensorholdClient client = SharedServer.client();

  @ParameterizedTest
  @CsvSource({"average,1,0,1", "average,0,1,1", "average,0,0,0", "sgd,1,1,0"})
  void clippedWeights(String kind, double norm, double value, int expected) {
    String name = "clipped " + kind + norm + value;
    NewModel model = new NewModel(name).tensor("w", 1).optimizer(kind, Map.of());
    model.spec().getOptimizerBuilder().setClipNorm(norm).setClipValue(value);
    client.create(model);
    assertThat(warnings(Worker.class, () -> client.joinModel(name, 0, 0).close()))
        .isEqualTo(expected);
  }

  /** Each repetition is also warned of as a step that changes nothing. */
  @ParameterizedTest
  @CsvSource({"a,1", "b,2"})
  void tensorThatMissesAStepOfTheFormerJob(String tensor, int expected) {
    NewModel spec = new NewModel("missed " + tensor).tensor("a", 1).tensor("b", 1);
    ModelHandle model = client.create(spec.optimizer("sgd", Map.of()).bsp(1));
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    try (Worker former = client.joinModel(model.name(), 0, 0)) {
      former.step(1, Map.of(model.parameter("a"), one)).join();
    }
    try (Worker worker = client.joinModel(model.name(), 0, 0)) {
      Runnable step = () -> worker.step(1, Map.of(model.parameter(tensor), one)).join();
      assertThat(warnings(Worker.class, step)).isEqualTo(expected);
    }
  }

  @Test
  void workerWhosePushFindsItsSessionExpiredHasNotFinished() {
    ModelHandle model =
        client.create(new NewModel("expired").tensor("w", 1).optimizer("sgd", Map.of()).bsp(2));
    Worker expired = client.joinModel(model.name(), 0, 2);
    client.joinModel(model.name(), 0, 2).abandon();
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    var push = expired.session().push(model.parameter("w"), Operation.ADD, Codec.F32, one);

    assertThatThrownBy(push::join).hasMessageContaining("join the model again");
    assertThat(warnings(Worker.class, expired::close)).as("it is missing").isOne();
  }

  @Test
  void stepsOfAWorkersSession() {
    ModelHandle model =
        client.create(
            new NewModel("own session").tensor("w", 1).optimizer("sgd", Map.of("lr", 1.0)));
    var ones = Map.of(model.parameter("w"), MemorySegment.ofArray(new float[] {1}));
    try (Worker worker = client.joinModel(model.name(), 0, 0);
        Session other = client.openSession("other")) {
      assertThat(warnings(Session.class, () -> other.step(model, 1, 0, ones).join())).isZero();
      Runnable step = () -> worker.session().step(model, 1, 0, ones).join();
      assertThat(warnings(Session.class, step)).isOne();
      assertThat(warnings(Session.class, step)).isZero();
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsExactly(-2);
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void stepsOfAWorkersSessionReachAllShardsAndPhases(boolean bsp) {
    NewModel spec = new NewModel("own session " + bsp).tensor("w", 1).table("t", 1);
    spec.optimizer("sgd", Map.of("lr", 1.0)).spec().getOptimizerBuilder().setClipNorm(100);
    ModelHandle model = client.create(bsp ? spec.bsp(1) : spec);
    var ones = Map.of(model.parameter("w"), MemorySegment.ofArray(new float[] {1}));
    for (int step = 1; step <= 2; step++) {
      try (Worker worker = client.joinModel(model.name(), 0, 0)) {
        assertThat(worker.lastStep()).isEqualTo(step - 1);
        worker.session().step(model, step, 0, ones).join();
      }
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsExactly(-2);
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void stepAfterOneThatWaitedInVain(boolean flushed) {
    NewModel spec = new NewModel("in vain " + flushed).tensor("w", 1).optimizer("sgd", Map.of());
    spec.bsp(2).spec().setOnStraggler(StragglerPolicy.FAIL).setStragglerTimeoutMs(100);
    ModelHandle model = client.create(spec);
    var ones = Map.of(model.parameter("w"), MemorySegment.ofArray(new float[] {1}));
    Worker worker = client.joinModel(model.name(), 0, 2);
    try {
      CompletableFuture<?> first = worker.step(1, ones);
      Replicas.until("the failure", first::isDone);
      CompletableFuture<?> ahead = worker.step(2, ones);
      assertThatThrownBy(flushed ? worker.session()::flush : ahead::join)
          .hasMessageContaining(flushed ? "lacks rank 1" : "which is before this one");
      assertThat(warnings(Worker.class, () -> worker.step(2, ones).cancel(true))).isOne();
    } finally {
      worker.abandon();
    }
  }

  @Test
  void stepsThatTheRankHadMadeBefore() {
    ModelHandle model =
        client.create(new NewModel("from one").tensor("w", 1).optimizer("sgd", Map.of("lr", 1.0)));
    var ones = Map.of(model.parameter("w"), MemorySegment.ofArray(new float[] {1}));
    for (int epoch = 0; epoch < 2; epoch++) {
      try (Worker worker = client.joinModel(model.name(), 0, 0)) {
        assertThat(warnings(Worker.class, () -> worker.step(1, ones).join())).isEqualTo(epoch);
        assertThat(warnings(Worker.class, () -> worker.step(2, ones).join())).isZero();
      }
    }
  }
}
