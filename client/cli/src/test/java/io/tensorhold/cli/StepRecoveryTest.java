package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Training goes on after a worker was killed, a job was given up, a gradient became zero. */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@ExtendWith(SharedServer.class)
@Tag("long")
class StepRecoveryTest {
  private static final int ELEMENTS = 512;

  private final TensorholdClient client = SharedServer.client();

  private ModelHandle model(String name, int workers, String optimizer, Map<String, Double> hyper) {
    return client.create(spec(name, workers, optimizer, hyper).build());
  }

  private static ModelSpec.Builder spec(
      String name, int workers, String optimizer, Map<String, Double> hyper) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName(name).setConsistency(Consistency.BSP).setWorkers(workers);
    for (String tensor : new String[] {"a", "b"}) {
      spec.addParameters(
          ParameterSpec.newBuilder()
              .setName(tensor)
              .setDtype(DType.F32)
              .addDims(ELEMENTS)
              .setBlockElements(256));
    }
    spec.getOptimizerBuilder().setKind(optimizer).putAllHyper(hyper);
    return spec;
  }

  private static MemorySegment all(float value) {
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, value);
    return MemorySegment.ofArray(values);
  }

  private static CompletableFuture<PushResult> step(Worker worker, long step, float a, float b) {
    Parameter first = worker.model().parameter("a");
    Parameter second = worker.model().parameter("b");
    return worker.step(step, Map.of(first, all(a), second, all(b)));
  }

  private void untilStepLacks(ModelHandle model, String missing) {
    Replicas.until(
        "a step that lacks " + missing,
        () -> String.join("\n", client.training(model).waits(model.id())).contains(missing));
  }

  @Test
  void killedWorkerJoinsAgainBeforeTheOtherRankSendsItsGradient() {
    ModelHandle model = model("rejoined", 2, "sgd", Map.of("lr", 1.0));
    Worker killed = client.joinModel("rejoined", new JoinOptions(1, 2));
    var lost = step(killed, 1, 100, 100);
    untilStepLacks(model, "rank 0");
    killed.abandon();
    assertThat(lost).failsWithin(Duration.ofSeconds(30));
    try (Worker other = client.joinModel("rejoined", new JoinOptions(0, 2));
        Worker again = client.joinModel("rejoined", new JoinOptions(1, 2))) {
      var first = step(other, 1, 2, 2);
      untilStepLacks(model, "rank 1");
      step(again, 1, 4, 4).join();
      first.join();
      assertThat(client.pullFloats(model.parameter("a"))).containsOnly(-3f);
    }
  }

  @Test
  void jobGoesOnThatLeftOutAStepAndWasKilledInTheNext() {
    ModelHandle model = model("gap", 1, "sgd", Map.of("lr", 1.0));
    Worker killed = client.joinModel("gap", 0, 1);
    float[] ones = new float[ELEMENTS];
    Arrays.fill(ones, 1);
    StepPieces.pushHalfOfAShard(SharedServer.address(), killed, model.parameter("a"), 2, ones);
    killed.abandon();

    try (Worker again = client.joinModel("gap", 0, 1)) {
      assertThat(again.lastStep()).isZero();
      step(again, 1, 0, 0).join();
      step(again, 2, 1, 1).join();
    }
    assertThat(client.pullFloats(model.parameter("a"))).containsOnly(-1);
    assertThat(client.pullFloats(model.parameter("b"))).containsOnly(-1);
  }

  @Test
  void successorGetsPastAStepThatHasFailedAndWasLeftOut() {
    ModelHandle model = model("failed-gap", 2, "sgd", Map.of("lr", 1.0));
    try (Worker other = client.joinModel("failed-gap", 0, 2)) {
      Worker killed = client.joinModel("failed-gap", 1, 2);
      killed.setHyper(Map.of("", Map.of("lr", 0.5)));
      for (var failed : List.of(step(other, 1, 0, 0), step(killed, 1, 0, 0))) {
        assertThatThrownBy(failed::join).hasMessageContaining("lr");
      }
      CompletableFuture<PushResult> next = step(other, 2, 1, 1);
      float[] ones = new float[ELEMENTS];
      Arrays.fill(ones, 1);
      StepPieces.pushHalfOfAShard(SharedServer.address(), killed, model.parameter("a"), 2, ones);
      killed.abandon();

      try (Worker again = client.joinModel("failed-gap", 1, 2)) {
        assertThat(again.lastStep()).isZero();
        step(again, 1, 0, 0).join();
        step(again, 2, 1, 1).join();
        next.join();
      }
    }
    assertThat(client.pullFloats(model.parameter("a"))).containsOnly(-1);
    assertThat(client.pullFloats(model.parameter("b"))).containsOnly(-1);
  }

  @Test
  void ranksGoOnWhenOneJoinsInTheMiddleOfAStepThatIsLargerThanItsWindow() {
    int blocks = 32;
    float[] ones = new float[blocks << 16];
    Arrays.fill(ones, 1);
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName("midway").setConsistency(Consistency.BSP).setWorkers(2);
    spec.addParametersBuilder()
        .setName("w")
        .setDtype(DType.F32)
        .addDims(ones.length)
        .setBlockElements(1 << 16);
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    ModelHandle model = client.create(spec.build());
    Map<Parameter, MemorySegment> gradients =
        Map.of(model.parameter("w"), MemorySegment.ofArray(ones));
    ClientOptions narrow =
        new ClientOptions(List.of(SharedServer.address())).withMaxInFlightBytes(1 << 20);
    try (TensorholdClient other = TensorholdClient.connect(narrow)) {
      Worker killed = client.joinModel("midway", 0, 2);
      other.joinModel("midway", 1, 2).close();
      // One shard makes a part of step 1 without the rank that has left.
      StepPieces.pushHalfOfAShard(SharedServer.address(), killed, model.parameter("w"), 1, ones);
      killed.abandon();
      try (Worker zero = client.joinModel("midway", 0, 2);
          Worker one = other.joinModel("midway", 1, 2)) {
        assertThat(one.step(1, gradients))
            .failsWithin(Duration.ofSeconds(30))
            .withThrowableThat()
            .withMessageContaining("made without this push");
        CompletableFuture<PushResult> second =
            CompletableFuture.supplyAsync(() -> one.step(2, gradients).join());
        assertThat(zero.step(1, gradients)).succeedsWithin(Duration.ofSeconds(30));
        assertThat(zero.step(2, gradients)).succeedsWithin(Duration.ofSeconds(30));
        assertThat(second).succeedsWithin(Duration.ofSeconds(30));
      }
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsOnly(-2f);
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void stepThatWasSentAheadEndsWithTheOneBefore(boolean again) {
    ModelHandle model = model("ahead-" + again, 2, "sgd", Map.of("lr", 1.0));
    try (Worker zero = client.joinModel(model.name(), 0, 2);
        Worker one = client.joinModel(model.name(), 1, 2)) {
      zero.setHyper(Map.of("", Map.of("lr", 0.5)));
      CompletableFuture<PushResult> refused = step(one, 1, 4, 4);
      CompletableFuture<PushResult> ahead = step(one, 2, 100, 100);
      assertThat(step(zero, 1, 2, 2)).failsWithin(Duration.ofSeconds(30));
      assertThat(refused)
          .failsWithin(Duration.ofSeconds(30))
          .withThrowableThat()
          .withMessageContaining("lr");
      assertThat(ahead)
          .failsWithin(Duration.ofSeconds(30))
          .withThrowableThat()
          .withMessageContaining("step 1, which is before this one, has failed");
      zero.setHyper(Map.of());
      CompletableFuture<PushResult> first = step(one, again ? 1 : 2, 4, 4);
      assertThat(step(zero, 1, 2, 2)).succeedsWithin(Duration.ofSeconds(30));
      CompletableFuture<PushResult> second = again ? step(one, 2, 4, 4) : first;
      assertThat(step(zero, 2, 2, 2)).succeedsWithin(Duration.ofSeconds(30));
      assertThat(first).succeedsWithin(Duration.ofSeconds(30));
      assertThat(second).succeedsWithin(Duration.ofSeconds(30));
    }
    // Without the rank, step 1 is that of the other one alone, unless a shard still had its
    // gradient.
    Set<Float> allowed = again ? Set.of(-6f) : Set.of(-5f, -6f);
    assertThat(client.pullFloats(model.parameter("a"))).matches(now -> within(now, allowed));
  }

  @Test
  void repeatedStepsCountWholeBeforeThoseThatAreSentAhead() {
    int steps = 60;
    NewModel uneven = new NewModel("repeated ahead").tensor("large", 3 << 18).tensor("small", 1);
    ModelHandle model = client.create(uneven.optimizer("sgd", Map.of("lr", 2.0)).bsp(2));
    Parameter large = model.parameter("large");
    float[] ones = new float[3 << 18];
    Arrays.fill(ones, 1);
    MemorySegment small = MemorySegment.ofArray(new float[1]);
    var counted = Map.of(large, MemorySegment.ofArray(ones), model.parameter("small"), small);
    var zeros =
        Map.of(
            large, MemorySegment.ofArray(new float[ones.length]), model.parameter("small"), small);
    try (Worker repeating = client.joinModel(model.name(), 0, 2);
        Worker other = client.joinModel(model.name(), 1, 2)) {
      for (int step = 1; step < steps; step += 2) {
        var first = other.step(step, zeros);
        var second = other.step(step + 1, zeros);
        repeating.step(step, counted).cancel(true);
        CompletableFuture.allOf(
                first, second, repeating.step(step, counted), repeating.step(step + 1, counted))
            .join();
      }
    }
    assertThat(client.pullFloats(large)).containsOnly(-steps);
    client.delete(model.name(), false);
  }

  /** Both ranks send steps ahead of a first one that is refused. */
  private static void failAhead(List<Worker> workers, int steps) {
    List<CompletableFuture<PushResult>> sent = new ArrayList<>();
    for (Worker worker : workers) {
      for (int step = 1; step <= steps; step++) {
        worker.setHyper(step == 1 ? Map.of("", Map.of("lr", 2.0 + worker.rank())) : Map.of());
        sent.add(step(worker, step, 100, 100));
      }
    }
    sent.forEach(step -> assertThat(step).failsWithin(Duration.ofSeconds(60)));
  }

  private static void makeTogether(List<Worker> workers, long number) {
    workers.stream()
        .map(worker -> step(worker, number, 1, 1))
        .toList()
        .forEach(step -> assertThat(step).succeedsWithin(Duration.ofSeconds(60)));
  }

  @ParameterizedTest
  @CsvSource({"2, 1", "2, 2", "2, 3", "1100, 1"})
  void stepsThatAllRanksHaveGivenUpNeverCount(int sent, int next) {
    ModelHandle model = model("given-up-" + sent + next, 2, "sgd", Map.of("lr", 1.0));
    try (Worker zero = client.joinModel(model.name(), 0, 2);
        Worker one = client.joinModel(model.name(), 1, 2)) {
      failAhead(List.of(zero, one), sent);
      makeTogether(List.of(zero, one), next);
      makeTogether(List.of(zero, one), next + 1L);
    }
    assertThat(client.pullFloats(model.parameter("a"))).containsOnly(-2f);
  }

  @Test
  void noShardProceedsWithAStepThatWasGivenUp() {
    ModelSpec.Builder spec = spec("given-up-late", 2, "sgd", Map.of("lr", 1.0));
    ModelHandle model =
        client.create(
            spec.setOnStraggler(StragglerPolicy.PROCEED).setStragglerTimeoutMs(4000).build());
    try (Worker zero = client.joinModel(model.name(), 0, 2);
        Worker one = client.joinModel(model.name(), 1, 2)) {
      failAhead(List.of(zero, one), 2);
      untilStepLacks(model, "step 2");
      Replicas.until("no waiting step", () -> client.training(model).waits(model.id()).isEmpty());
      makeTogether(List.of(zero, one), 1);
    }
    assertThat(client.pullFloats(model.parameter("a"))).containsOnly(-1f);
  }

  private static boolean within(float[] values, Set<Float> allowed) {
    return IntStream.range(0, values.length).allMatch(i -> allowed.contains(values[i]));
  }

  @Test
  void manyStepsThatWereSentAheadEndWithTheFirst() {
    client.create(
        new NewModel("many-ahead").tensor("w", 4).optimizer("sgd", Map.of("lr", 1.0)).bsp(2));
    try (Worker zero = client.joinModel("many-ahead", 0, 2);
        Worker one = client.joinModel("many-ahead", 1, 2)) {
      Map<Parameter, MemorySegment> gradients =
          Map.of(one.model().parameter("w"), MemorySegment.ofArray(new float[] {1, 1, 1, 1}));
      List<CompletableFuture<PushResult>> ahead = new ArrayList<>();
      for (int step = 1; step <= 200; step++) {
        ahead.add(one.step(step, gradients));
      }
      zero.setHyper(Map.of("", Map.of("lr", 0.5)));
      assertThat(zero.step(1, gradients)).failsWithin(Duration.ofSeconds(30));
      ahead.forEach(step -> assertThat(step).failsWithin(Duration.ofSeconds(30)));
    }
  }

  /** It waits for the step before, which takes another stream. */
  @Test
  void stepThatIsCancelledBeforeItIsSentHoldsUpNobody() {
    ModelHandle model = model("cancelled", 2, "sgd", Map.of("lr", 1.0));
    Map<Parameter, MemorySegment> gradients =
        Map.of(model.parameter("a"), all(1), model.parameter("b"), all(1));
    Map<Parameter, MemorySegment> updated =
        Map.of(model.parameter("a"), all(0), model.parameter("b"), all(0));
    try (Worker zero = client.joinModel(model.name(), 0, 2);
        Worker one = client.joinModel(model.name(), 1, 2)) {
      for (long step = 1; step <= 150; step += 3) {
        CompletableFuture<PushResult> first = one.step(step, gradients);
        one.stepAndPull(step + 1, gradients, updated).cancel(true);
        CompletableFuture<PushResult> third = one.stepAndPull(step + 2, gradients, updated);
        for (long ofZero = step; ofZero < step + 3; ofZero++) {
          assertThat(zero.step(ofZero, gradients)).succeedsWithin(Duration.ofSeconds(20));
        }
        assertThat(first).succeedsWithin(Duration.ofSeconds(20));
        assertThat(third).succeedsWithin(Duration.ofSeconds(20));
      }
    }
  }

  @ParameterizedTest
  @CsvSource({"0, 1", "0, 2", "100, 1", "100, 2"})
  void workerGoesOnAfterAStepThatItHasCancelled(double clipNorm, long next) {
    String name = "cancelled-%s-%d".formatted(clipNorm, next);
    ModelSpec.Builder spec = spec(name, 2, "sgd", Map.of("lr", 1.0));
    spec.getOptimizerBuilder().setClipNorm(clipNorm);
    ModelHandle model = client.create(spec.build());
    try (Worker zero = client.joinModel(name, 0, 2);
        Worker one = client.joinModel(name, 1, 2)) {
      CompletableFuture<PushResult> cancelled = step(one, 1, 100, 100);
      untilStepLacks(model, "rank 0");
      cancelled.cancel(true);
      CompletableFuture<PushResult> again = step(one, next, 4, 4);
      assertThat(step(zero, 1, 2, 2)).succeedsWithin(Duration.ofSeconds(20));
      if (next == 2) {
        assertThat(step(zero, 2, 2, 2)).succeedsWithin(Duration.ofSeconds(20));
      }
      assertThat(again).succeedsWithin(Duration.ofSeconds(20));
    }
  }

  /** The shards have measured the cancelled one by then, and nobody sends its scale factors. */
  @Test
  void workerGoesOnAfterAClippedStepThatItHasCancelled() {
    ModelSpec.Builder spec = spec("unscaled", 2, "sgd", Map.of("lr", 1.0));
    spec.getOptimizerBuilder().setClipNorm(1000);
    ModelHandle model = client.create(spec.build());
    try (Worker one = client.joinModel("unscaled", 1, 2)) {
      try (Worker _ = client.joinModel("unscaled", 0, 2)) {
        CompletableFuture<PushResult> cancelled = step(one, 1, 100, 100);
        untilStepLacks(model, "rank 0");
        cancelled.cancel(true);
      }
      assertThat(step(one, 2, 4, 4)).succeedsWithin(Duration.ofSeconds(20));
      assertThat(client.pullFloats(model.parameter("a"))).containsOnly(-4f);
    }
  }

  @Test
  void gradientsOfAJobThatWasGivenUpAreFreed() {
    ModelHandle model = model("given-up", 2, "sgd", Map.of("lr", 1.0));
    Worker lonely = client.joinModel("given-up", new JoinOptions(0, 2));
    var unanswered = step(lonely, 1, 1, 1);
    untilStepLacks(model, "rank 1");
    lonely.close();
    assertThat(unanswered).failsWithin(Duration.ofSeconds(30));
    Replicas.until(
        "the gradients to be freed", () -> client.training(model).waits(model.id()).isEmpty());
  }

  @Test
  void lambGoesOnAfterTheGradientOfATensorHasBecomeZero() {
    Map<String, Double> fast = Map.of("lr", 0.5, "beta1", 0.001, "weight_decay", 0.0);
    ModelHandle model = model("frozen", 1, "lamb", fast);
    try (Worker worker = client.joinModel("frozen", new JoinOptions(0, 1))) {
      // The first moment falls to the smallest numbers of f32, and the update's norm with it.
      for (long step = 1; step <= 20; step++) {
        step(worker, step, 1e-3f, step < 4 ? 1e-3f : 0).join();
      }
    }
    for (float weight : client.pullFloats(model.parameter("b"))) {
      assertThat(weight).isFinite();
    }
  }

  @Test
  void jobWithMoreTensorsGetsPastAStepThatAShardHasMade() {
    ModelSpec.Builder spec = spec("more-tensors", 1, "sgd", Map.of("lr", 1.0));
    spec.getParametersBuilder(1).setDims(0, 64 * 256); // on all shards
    ModelHandle model = client.create(spec.build());
    Worker killed = client.joinModel(model.name(), 0, 1);
    var _ =
        StepPieces.pushOneShard(
            SharedServer.address(), killed, model.parameter("a"), 1, new float[256]);
    killed.abandon();
    try (Worker next = client.joinModel(model.name(), 0, 1)) {
      MemorySegment more = MemorySegment.ofArray(new float[64 * 256]);
      assertThat(next.step(1, Map.of(model.parameter("a"), all(1), model.parameter("b"), more)))
          .succeedsWithin(Duration.ofSeconds(30));
    }
  }

  @Test
  void abandonedWorkersLoseNoStepBehindThoseSentAhead() {
    float[] ones = new float[64 * 256];
    Arrays.fill(ones, 1);
    ModelSpec.Builder spec = spec("abandoned-ahead", 1, "sgd", Map.of("lr", 1.0));
    spec.setConsistency(Consistency.ASP).getParametersBuilder(0).setDims(0, ones.length);
    Parameter tensor = client.create(spec.build()).parameter("a");
    Map<Parameter, MemorySegment> gradients = Map.of(tensor, MemorySegment.ofArray(ones));
    for (int life = 0; life < 100; life++) {
      Worker worker = client.joinModel("abandoned-ahead", 0, 1);
      for (int ahead = 1; ahead <= 4; ahead++) {
        var _ = worker.step(worker.lastStep() + ahead, gradients);
      }
      worker.abandon();
    }
    try (Worker last = client.joinModel("abandoned-ahead", 0, 1)) {
      for (int step = 1; step <= 4; step++) {
        last.step(last.lastStep() + step, gradients).join();
      }
      assertThat(client.pullFloats(tensor)).containsOnly(-4f - last.lastStep());
    }
  }
}
