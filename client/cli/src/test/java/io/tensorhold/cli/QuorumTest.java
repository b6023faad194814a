package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.within;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.DiLoCo;
import io.tensorhold.client.GradientCodec;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.QuorumSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.server.app.ServerConfig;
import io.tensorhold.wire.ShardHash;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * Scripted workers of a QUORUM model on a real server. A gradient (x, y) has these as the first
 * elements of each block. Unless a test says otherwise no clock ends a wait: the timeout is a day.
 */
@Timeout(300)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@ExtendWith(SharedServer.class)
class QuorumTest {
  private static final int BLOCK = 256;
  private static final int BLOCKS = 12;
  private static final int DAY = 86_400_000;

  private final List<Worker> workers = new ArrayList<>();
  private TensorholdClient client;
  private String name = "";
  private int models;

  @BeforeEach
  void next() {
    client = SharedServer.client();
    name = "rounds" + ++models;
  }

  @AfterEach
  void leave() {
    workers.forEach(Worker::abandon);
    workers.clear();
  }

  private ModelHandle model(int quorum, Consumer<ModelSpec.Builder> more) {
    NewModel model =
        new NewModel(name)
            .tensor("w", (long) BLOCKS * BLOCK)
            .optimizer("sgd", Map.of("lr", 1.0))
            .quorum(quorum, Duration.ZERO);
    model.spec().setStragglerTimeoutMs(DAY).getParametersBuilder(0).setBlockElements(BLOCK);
    more.accept(model.spec());
    return client.create(model);
  }

  private Worker join(int rank) {
    return join(new JoinOptions(rank, 0));
  }

  /** A worker that has pulled the values. */
  private Worker join(JoinOptions options) {
    Worker worker = client.joinModel(name, options);
    workers.add(worker);
    var _ = client.pullFloats(worker.model().parameter("w"));
    return worker;
  }

  private static float[] gradient(float x, float y, int elements) {
    float[] values = new float[elements];
    for (int at = 0; at < elements; at += BLOCK) {
      values[at] = x;
      values[at + 1] = y;
    }
    return values;
  }

  /** Sends a gradient; ends with the values that come back. */
  private static CompletableFuture<float[]> step(Worker worker, long step, float x, float y) {
    Parameter w = worker.model().parameter("w");
    float[] updated = new float[Math.toIntExact(w.elements())];
    return worker
        .stepAndPull(
            step,
            Map.of(w, MemorySegment.ofArray(gradient(x, y, updated.length))),
            Map.of(w, MemorySegment.ofArray(updated)))
        .thenApply(done -> updated);
  }

  private float[] weights() {
    return client.pullFloats(client.model(name).parameter("w"));
  }

  private static void assertMovedBy(float[] values, double x, double y) {
    for (int at = 0; at < values.length; at += BLOCK) {
      assertThat((double) -values[at]).as("x at %d", at).isCloseTo(x, within(1e-5));
      assertThat((double) -values[at + 1]).as("y at %d", at).isCloseTo(y, within(1e-5));
    }
  }

  /** Returns when all shards have a step of a rank, and hold an answer to it. */
  private void untilWaiting(Worker worker, long step) {
    ModelHandle model = worker.model();
    Replicas.until(
        "a step that waits",
        () -> {
          var view = client.training(model);
          return view.lastStep(model.id(), worker.rank()) == step
              && !view.waits(model.id()).isEmpty();
        });
  }

  /** One round of (1, 0) from 4 samples in 4 steps, and (0, 1) from 2 samples in 4 steps. */
  private float[] roundOfTwo(Consumer<QuorumSpec.Builder> more) {
    model(2, spec -> more.accept(spec.getQuorumBuilder()));
    Worker a = join(0);
    Worker b = join(1);
    a.setWork(4, 4);
    b.setWork(4, 2);
    CompletableFuture<float[]> first = step(a, 1, 1, 0);
    assertThat(step(b, 1, 0, 1).join()).isEqualTo(first.join()).isEqualTo(weights());
    return first.join();
  }

  @Test
  void roundIsTheMeanWithWeightsFourAndOne() {
    assertMovedBy(roundOfTwo(quorum -> {}), 0.8, 0.2);
  }

