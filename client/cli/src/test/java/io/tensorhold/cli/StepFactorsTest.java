package io.tensorhold.cli;

import static io.tensorhold.cli.NormsJob.LIMIT;
import static io.tensorhold.cli.NormsJob.LR;
import static io.tensorhold.cli.NormsJob.NAMES;
import static io.tensorhold.cli.NormsJob.SIZES;
import static io.tensorhold.cli.NormsJob.gradient;
import static io.tensorhold.cli.NormsJob.gradients;
import static io.tensorhold.cli.NormsJob.model;
import static io.tensorhold.cli.NormsJob.random;
import static io.tensorhold.cli.NormsJob.spec;
import static io.tensorhold.cli.NormsJob.weights;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.offset;
import static org.assertj.core.api.Assertions.withinPercentage;

import io.tensorhold.client.GradientCodec;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.StepFactors;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.ShardHash;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * Factors of a step past the SDK: pushed in pieces by a worker of the test, which dies or whose
 * server does between measuring a step and making it.
 */
@Timeout(600)
@Tag("long")
class StepFactorsTest {
  /** A worker past the SDK: each shard's part of step 1. */
  private static PushHeader.Builder header(Worker worker, int shard, long seq, long step) {
    PushHeader.Builder header =
        PushHeader.newBuilder()
            .setSession(worker.session().id())
            .setSeq(seq)
            .setAckedBelow(1)
            .setModelId(worker.model().id())
            .setShard(shard)
            .setOperation(Operation.GRADIENT)
            .setStep(step)
            .setRank(worker.rank());
    payload(worker, shard, step, header);
    return header;
  }

  private static ByteBuffer payload(
      Worker worker, int shard, long step, PushHeader.Builder header) {
    ByteBuffer payload = ByteBuffer.allocate(4 * 2200).order(ByteOrder.LITTLE_ENDIAN);
    header.clearBlocks();
    for (int tensor = 0; tensor < SIZES.length; tensor++) {
      Parameter parameter = worker.model().parameter(NAMES.get(tensor));
      float[] values = gradient(tensor, worker.rank(), step);
      for (int block = 0; block < parameter.blocks(); block++) {
        if (ShardHash.shard(parameter.id(), block, 4) == shard) {
          int begin = payload.position();
          int elements = parameter.elementsIn(block);
          for (int i = 0; i < elements; i++) {
            payload.putFloat(values[256 * block + i]);
          }
          MemorySegment bytes = MemorySegment.ofBuffer(payload.slice(begin, 4 * elements));
          header
              .addBlocksBuilder()
              .setParameterId(parameter.id())
              .setBlock(block)
              .setCodec(io.tensorhold.proto.v1.Codec.CODEC_F32)
              .setPayloadBytes(4 * elements)
              .setCrc32C(Crc32c.of(bytes))
              .setHasCrc(true);
        }
      }
    }
    return payload.flip();
  }

  /** The shards that have blocks of a worker's model. */
  private static List<Integer> shards(Worker worker) {
    return IntStream.range(0, 4)
        .filter(shard -> header(worker, shard, 1, 1).getBlocksCount() > 0)
        .boxed()
        .toList();
  }

  private static PushResponse whole(String address, Worker worker, int shard, long seq) {
    PushHeader.Builder header = header(worker, shard, seq, 1);
    return StepPieces.send(address, header.build(), payload(worker, shard, 1, header));
  }

  private static PushResponse bring(
      String address, Worker worker, int shard, long seq, float scale) {
    PushHeader.Builder header = header(worker, shard, seq, 1).setWithoutPayload(true);
    header.getFactorsBuilder().setGradientScale(scale);
    return StepPieces.send(address, header.build(), ByteBuffer.allocate(0));
  }

  private static String reason(PushResponse response) {
    return response.hasError() ? TensorholdException.of(response.getError()).reason() : "";
  }

  private static ModelSpec clipped(String name, int workers) {
    ModelSpec.Builder spec = spec(name, "sgd", Consistency.BSP).setWorkers(workers);
    spec.getOptimizerBuilder().setClipNorm(LIMIT);
    return spec.build();
  }

