package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.DiLoCo;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** Workers of a QUORUM model that skip steps or tensors, or go on without DiLoCo. */
@Timeout(60)
@ExtendWith(SharedServer.class)
class QuorumSkipsTest {
  private static final int BLOCK = 256;
  private static final int ELEMENTS = 12 * BLOCK;
  private static final Duration DAY = Duration.ofDays(1);

  private final TensorholdClient client = SharedServer.client();
  private final List<Worker> workers = new ArrayList<>();
  private String name = "";

  @AfterEach
  void leave() {
    workers.forEach(Worker::abandon);
  }

  private void create(String model, int quorum, Duration grace, String... tensors) {
    name = model;
    NewModel made = new NewModel(name).optimizer("sgd", Map.of("lr", 1.0)).quorum(quorum, grace);
    Arrays.stream(tensors).forEach(tensor -> made.tensor(tensor, ELEMENTS));
    made.spec().setStragglerTimeoutMs((int) DAY.toMillis());
    made.spec().getParametersBuilderList().forEach(tensor -> tensor.setBlockElements(BLOCK));
    var _ = client.create(made);
  }

  private Worker join(int rank) {
    workers.add(client.joinModel(name, rank, 0));
    return workers.getLast();
  }

  private static float[] filled(float value) {
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, value);
    return values;
  }

  private static CompletableFuture<?> send(Worker worker, long step, float gradient) {
    Parameter w = worker.model().parameter("w");
    return worker.step(step, Map.of(w, MemorySegment.ofArray(filled(gradient))));
  }

  private float[] weights() {
    return client.pullFloats(client.model(name).parameter("w"));
  }

  /** DiLoCo that sends one tensor after each inner step. */
  private record Training(DiLoCo outer, Map<Parameter, float[]> values) {
    static Training of(Worker worker) {
      List<Parameter> tensors = worker.model().tensors();
      Map<Parameter, float[]> values = new HashMap<>();
      tensors.forEach(tensor -> values.put(tensor, new float[ELEMENTS]));
      List<List<Parameter>> fragments = tensors.stream().map(List::of).toList();
      return new Training(new DiLoCo(worker, fragments, values, tensors.size(), 0), values);
    }

    void stepTo(float value, long samples) {
      values.values().forEach(own -> Arrays.fill(own, value));
      outer.afterInnerStep(samples);
    }
  }

  @Test
  void rankGoesOnThatWasKilledInTheFragmentThatItsDiLoCoHadSkippedTo() {
    create("skipped-fragments", 1, Duration.ZERO, "u", "v", "w");
    Worker first = join(0);
    send(first, 1, 0).join();
    send(first, 2, 0).join();
    Worker killed = join(1);
    Training skipping = Training.of(killed);
    // The SDK sends nothing of this step; a piece of it stands for what a killed process has sent.
    assertThatThrownBy(() -> skipping.stepTo(Float.NaN, 1)).hasMessageContaining("NaN");
    assertThat(skipping.outer.outerSteps()).isEqualTo(3);
    Parameter w = killed.model().parameter("w");
    StepPieces.pushHalfOfAShard(SharedServer.address(), killed, w, 3, filled(1));
    killed.abandon();
    first.close();

    Training again = Training.of(join(1));
    again.stepTo(-1, 1);
    again.outer.finish();
    for (Parameter tensor : client.model(name).tensors()) {
      assertThat(client.pullFloats(tensor)).as(tensor.name()).containsOnly(-1);
    }
  }

  @Test
  void rankGoesOnThatWasKilledInAStepAfterOneThatItHadLeftOut() {
    create("skipped-step", 1, Duration.ZERO, "w");
    Worker killed = join(0);
    Parameter w = killed.model().parameter("w");
    StepPieces.pushHalfOfAShard(SharedServer.address(), killed, w, 2, filled(1));
    killed.abandon();

    Worker again = join(0);
    assertThat(again.lastStep()).isZero();
    send(again, 1, 0).join();
    send(again, 2, 1).join();
    assertThat(weights()).containsOnly(-1);
  }

  @Test
  void graceDoesNotWaitForARankThatHasNoGradient() {
    create("skipped-tensor", 2, DAY, "w");
    Worker with = join(0);
    Worker without = join(1);
    without.step(1, Collections.singletonMap(without.model().parameter("w"), null)).join();
    assertThat(send(with, 1, 1)).succeedsWithin(Duration.ofSeconds(20));
    assertThat(weights()).containsOnly(-1);
  }

  @Test
  void workersMeetThatSendDifferentTensorsUnderTheSameStepNumber() {
    create("crossed", 2, Duration.ZERO, "v", "w");
    Worker first = join(0);
    Worker second = join(1);
    CompletableFuture<?> waiting = send(second, 1, 1);
    Parameter v = first.model().parameter("v");
    first.step(1, Map.of(v, MemorySegment.ofArray(filled(1)))).join();
    assertThat(send(first, 2, 0)).succeedsWithin(Duration.ofSeconds(20));
    waiting.join();
    assertThat(weights()).containsOnly(-0.5f);
  }

  @Test
  void plainGradientAfterDiLoCoHasItsOwnWeight() {
    create("after-diloco", 2, Duration.ZERO, "w");
    Worker a = join(0);
    Training.of(a).stepTo(0, 3);
    Worker b = join(1);
    CompletableFuture.allOf(send(a, 2, 1), send(b, 1, 0)).join();
    assertThat(weights()).containsOnly(-0.5f);
  }
}