  @Test
  void mergeByDirectionKeepsTheMeanNorm() {
    float[] values = roundOfTwo(quorum -> quorum.setMerge(QuorumSpec.Merge.DIRECTION));
    assertMovedBy(values, 0.970143, 0.242536);
  }

  @Test
  void mergeByDirectionTakesGradientsOfOtherNormsAndZeros() {
    model(3, spec -> spec.getQuorumBuilder().setMerge(QuorumSpec.Merge.DIRECTION));
    List<Worker> all = List.of(join(0), join(1), join(2));
    var _ = step(all.get(0), 1, 8, 0);
    var _ = step(all.get(1), 1, 0, 1);
    assertMovedBy(step(all.get(2), 1, 0, 0).join(), 3 / Math.sqrt(2), 3 / Math.sqrt(2));
  }

  @Test
  void weightsCanBeSamples() {
    assertMovedBy(
        roundOfTwo(quorum -> quorum.setWeighting(QuorumSpec.Weighting.SAMPLES)), 2 / 3., 1 / 3.);
  }

  @Test
  void weightsCanBeEqual() {
    assertMovedBy(roundOfTwo(quorum -> quorum.setWeighting(QuorumSpec.Weighting.EQUAL)), 0.5, 0.5);
  }

  @Test
  void roundsOfOneWorkerAreTheStepsOfItsOptimizerToTheBit() {
    Consumer<ModelSpec.Builder> outer =
        spec ->
            spec.getOptimizerBuilder()
                .putHyper("lr", 0.7)
                .putHyper("momentum", 0.9)
                .putHyper("nesterov", 1)
                .setClipValue(2)
                .setClipNorm(5);
    List<float[]> results = new ArrayList<>();
    for (boolean rounds : List.of(true, false)) {
      name += rounds;
      model(
          1,
          rounds
              ? outer
              : outer.andThen(
                  spec ->
                      spec.clearQuorum()
                          .clearStragglerTimeoutMs()
                          .setConsistency(Consistency.ASP)));
      Worker worker = join(0);
      worker.session().encodeGradients(GradientCodec.of(Codec.Q4_0).withErrorFeedback());
      for (int step = 1; step <= 3; step++) {
        worker.setHyper(Map.of("", Map.of("lr", 0.7 / step)));
        var _ = step(worker, step, step, -0.3f).join();
      }
      results.add(weights());
    }
    assertThat(results.getFirst()[0]).isNegative();
    assertThat(results.getFirst()).containsExactly(results.getLast());
  }

  /** Ranks 0 and 1 close a round of (1, 1); then rank 2 sends (0, 1), and is answered at once. */
  private Worker lateThird(Consumer<ModelSpec.Builder> more) {
    model(2, more);
    List<Worker> all = List.of(join(0), join(1), join(2));
    CompletableFuture<float[]> first = step(all.get(0), 1, 1, 1);
    CompletableFuture.allOf(first, step(all.get(1), 1, 1, 1)).join();
    assertMovedBy(step(all.get(2), 1, 0, 1).join(), 1, 1);
    return all.getFirst();
  }

  /** The second round has had so many gradients (1, 0) beside the late one. */
  private static void assertHasLateThird(float[] values, int onTime) {
    double late = 1 / Math.sqrt(2);
    assertMovedBy(values, 1 + onTime / (onTime + late), 1 + late / (onTime + late));
  }

  @Test
  void lateGradientCountsInTheNextRoundWithALowerWeightAndNotForItsQuorum() {
    Worker a = lateThird(spec -> {});
    CompletableFuture<float[]> first = step(a, 2, 1, 0);
    untilWaiting(a, 2);
    assertHasLateThird(step(workers.get(1), 2, 1, 0).join(), 2);
    assertHasLateThird(first.join(), 2);
  }

  @Test
  void lateGradientIsDroppedIfTheModelSaysSo() {
    Worker a = lateThird(spec -> spec.getQuorumBuilder().setDropLate(true));
    var _ = step(a, 2, 1, 0);
    assertMovedBy(step(workers.get(2), 2, 3, 0).join(), 3, 1);
  }