  /** A block of the model on each side of the cut, moved by step 1 under a scale. */
  private static void assertStepped(TensorholdClient client, String name, float scale) {
    assertStepped(client, name, 1, scale);
  }

  private static void assertStepped(TensorholdClient client, String name, long step, float scale) {
    for (int tensor = 0; tensor < SIZES.length; tensor++) {
      float[] start = random(tensor, SIZES[tensor], 1);
      float[] g = gradient(tensor, 0, step);
      float[] w = weights(client, name).get(tensor);
      for (int i = 0; i < w.length; i++) {
        assertThat((double) w[i]).isCloseTo(start[i] - LR * scale * g[i], offset(1e-6));
      }
    }
  }

  @Test
  void factorsThatOneShardHasLoggedAreThoseOfTheOthersThoughAllWorkersDied() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      ModelHandle model = model(client, clipped("m", 1));
      Worker dead = client.joinModel("m", new JoinOptions(0, 1));
      // It has measured its step everywhere, and brings one shard factors of its own making.
      for (int shard = 0; shard < 4; shard++) {
        assertThat(whole(server.address(), dead, shard, 10 + shard).hasSums()).isTrue();
      }
      int made = ShardHash.shard(model.parameter("b").id(), 1, 4);
      PushResponse first = bring(server.address(), dead, made, 20, 0.25f);
      assertThat(first.getFactors()).isEqualTo(factors(0.25f));
      assertThat(first.getDuplicate()).isFalse();

      // Other ones afterwards change nothing; the answer says which count.
      PushResponse other = bring(server.address(), dead, made, 21, 0.5f);
      assertThat(other.getDuplicate()).isTrue();
      assertThat(other.getFactors()).isEqualTo(factors(0.25f));
      dead.abandon();

