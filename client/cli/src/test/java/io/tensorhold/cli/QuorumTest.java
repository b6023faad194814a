package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.GradientCodec;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.TensorholdClient;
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
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * Scripted workers of a QUORUM model on a real server. A gradient (x, y) has these as the first
 * elements of each block. Unless a test says otherwise no clock ends a wait: the timeout is a day.
 */
class QuorumTest extends WithRounds {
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
  @Tag("long")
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