  @Test
  void lateGradientOfTheLastWorkerIsAppliedWhenAllHaveLeft() {
    var _ = lateThird(spec -> {});
    workers.forEach(Worker::close);
    Replicas.until("the last round", () -> Arrays.equals(weights(), moved(1, 2)));
  }

  private static float[] moved(float x, float y) {
    return gradient(-x, -y, BLOCKS * BLOCK);
  }

  @Test
  void versionHasTheOpenRoundAndItsForksAndBackupsGoOnWithIt(@TempDir Path folder)
      throws IOException {
    ModelHandle model = lateThird(spec -> {}).model();
    String original = name;
    var _ = client.versions(model).seal("open");
    var _ = client.versions(model).fork("open", original + "-fork");
    try (Archive archive = Archive.open(folder.toString())) {
      var _ = archive.save(client, "saved", List.of(original), 1, bytes -> {});
      var _ = archive.restore(client, "saved", original, original + "-restored", 1, bytes -> {});
    }
    for (String copy : List.of("-fork", "-restored")) {
      name = original + copy;
      Worker worker = join(0);
      assertThat(worker.lastStep()).isOne();
      assertHasLateThird(step(worker, 2, 1, 0).join(), 1);
    }
  }

  @Test
  void graceLetsMoreIntoARoundAndEndsWhenAllWait() {
    model(1, spec -> spec.getQuorumBuilder().setGraceMs(DAY));
    Worker a = join(0);
    Worker b = join(1);
    CompletableFuture<float[]> first = step(a, 1, 1, 0);
    untilWaiting(a, 1);
    assertThat(client.training(a.model()).waits(a.model().id()))
        .singleElement()
        .asString()
        .contains("for rank 1 (");
    assertMovedBy(step(b, 1, 0, 1).join(), 0.5, 0.5);
    assertMovedBy(first.join(), 0.5, 0.5);
  }

  @Test
  void graceEndsByTheClock() {
    model(1, spec -> spec.getQuorumBuilder().setGraceMs(50));
    var _ = join(1);
    assertMovedBy(step(join(0), 1, 1, 0).join(), 1, 0);
  }

  @Test
  void roundWithoutItsQuorumClosesAfterTheTimeout() {
    model(2, spec -> spec.setStragglerTimeoutMs(50));
    var _ = join(1);
    assertMovedBy(step(join(0), 1, 1, 0).join(), 1, 0);
  }

  @Test
  void nobodyWaitsForWorkersThatNeverCameHaveLeftOrAreDead() {
    model(4, spec -> spec.setWorkers(4));
    Worker a = join(0);
    Worker leaving = join(1);
    Worker dying = join(new JoinOptions(2, 0).withLease(Duration.ofSeconds(1)));
    CompletableFuture<float[]> first = step(a, 1, 1, 0);
    untilWaiting(a, 1);
    leaving.close();
    dying.abandon();
    assertMovedBy(first.join(), 1, 0);
  }

  @Test
  void stepOfAKilledWorkerCountsOnceWhateverItSendsAgain() {
    model(2, spec -> {});
    Worker a = join(0);
    Worker killed = join(1);
    Parameter w = killed.model().parameter("w");
    CompletableFuture<float[]> first = step(a, 1, 1, 0);
    untilWaiting(a, 1);
    var _ = StepPieces.pushOneShard(SharedServer.address(), killed, w, 1, gradient(0, 1, BLOCK));
    killed.abandon();

    Worker again = join(1);
    assertThat(again.lastStep()).isZero();
    assertMovedBy(step(again, 1, 0, 1).join(), 0.5, 0.5);
    assertMovedBy(first.join(), 0.5, 0.5);

    var _ = step(again, 2, 0, 0); // a gradient that had counted twice would be in this round
    assertMovedBy(step(a, 2, 0, 0).join(), 0.5, 0.5);
  }