      try (Worker again = client.joinModel("m", new JoinOptions(0, 1))) {
        assertThat(again.lastStep()).isZero();
        PushResult result = again.step(1, gradients(again.model(), 0, 1)).join();
        assertThat(result.duplicates()).isEqualTo(1);
      }
      assertStepped(client, "m", 0.25f);
    }
  }

  @Test
  void jobGoesOnThatLeftOutAStepAndWasKilledInTheNext() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      model(client, clipped("m", 1));
      Worker dead = client.joinModel("m", new JoinOptions(0, 1));
      int made = shards(dead).getFirst();
      PushHeader.Builder header = header(dead, made, 10, 2);
      ByteBuffer payload = payload(dead, made, 2, header);
      assertThat(StepPieces.send(server.address(), header.build(), payload).hasSums()).isTrue();
      header.setSeq(11).setWithoutPayload(true).setFactors(factors(0.25f));
      assertThat(
              StepPieces.send(server.address(), header.build(), ByteBuffer.allocate(0))
                  .hasFactors())
          .isTrue();
      dead.abandon();

      try (Worker again = client.joinModel("m", new JoinOptions(0, 1))) {
        assertThat(again.lastStep()).isOne();
        again.step(2, gradients(again.model(), 0, 2)).join();
      }
      assertStepped(client, "m", 2, 0.25f);
    }
  }

  @Test
  void cancelledStepKeepsTheRemainderOfWhatAnotherRanksFactorsApply() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      ModelSpec.Builder spec = clipped("m", 2).toBuilder();
      spec.getOptimizerBuilder().setClipNorm(1e9f);
      ModelHandle model = model(client, spec.build());
      Worker worker = client.joinModel("m", new JoinOptions(0, 2));
      Worker dead = client.joinModel("m", new JoinOptions(1, 2));
      worker.session().encodeGradients(GradientCodec.topK(0.5));
      int made = shards(dead).getFirst();
      CompletableFuture<PushResult> cancelled = worker.step(1, gradients(worker.model(), 0, 1));
      assertThat(whole(server.address(), dead, made, 10).hasSums()).isTrue();
      assertThat(bring(server.address(), dead, made, 11, 1).hasFactors()).isTrue();
      cancelled.cancel(true);
      dead.abandon();

      Map<Parameter, MemorySegment> zeros = new HashMap<>();
      for (Parameter one : gradients(model, 0, 1).keySet()) {
        zeros.put(one, MemorySegment.ofArray(new float[(int) one.elements()]));
      }
      try (worker;
          Worker again = client.joinModel("m", new JoinOptions(1, 2))) {
        for (int step = 1; step <= 3; step++) {
          CompletableFuture.allOf(worker.step(step, zeros), again.step(step, zeros)).join();
        }
      }

      for (int tensor = 0; tensor < SIZES.length; tensor++) {
        float[] start = random(tensor, SIZES[tensor], 1);
        float[] own = gradient(tensor, 0, 1);
        float[] others = gradient(tensor, 1, 1);
        float[] w = weights(client, "m").get(tensor);
        for (int i = 0; i < w.length; i++) {
          boolean isMade =
              ShardHash.shard(model.parameter(NAMES.get(tensor)).id(), i / 256, 4) == made;
          assertThat((double) w[i])
              .isCloseTo(start[i] - LR * (own[i] + (isMade ? others[i] : 0)) / 2, offset(1e-4));
        }
      }
    }
  }

  private static StepFactors factors(float scale) {
    return StepFactors.newBuilder().setGradientScale(scale).build();
  }

  @Test
  void leaderThatDiesBetweenMeasuringAndTheFactorsIsSentTheStepAgain() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=4", "--memory.budget=64MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        model(client, clipped("m", 1));
        String address = processes.servers();
        Worker worker = client.joinModel("m", new JoinOptions(0, 1));
        List<PushResponse> before = new ArrayList<>();
        for (int shard = 0; shard < 4; shard++) {
          before.add(whole(address, worker, shard, 10 + shard));
        }
        processes.kill(0);
        processes.restart(0, "--memory.budget=64MiB");
        Replicas.until("a leader", () -> client.list("", false).size() == 1);
        Replicas.until(
            "the step to be unknown",
            () -> reason(bring(address, worker, 0, 20, 0.5f)).equals("STEP_UNKNOWN"));
        for (int shard = 0; shard < 4; shard++) {
          assertThat(whole(address, worker, shard, 30 + shard).getSums())
              .isEqualTo(before.get(shard).getSums());
        }
        // Under the SDK's numbers, the same push again: it is answered with its sums at once.
        worker.step(1, gradients(worker.model(), 0, 1)).join();
        worker.close();
        double squares = 0;
        for (int tensor = 0; tensor < SIZES.length; tensor++) {
          for (float x : gradient(tensor, 0, 1)) {
            squares += (double) x * x;
          }
        }
        assertStepped(client, "m", (float) (LIMIT / (Math.sqrt(squares) + 1e-6)));
      }
    }
  }

  /** A rank whose other parts were answered before sends them again no sooner than it has to. */
  @Test
  void ranksThatEachWaitForAPartThatTheOtherHasHadAnsweredFinishTheStep() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=4", "--memory.budget=64MiB");
      try (TensorholdClient client = Replicas.connect(processes)) {
        model(client, clipped("m", 2));
        String address = processes.servers();
        Worker one = client.joinModel("m", new JoinOptions(0, 2));
        Worker other = client.joinModel("m", new JoinOptions(1, 2));
        CompletableFuture<PushResult> step = one.step(1, gradients(one.model(), 0, 1));
        assertThat(whole(address, other, 0, 10).hasSums()).isTrue();
        processes.kill(0);
        processes.restart(0, "--memory.budget=64MiB");
        Replicas.until("a leader", () -> client.list("", false).size() == 1);
        for (int shard : shards(other)) {
          PushResponse answer =
              CompletableFuture.supplyAsync(() -> whole(address, other, shard, 30 + shard))
                  .get(30, TimeUnit.SECONDS);
          assertThat(answer.hasSums()).isTrue();
        }
        assertThat(step.get(60, TimeUnit.SECONDS).duplicates()).isZero();
        one.close();
        other.abandon();
      }
    }
  }

  @ParameterizedTest
  @ValueSource(doubles = {0, LIMIT})
  void stepThatOneShardRefusesDoesNotWaitForTheOthers(double clipNorm) throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      ModelSpec.Builder spec = clipped("m", 2).toBuilder();
      spec.getOptimizerBuilder().setClipNorm(clipNorm);
      ModelHandle model = model(client, spec.build());
      Worker one = client.joinModel("m", new JoinOptions(0, 2));
      Worker other = client.joinModel("m", new JoinOptions(1, 2));
      int shard = shards(other).getFirst();
      PushHeader unlike = header(other, shard, 10, 1).clearBlocks().build();
      ByteBuffer nothing = ByteBuffer.allocate(0);
      var _ =
          CompletableFuture.supplyAsync(() -> StepPieces.send(server.address(), unlike, nothing));
      Replicas.until(
          "rank 1 to wait on a shard",
          () -> client.training(model).shards().stream().anyMatch(s -> s.getWaitsCount() > 0));
      CompletableFuture<PushResult> step = one.step(1, gradients(one.model(), 0, 1));
      assertThatThrownBy(() -> step.get(60, TimeUnit.SECONDS))
          .hasMessageContaining("sent different blocks");
      other.abandon();
      one.close();
    }
  }

  /** Nobody makes a step without a rank that has failed, though its program has seen that. */
  @Test
  void workerThatIsClosedAfterAFailedStepIsMissing() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      ModelSpec.Builder spec = clipped("m", 2).toBuilder();
      model(client, spec.setOnStraggler(StragglerPolicy.FAIL).setStragglerTimeoutMs(2000).build());
      Worker one = client.joinModel("m", new JoinOptions(0, 2));
      Worker other = client.joinModel("m", new JoinOptions(1, 2));
      assertThatThrownBy(() -> other.step(1, gradients(other.model(), 1, 1)).join())
          .hasMessageContaining("lacks rank 0");
      other.close();
      assertThatThrownBy(() -> one.step(1, gradients(one.model(), 0, 1)).join())
          .hasMessageContaining("lacks rank 1");
      one.close();
    }
  }

  @Test
  void factorsAreChecked() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      model(client, clipped("m", 1));
      try (Worker worker = client.joinModel("m", new JoinOptions(0, 1))) {
        whole(server.address(), worker, 0, 10);
        for (float scale : new float[] {0, -1, 1.5f, Float.NaN}) {
          PushResponse wrong = bring(server.address(), worker, 0, 11, scale);
          assertThat(reason(wrong)).isEqualTo("OPTIMIZER_INVALID");
          assertThat(wrong.getError().getMessage()).contains("allowed=above 0, to 1");
        }
        PushHeader.Builder trust = header(worker, 0, 12, 1).setWithoutPayload(true);
        trust.getFactorsBuilder().setGradientScale(1).addTrust(1);
        assertThat(reason(StepPieces.send(server.address(), trust.build(), ByteBuffer.allocate(0))))
            .isEqualTo("OPTIMIZER_INVALID");
        PushHeader bare = header(worker, 0, 13, 1).setWithoutPayload(true).build();
        assertThat(reason(StepPieces.send(server.address(), bare, ByteBuffer.allocate(0))))
            .isEqualTo("REQUEST_INVALID");
        worker.step(1, gradients(worker.model(), 0, 1)).join();
      }
    }
  }

  @Test
  void shardWithoutGradientsDoesNotDecideTheScale() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      ModelSpec.Builder spec = clipped("m", 2).toBuilder().clearParameters();
      for (int i = 0; i < 24; i++) {
        spec.addParametersBuilder().setName("t" + i).setDtype(DType.F32).addDims(1);
      }
      var _ = client.create(spec.build());
      Worker stays = client.joinModel("m", new JoinOptions(0, 2));
      Worker killed = client.joinModel("m", new JoinOptions(1, 2));
      var all = stays.model().parameters();
      Parameter trained =
          all.stream().max(Comparator.comparingInt(StepFactorsTest::shardOf)).orElseThrow();
      float[] updated = new float[1];
      CompletableFuture<?> made =
          stays.stepAndPull(
              1,
              Map.of(trained, MemorySegment.ofArray(new float[] {1e-4f})),
              Map.of(trained, MemorySegment.ofArray(updated)));
      assertThat(pushOne(server, killed, shardOf(trained), trained, 1e-4f).hasSums()).isTrue();
      killed.abandon();

      Worker successor = client.joinModel("m", new JoinOptions(1, 2));
      all.stream()
          .mapToInt(StepFactorsTest::shardOf)
          .distinct()
          .sorted() // the gradient comes last
          .forEach(shard -> pushOne(server, successor, shard, trained, 1e4f));
      made.get(1, TimeUnit.MINUTES);

      assertThat((double) updated[0]).isCloseTo(-LR * LIMIT, withinPercentage(1));
      stays.abandon();
      successor.abandon();
    }
  }

  private static int shardOf(Parameter tensor) {
    return ShardHash.shard(tensor.id(), 0, 4);
  }

  /** A shard's part of step 1, which names a tensor of one element and no other. */
  private static PushResponse pushOne(
      LocalServer server, Worker worker, int shard, Parameter tensor, float gradient) {
    PushHeader.Builder header =
        PushHeader.newBuilder()
            .setSession(worker.session().id())
            .setSeq(1)
            .setAckedBelow(1)
            .setModelId(worker.model().id())
            .setShard(shard)
            .setOperation(Operation.GRADIENT)
            .setStep(1)
            .setRank(worker.rank());
    ByteBuffer payload = ByteBuffer.allocate(4).order(ByteOrder.LITTLE_ENDIAN);
    if (shard == shardOf(tensor)) {
      header
          .addBlocksBuilder()
          .setParameterId(tensor.id())
          .setCodec(io.tensorhold.proto.v1.Codec.CODEC_F32)
          .setPayloadBytes(4);
      payload.putFloat(gradient);
    }
    return StepPieces.send(server.address(), header.build(), payload.flip());
  }

  @Test
  void nextWorkerOfARankKeepsAnOverflownAttemptFromItsOwn() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      var _ = model(client, clipped("m", 2).toBuilder().setAllowNonfinite(true).build());
      Worker quick = client.joinModel("m", new JoinOptions(0, 2));
      Worker slow = client.joinModel("m", new JoinOptions(1, 2));
      var overflowing = gradients(quick.model(), 0, 1);
      Parameter tensor = quick.model().parameter(NAMES.getFirst());
      overflowing.get(tensor).set(ValueLayout.JAVA_FLOAT_UNALIGNED, 0, Float.POSITIVE_INFINITY);
      CompletableFuture<?> failing = quick.step(1, overflowing);
      Map<Integer, PushResponse> first = new HashMap<>();
      shards(slow).forEach(one -> first.put(one, whole(server.address(), slow, one, 1 + one)));
      assertThatThrownBy(failing::join).hasMessageContaining("NaN or infinite");
      quick.abandon();

      Worker next = client.joinModel("m", new JoinOptions(0, 2));
      var _ = next.step(1, gradients(next.model(), 0, 2));
      int shard = shardOf(tensor);
      assertThat(whole(server.address(), slow, shard, 9).getSums())
          .isEqualTo(first.get(shard).getSums());
      next.abandon();
      slow.abandon();
    }
  }

  @Test
  void sumsTellTheAttemptsOfASessionApart() throws Exception {
    try (LocalServer server = LocalServer.shared();
        TensorholdClient client = server.connect()) {
      ModelSpec.Builder spec = clipped("m", 2).toBuilder().setStragglerTimeoutMs(1000);
      var _ = model(client, spec.setOnStraggler(StragglerPolicy.FAIL).build());
      Worker quick = client.joinModel("m", new JoinOptions(0, 2));
      Worker slow = client.joinModel("m", new JoinOptions(1, 2));
      List<Integer> shards = shards(slow);
      CompletableFuture<?> failing = quick.step(1, gradients(quick.model(), 0, 1));
      PushResponse before = whole(server.address(), slow, shards.getFirst(), 1);
      assertThatThrownBy(failing::join).hasMessageContaining("lacks rank 1");
      var _ = quick.step(1, gradients(quick.model(), 0, 2)); // of another batch
      PushResponse after = whole(server.address(), slow, shards.getLast(), 2);
      assertThat(List.of(before, after)).allMatch(PushResponse::hasSums);
      assertThat(after.getSums().getMadeOf()).isNotEqualTo(before.getSums().getMadeOf());
      quick.abandon();
      slow.abandon();
    }
  }
}
