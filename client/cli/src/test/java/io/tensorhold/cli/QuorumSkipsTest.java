package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.DiLoCo;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.OptimizerSpec;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Workers of a QUORUM model that skip steps or tensors, or go on without DiLoCo. */
@Timeout(60)
@ExtendWith(SharedServer.class)
@Tag("long")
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

  private static Map<Parameter, MemorySegment> ofAll(Worker worker, float value) {
    Map<Parameter, MemorySegment> all = new HashMap<>();
    worker.model().tensors().forEach(one -> all.put(one, MemorySegment.ofArray(filled(value))));
    return all;
  }

  /** Three workers after their first step; the first one is late for u, and on time for v. */
  private List<Worker> afterTornPull(String model) {
    create(model, 2, DAY, "u", "v");
    Worker torn = join(0);
    List<Worker> all = List.of(torn, join(1), join(2));
    var _ = client.pullFloats(torn.model().parameter("u"));
    all.stream().map(one -> one.step(1, ofAll(one, 1))).toList().forEach(CompletableFuture::join);
    var _ = client.pullFloats(torn.model().parameter("v"));
    return all;
  }

  @Test
  void partlyLateStepSucceedsWhenTheNextOneIsSentBeforeItEnds() {
    List<Worker> all = afterTornPull("torn-pipeline");
    Worker torn = all.getFirst();
    CompletableFuture<?> made = torn.step(2, ofAll(torn, 1));
    torn.step(3, Map.of()).join();
    for (Worker other : all.subList(1, 3)) {
      var _ = other.step(2, ofAll(other, 1));
    }
    assertThat(made).succeedsWithin(Duration.ofSeconds(30));
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void workerThatIsLateForSomeBlocksGetsBackInStep(boolean inPlace) {
    List<Worker> all = afterTornPull("torn-pull-" + inPlace);
    Worker torn = all.getFirst();
    Map<Parameter, MemorySegment> updated = ofAll(torn, 1);
    CompletableFuture<?> made = torn.stepAndPull(2, inPlace ? updated : ofAll(torn, 1), updated);
    Replicas.until(
        "its gradients are in the rounds",
        () -> client.training(torn.model()).lastStep(torn.model().id(), 0) == 2);
    all.subList(1, 3)
        .forEach(
            one -> {
              var _ = one.step(2, ofAll(one, 1));
            });
    made.join();
    for (MemorySegment values : updated.values()) {
      assertThat(values.toArray(ValueLayout.JAVA_FLOAT)).containsOnly(-2);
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

  @Test
  void finishedDiLoCosDoNotCountForTheQuorumOfTheNextJob() {
    create("next-job", 2, Duration.ZERO, "w");
    for (int rank = 0; rank < 2; rank++) {
      try (Worker worker = join(rank)) {
        Training.of(worker).outer.finish();
      }
    }
    assertThatTwoRanksMakeARoundTogether();
  }

  @Test
  void earlierStepsWithoutGradientsDoNotCountForTheQuorum() {
    create("idle-steps", 2, Duration.ZERO, "w");
    for (int rank = 0; rank < 2; rank++) {
      try (Worker worker = join(rank)) {
        worker.step(1, Collections.singletonMap(worker.model().parameter("w"), null)).join();
      }
    }
    assertThatTwoRanksMakeARoundTogether();
  }

  private void assertThatTwoRanksMakeARoundTogether() {
    Worker a = join(0);
    Worker b = join(1);
    var _ = client.pullFloats(b.model().parameter("w"));
    CompletableFuture<?> first = send(a, a.lastStep() + 1, 1);
    Replicas.until(
        "a step that waits or has ended",
        () -> first.isDone() || !client.training(a.model()).waits(a.model().id()).isEmpty());
    CompletableFuture.allOf(first, send(b, b.lastStep() + 1, 0)).join();
    assertThat(weights()).containsOnly(-0.5f);
  }

  @Test
  void finishTakesOverTheStoredValuesOfAFragmentThatItHasNotChanged() {
    create("unchanged", 1, Duration.ZERO, "w");
    Training idle = Training.of(join(0));
    send(join(1), 1, 1).join();
    idle.outer.finish();
    assertThat(idle.values.values()).singleElement().isEqualTo(filled(-1));
    idle.stepTo(-3, 1);
    assertThat(weights()).containsOnly(-3);
  }

  @Test
  void roundOfALateGradientHasItsRateAndNotThatOfARankWithoutOne() {
    create("late-rate", 2, Duration.ZERO, "w");
    Worker late = join(0);
    Parameter w = late.model().parameter("w");
    var _ = client.pullFloats(w);
    send(late, 1, 0).join(); // and pulls nothing
    Worker without = join(1);
    late.setHyper(Map.of("", Map.of("lr", 0.5)));
    send(late, 2, 1).join();
    without.step(1, Collections.singletonMap(w, null)).join();
    assertThat(weights()).containsOnly(-0.5f);
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void scheduleThatCountsTheStepsOfWorkersIsRefused(boolean ofTensor) {
    NewModel model =
        new NewModel("model-steps-" + ofTensor)
            .tensor("w", BLOCK)
            .optimizer("sgd", Map.of("lr", 1.0))
            .quorum(2, Duration.ZERO);
    OptimizerSpec.Builder optimizer =
        ofTensor
            ? model.spec().getParametersBuilder(0).getOptimizerBuilder()
            : model.spec().getOptimizerBuilder();
    optimizer
        .getScheduleBuilder()
        .setKind("step")
        .putAllHyper(Map.of("size", 1.0, "gamma", 0.5, "model_steps", 1.0));
    assertThatThrownBy(() -> client.create(model)).hasMessageContaining("model_steps value=1");
    optimizer.getScheduleBuilder().putHyper("model_steps", 0);
    var _ = client.create(model);
  }

  @Test
  void optimizerThatCountsTheStepsOfWorkersIsRefused() {
    NewModel model =
        new NewModel("sparse-adam-rounds")
            .tensor("w", BLOCK)
            .optimizer("sparse_adam", Map.of())
            .quorum(2, Duration.ZERO);
    assertThatThrownBy(() -> client.create(model)).hasMessageContaining("use adam");
  }

  @Test
  void forkHasAQuorumOfAtMostItsWorkers() {
    create("forked-quorum", 2, Duration.ZERO, "w");
    ModelVersions versions = client.versions(client.model(name));
    var _ = versions.seal("v");
    assertThat(List.of(0, 1, 3))
        .map(ranks -> versions.fork("v", name + ranks, ranks).model().getSpec())
        .map(spec -> spec.getQuorum().getSize())
        .containsExactly(2, 1, 2);
  }

  @Test
  void loadRefusesAQuorumOfZero(@TempDir Path folder) {
    create("quorum-of-zero", 1, Duration.ZERO, "w");
    String servers = "--servers=" + SharedServer.address();
    String file = folder.resolve("w.safetensors").toString();
    assertThat(RanCommand.of("export", name, file, servers).status()).isZero();
    RanCommand load =
        RanCommand.of("load", file, "--name", name + "-loaded", "--quorum=0", servers);
    assertThat(load.err()).contains("quorum").contains("value=0");
  }
}