  @Test
  void rankWithoutAGradientCountsForTheQuorumAndHasNoWeight() {
    model(2, spec -> {});
    Worker a = join(0);
    Worker b = join(1);
    CompletableFuture<PushResult> none =
        b.step(1, Collections.singletonMap(b.model().parameter("w"), null));
    assertMovedBy(step(a, 1, 1, 0).join(), 1, 0);
    assertThat(none.join().duplicates()).isZero();
  }

  @Test
  void stepThatIsLargerThanAllWindowsIsOneRound() {
    model(2, spec -> spec.getParametersBuilder(0).clearBlockElements().setDims(0, 6 << 20));
    ClientOptions options =
        new ClientOptions(List.of(SharedServer.address())).withMaxInFlightBytes(2 << 20);
    try (TensorholdClient narrow = TensorholdClient.connect(options)) {
      client = narrow;
      Worker a = join(0);
      Worker b = join(1);
      CompletableFuture<float[]> first =
          CompletableFuture.supplyAsync(() -> step(a, 1, 1, 0).join());
      untilWaiting(a, 1);
      assertMovedBy(step(b, 1, 0, 1).join(), 0.5, 0.5);
      assertMovedBy(first.join(), 0.5, 0.5);
    }
  }

  private static void addSecondFragment(ModelSpec.Builder spec) {
    spec.addParameters(spec.getParameters(0).toBuilder().setName("v"));
  }

  /** Inner steps that each move both fragments by (x, y); a fragment is sent after every one. */
  private static Runnable training(Worker worker, int steps, float x, float y, long samples) {
    Parameter w = worker.model().parameter("w");
    Parameter v = worker.model().parameter("v");
    Map<Parameter, float[]> values =
        Map.of(w, new float[BLOCKS * BLOCK], v, new float[BLOCKS * BLOCK]);
    DiLoCo outer = new DiLoCo(worker, List.of(List.of(w), List.of(v)), values, 2, 0);
    float[] move = gradient(x, y, BLOCKS * BLOCK);
    return () -> {
      for (int step = 0; step < steps; step++) {
        for (float[] own : values.values()) {
          for (int i = 0; i < own.length; i++) {
            own[i] -= move[i];
          }
        }
        outer.afterInnerStep(samples);
      }
      outer.finish();
      worker.close();
    };
  }

  private static CompletableFuture<Void> start(Runnable work) {
    return CompletableFuture.runAsync(work, task -> Thread.ofPlatform().daemon().start(task));
  }

  @Test
  void diLoCoWeightsFragmentsByTheirInnerStepsAndSamples() {
    model(2, QuorumTest::addSecondFragment);
    Worker a = join(0);
    Worker b = join(1);
    Runnable first = training(a, 5, 1, 0, 2);
    Runnable second = training(b, 5, 0, 1, 1);
    CompletableFuture.allOf(start(first), start(second)).join();
    assertMovedBy(weights(), 5 * 0.8, 5 * 0.2);
    assertMovedBy(client.pullFloats(client.model(name).parameter("v")), 5 * 0.8, 5 * 0.2);
  }

  /** Otherwise the two would wait for each other at different fragments. */
  @Test
  void diLoCoThatJoinsBeginsWithTheFragmentThatOthersWaitAt() {
    model(2, QuorumTest::addSecondFragment);
    Worker a = join(0);
    assertMovedBy(step(a, 1, 1, 0).join(), 1, 0);
    Worker b = join(1);
    CompletableFuture<Void> first = start(training(a, 1, 2, 0, 1));
    untilWaiting(a, 2);

    CompletableFuture.allOf(first, start(training(b, 1, 0, 2, 1))).join();

    assertMovedBy(client.pullFloats(client.model(name).parameter("v")), 1, 1);
    assertMovedBy(weights(), 2, 1);
  }

  @Test
  void diLoCoThatJoinsFollowsThoseWhoAreThereAndNotARankThatMadeMoreSteps() {
    model(2, QuorumTest::addSecondFragment);
    try (Worker gone = join(2)) {
      var _ = step(gone, 1, 0, 0).join();
      var _ = step(gone, 2, 0, 0).join(); // the first fragment would be its next
    }
    Worker a = join(0);
    assertMovedBy(step(a, 1, 1, 0).join(), 1, 0);
    Runnable second = training(join(1), 1, 0, 2, 1);
    CompletableFuture<Void> joined = start(second);
    untilWaiting(workers.getLast(), 2);

    CompletableFuture.allOf(joined, start(training(a, 1, 2, 0, 1))).join();

    assertMovedBy(client.pullFloats(client.model(name).parameter("v")), 1, 1);
    assertMovedBy(weights(), 2, 1);
  }

  @Test
  void diLoCosThatBeginTogetherAfterDifferentStepsMeet() {
    model(2, QuorumTest::addSecondFragment);
    try (Worker before = join(1)) {
      assertMovedBy(step(before, 1, 1, 0).join(), 1, 0);
    }
    Runnable first = training(join(0), 1, 2, 0, 1);
    Runnable second = training(join(1), 1, 0, 2, 1);
    CompletableFuture.allOf(start(first), start(second)).join();
    assertMovedBy(weights(), 2, 1);
  }

  /** Sends (x, y) for one tensor. */
  private static CompletableFuture<PushResult> send(
      Worker worker, long step, String tensor, float x, float y) {
    MemorySegment gradient = MemorySegment.ofArray(gradient(x, y, BLOCKS * BLOCK));
    return worker.step(step, Map.of(worker.model().parameter(tensor), gradient));
  }

  @Test
  void graceEndsWhenAllWaitAtDifferentRounds() {
    model(1, spec -> addSecondFragment(spec.setQuorum(spec.getQuorumBuilder().setGraceMs(DAY))));
    Worker a = join(0);
    Worker b = join(1);
    CompletableFuture.allOf(send(a, 1, "w", 1, 0), send(b, 1, "v", 0, 1)).join();
    assertMovedBy(weights(), 1, 0);
    assertMovedBy(client.pullFloats(client.model(name).parameter("v")), 0, 1);
  }

  @Test
  void ofWorkersThatWaitAtDifferentFragmentsTheOneThatIsBehindCatchesUp() {
    model(2, QuorumTest::addSecondFragment);
    Worker behind = join(0);
    CompletableFuture<PushResult> ahead = send(join(1), 2, "v", 0, 1);
    var _ = send(behind, 1, "w", 1, 0).join();
    CompletableFuture.allOf(ahead, send(behind, 2, "v", 1, 0)).join();
    assertMovedBy(client.pullFloats(client.model(name).parameter("v")), 0.5, 0.5);
  }

  @Test
  void workerThatWasDroppedAtAFragmentCountsInItAgain() {
    model(2, spec -> addSecondFragment(spec.setQuorum(spec.getQuorumBuilder().setDropLate(true))));
    Worker a = join(0);
    Worker late = join(1);
    CompletableFuture.allOf(step(a, 1, 0, 0), send(late, 1, "w", 0, 0)).join(); // and pulls nothing
    assertMovedBy(step(late, 2, 0, 9).join(), 0, 0);
    CompletableFuture<PushResult> other = send(late, 3, "v", 0, 0);
    var _ = step(a, 2, 1, 0).join();
    CompletableFuture.allOf(other, send(a, 3, "v", 0, 0)).join();

    CompletableFuture<float[]> first = step(a, 4, 1, 0);
    untilWaiting(a, 4);
    assertMovedBy(step(late, 4, 0, 1).join(), 2 / 3., 1 / 3.);
    assertMovedBy(first.join(), 2 / 3., 1 / 3.);
  }

  @Test
  @Tag("long")
  void workersThatWaitForEachOtherOnDifferentServersGoOn(@TempDir Path folder) throws IOException {
    try (LocalServer first = new LocalServer(folder.resolve("first"), "64MiB");
        LocalServer _ =
            LocalServer.joining(first, folder.resolve("second"), ServerConfig.DEFAULTS.tls());
        TensorholdClient own = first.connect()) {
      client = own;
      ModelHandle model =
          model(
              2,
              spec -> {
                for (int i = 0; i < 8; i++) {
                  spec.addParametersBuilder().setName("t" + i).setDtype(DType.F32).addDims(1);
                }
              });
      Map<Boolean, Parameter> byServer = new HashMap<>();
      Replicas.until(
          "tensors whose shards have different leaders",
          () -> {
            byServer.clear();
            ClusterMap map = own.map();
            for (Parameter one : model.parameters()) {
              if (one.blocks() == 1) {
                int shard = ShardHash.shard(one.id(), 0, map.getShardCount());
                String leader = map.getShards(shard).getLeader();
                byServer.put(leader.equals(map.getServers(0).getId()), one);
              }
            }
            return byServer.size() == 2
                && map.getShardsList().stream().noneMatch(shard -> shard.getLeader().isEmpty());
          });
      MemorySegment one = MemorySegment.ofArray(new float[] {1});
      Worker a = join(0);
      Worker b = join(1);
      CompletableFuture<PushResult> ahead = b.step(2, Map.of(byServer.get(true), one));
      var _ = a.step(1, Map.of(byServer.get(false), one)).join();
      CompletableFuture.allOf(ahead, a.step(2, Map.of(byServer.get(true), one))).join();
      byServer.values().forEach(sent -> assertThat(own.pullFloats(sent)).containsExactly(-1));
      leave();
    }
  }

  /** DiLoCo of the tensor w, which is sent after every inner step. */
  private static DiLoCo outerOf(Worker worker, float[] values) {
    Parameter w = worker.model().parameter("w");
    return new DiLoCo(worker, List.of(List.of(w)), Map.of(w, values), 1, 0);
  }

  private static void innerStep(DiLoCo outer, float[] values, float x, float y) {
    for (int at = 0; at < values.length; at += BLOCK) {
      values[at] -= x;
      values[at + 1] -= y;
    }
    outer.afterInnerStep();
  }

  @Test
  void diLoCoWithErrorFeedbackGoesOnWhenValuesAreFiniteAgain() {
    model(1, spec -> {});
    Worker worker = join(0);
    worker.session().encodeGradients(GradientCodec.of(Codec.BF16).withErrorFeedback());
    float[] values = new float[BLOCKS * BLOCK];
    DiLoCo outer = outerOf(worker, values);
    assertThatThrownBy(() -> innerStep(outer, values, Float.NaN, 0)).hasMessageContaining("NaN");
    Arrays.fill(values, 0);
    innerStep(outer, values, 1, 2);
    assertMovedBy(client.pullFloats(worker.model().parameter("w")), 1, 2);
  }

  private static void asBsp(ModelSpec.Builder spec, int ranks) {
    spec.clearQuorum().setConsistency(Consistency.BSP).setWorkers(ranks);
  }

  @ParameterizedTest
  @ValueSource(booleans = {true, false})
  void diLoCoContinuesAfterTheStepsThatItsWorkerHasMade(boolean rounds) {
    model(1, rounds ? spec -> {} : spec -> asBsp(spec, 1));
    Worker worker = join(0);
    float[] values = step(worker, 1, 1, 0).join();
    for (int epoch = 0; epoch < 2; epoch++) {
      DiLoCo outer = outerOf(worker, values);
      innerStep(outer, values, 0, 1);
      outer.finish();
    }
    assertMovedBy(weights(), 1, 2);
  }

  @Test
  void diLoCoSendsAFailedOuterStepAgain() {
    model(1, spec -> {});
    Worker worker = join(0);
    float[] values = new float[BLOCKS * BLOCK];
    DiLoCo outer = outerOf(worker, values);
    worker.setHyper(Map.of("", Map.of("lr", -1.0)));
    assertThatThrownBy(() -> innerStep(outer, values, 1, 0)).hasMessageContaining("lr");
    worker.setHyper(Map.of());
    outer.finish();
    assertMovedBy(weights(), 1, 0);
    assertMovedBy(values, 1, 0);
  }

  @Test
  void diLoCoThatWasLeftOutGoesOnWithTheStoredValuesAndTheOpenStep() {
    model(
        1,
        spec -> asBsp(spec.setOnStraggler(StragglerPolicy.PROCEED).setStragglerTimeoutMs(50), 2));
    Worker early = join(0);
    float[] values = new float[BLOCKS * BLOCK];
    DiLoCo late = outerOf(join(1), values);
    var _ = step(early, 1, 1, 0).join();
    var _ = step(early, 2, 1, 0).join();
    assertThatThrownBy(() -> innerStep(late, values, 0, 5))
        .isInstanceOfSatisfying(
            TensorholdException.class, e -> assertThat(e.reason()).isEqualTo("STEP_CLOSED"));
    assertMovedBy(values, 2, 0);
    innerStep(late, values, 0, 1);
    assertMovedBy(weights(), 2, 1);
  }

  @Test
  void whatDoesNotGoWithRoundsIsRefusedAtCreation() {
    Map<String, Consumer<ModelSpec.Builder>> wrong =
        Map.of(
            "quorum: value=0 allowed=1..4096", spec -> spec.clearQuorum(),
            "quorum: value=2 allowed=1..1", spec -> spec.setWorkers(1),
            "grace_ms: value=86400001", spec -> spec.getQuorumBuilder().setGraceMs(DAY + 1),
            "consistency value=SSP allowed=QUORUM", spec -> spec.setConsistency(Consistency.SSP),
            "value=CHECKPOINTED allowed=LOGGED",
                spec -> spec.setDurability(Durability.CHECKPOINTED),
            "leave staleness and on_straggler out", spec -> spec.setStaleness(1),
            "leave staleness_aware_rate", spec -> spec.setStalenessAwareRate(true),
            "lamb takes the norms", spec -> spec.getOptimizerBuilder().setKind("lamb"),
            "up to 262144", spec -> spec.getParametersBuilder(0).setBlockElements(1 << 19),
            "\"t\" is a table",
                spec ->
                    spec.addParametersBuilder()
                        .setName("t")
                        .setDtype(DType.F32)
                        .getTableBuilder()
                        .setDim(8));
    wrong.forEach(
        (text, more) -> assertThatThrownBy(() -> model(2, more)).hasMessageContaining(text));
  }

  @Test
  void commandsLoadAndDescribeSuchAModel(@TempDir Path folder) {
    model(1, spec -> {});
    String servers = "--servers=" + SharedServer.address();
    String file = folder.resolve("w.safetensors").toString();
    assertThat(RanCommand.of("export", name, file, servers).status()).isZero();
    name += "-loaded";
    RanCommand load =
        RanCommand.of(
            "load",
            file,
            "--name",
            name,
            "--optimizer=sgd",
            "--quorum=3",
            "--grace=500",
            "--merge=direction",
            "--drop-late",
            servers);
    assertThat(load.status()).as(load.err()).isZero();
    assertThat(RanCommand.of("describe", name, servers).out())
        .contains(
            "QUORUM of 3, grace 500 ms, weighting throughput, merge direction, late gradients dropped");
    assertThat(RanCommand.of("describe", name, "--json", servers).out()).contains("grace_ms");
  }

  @Test
  @Tag("long")
  void openRoundsAndThoseWhoWaitForThemSurviveAKilledServer() throws Exception {
    String[] flags = {"--memory.budget=64MiB", "--shards=2"};
    try (LocalCluster processes = new LocalCluster()) {
      processes.startServers(1, flags);
      ClientOptions options =
          new ClientOptions(List.of(processes.servers())).withDeadline(Duration.ofMinutes(2));
      try (TensorholdClient own = TensorholdClient.connect(options)) {
        client = own;
        Worker a = lateThird(spec -> {});
        processes.kill(0);
        processes.restart(0, flags);
        CompletableFuture<float[]> other = step(workers.get(1), 2, 1, 0);
        assertHasLateThird(step(a, 2, 1, 0).join(), 2);
        assertHasLateThird(other.join(), 2);

        float[] before = weights();
        CompletableFuture<float[]> waiting = step(a, 3, 2, 0);
        untilWaiting(a, 3);
        processes.kill(0);
        processes.restart(0, flags);
        assertThat(weights()).containsExactly(before);
        var _ = step(workers.get(1), 3, 0, 2).join();
        assertMovedBy(waiting.join(), 1 - before[0], 1 - before[1]);
        leave();
      }
    }
  }
}
