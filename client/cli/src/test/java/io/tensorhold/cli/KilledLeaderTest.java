package io.tensorhold.cli;

import static io.tensorhold.cli.CheckpointedStepsTest.join;
import static io.tensorhold.cli.CheckpointedStepsTest.joinBoth;
import static io.tensorhold.cli.CheckpointedStepsTest.refused;
import static io.tensorhold.cli.CheckpointedStepsTest.steps;
import static io.tensorhold.cli.CheckpointedStepsTest.together;
import static io.tensorhold.cli.CheckpointedStepsTest.weights;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ServerStatus;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongConsumer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.TestMethodOrder;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * A leader dies: whatever clients have under way goes on, and nothing is lost or applied twice. All
 * cases share one kill, since a server takes seconds of the processor to start again.
 */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@TestMethodOrder(MethodOrderer.OrderAnnotation.class)
@ExtendWith(SharedServer.class)
@Tag("long")
class KilledLeaderTest {
  /** Of the three trainings together. */
  private static final int RANKS = 2 + 4 + TrainedModel.WORKERS;

  private static final HyperTest.Rates FALLING =
      step -> Map.of("", Map.of("lr", 0.1 / step), "half", Map.of("eps", 1e-3));

  private final TensorholdClient client = SharedCluster.client();
  private final ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor();
  private final CompletableFuture<Void> killing = new CompletableFuture<>();
  private final AtomicInteger waiting = new AtomicInteger();
  private int victim;
  private long refetched;

  private ModelHandle counters;
  private PushStream blocks;
  private RowStream rows;
  private CompletableFuture<List<float[]>> norms;
  private CompletableFuture<float[]> regression;
  private CompletableFuture<Map<String, ByteBuffer>> hyper;
  private ModelHandle alone;
  private Worker worker;
  private ModelHandle shared;
  private List<Worker> ranks;
  private List<Worker> apart;
  private CompletableFuture<?> halfMade;

  @BeforeAll
  void kill() throws Exception {
    SharedCluster.ready();
    separateLeaders();
    refetched = refetched();
    LongConsumer wait = this::waitAfterTheSecond;
    norms = CompletableFuture.supplyAsync(() -> norms(client, wait), threads);
    regression = CompletableFuture.supplyAsync(() -> regression(client, wait), threads);
    hyper = CompletableFuture.supplyAsync(() -> hyper(client, wait), threads);
    counters = client.create(counters());
    blocks = new PushStream(client, counters.parameter("c"));
    rows = new RowStream(client, counters.table("rows"), 1);
    checkpointed();
    untilMore(20);
    CompletableFuture<Object> ended = CompletableFuture.anyOf(norms, regression, hyper);
    Replicas.until("two steps of all", () -> waiting.get() == RANKS || ended.isDone());
    victim = SharedCluster.leader(0);
    makeAStepOnTheVictimAlone();
    killing.complete(null);
    SharedCluster.processes().kill(victim);
    untilMore(20);
  }

  /** One shard is to keep its leader. */
  private void separateLeaders() throws Exception {
    String first = client.map().getShards(0).getLeader();
    String servers = SharedCluster.processes().servers();
    var _ = RanCommand.of("move-leaders", first, "--shards", "1", "--servers", servers);
    SharedCluster.ready();
  }

  /** Called by each rank after each step, so that the third is under way when the leader dies. */
  private void waitAfterTheSecond(long step) {
    if (step == 2) {
      waiting.incrementAndGet();
      killing.join();
    }
  }

  @AfterAll
  void end() {
    threads.shutdown();
    SharedCluster.clear();
  }

  private static ModelSpec counters() {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("counters");
    spec.addParametersBuilder().setName("rows").setDtype(DType.F32).getTableBuilder().setDim(16);
    spec.addParametersBuilder()
        .setName("c")
        .setDtype(DType.F32)
        .addDims(3000)
        .setBlockElements(256);
    return spec.build();
  }

  private void untilMore(long pushes) {
    long before = blocks.acked.get();
    rows.more(pushes);
    Replicas.until("acknowledgements", () -> blocks.acked.get() >= before + pushes);
  }

  @Test
  @Order(1)
  void streamsLoseAndDoubleNothing() {
    blocks.close();
    rows.close();
    assertThat(client.pullFloats(counters.parameter("c"))).containsOnly((float) blocks.sent.get());
    assertThat(rows.rows(client)).isEqualTo(rows.expected());
  }

  private static List<float[]> norms(TensorholdClient client, LongConsumer made) {
    ModelSpec.Builder spec = NormsJob.spec("norms", "lamb", Consistency.BSP).setWorkers(2);
    spec.getOptimizerBuilder().setClipNorm(NormsJob.LIMIT);
    return NormsTest.train(client, spec.build(), 2, made);
  }

  private static float[] regression(TensorholdClient client, LongConsumer made) {
    return BitsTest.train(client, new BitsTest.Run("regression", 4, 2, -1, false), made);
  }

  private static Map<String, ByteBuffer> hyper(TensorholdClient client, LongConsumer made) {
    client.create(HyperTest.spec("hyper", "adam", Durability.LOGGED).build());
    HyperTest.train(client, "hyper", FALLING, made);
    return TrainedModel.stored(client, "hyper");
  }

  @Test
  void trainingsEndWithTheSameBitsAsWithoutAKill() {
    TensorholdClient quiet = SharedServer.client();
    assertThat(norms.join()).usingRecursiveComparison().isEqualTo(norms(quiet, step -> {}));
    assertThat(regression.join()).isEqualTo(regression(quiet, step -> {}));
    assertThat(hyper.join()).isEqualTo(hyper(quiet, step -> {}));
  }

  /** One worker that has made 9 steps, and two that have made 5: what survives is 5 and 3. */
  private void checkpointed() {
    alone = CheckpointedStepsTest.create(client, ModelSpec.newBuilder().setName("alone"));
    try (Worker first = join(client, alone)) {
      steps(first, 1, 5);
      assertThat(client.checkpoint(alone).blocks()).isEqualTo(CheckpointedStepsTest.BLOCKS);
      steps(first, 6, 8);
      first.abandon();
    }
    worker = join(client, alone);
    assertThat(worker.lastStep()).as("nothing is lost while the leaders live").isEqualTo(8);
    steps(worker, 9, 9);
    assertThat(weights(client, alone)).containsOnly(-9f);

    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("shared");
    shared =
        CheckpointedStepsTest.create(client, spec.setConsistency(Consistency.BSP).setWorkers(2));
    ranks = joinBoth(client, shared);
    together(ranks, 1, 3);
    client.versions(shared).seal("third"); // a checkpoint, too
    together(ranks, 4, 5);
    assertThat(weights(client, shared)).containsOnly(-10f);
  }

  @Test
  void workerGoesOnAfterTheStepThatSurvivedItsLeader() {
    assertThat(refused(worker, 10, "OVERLAY_LOST")).contains("step 5 of rank 0 survived here");
    worker.abandon();
    try (Worker next = join(client, alone)) {
      assertThat(next.lastStep()).isEqualTo(5);
      steps(next, 6, 10);
      assertThat(weights(client, alone)).containsOnly(-10f);
      client.checkpoint(alone);
    }
  }

  @Test
  void ranksThatStepTogetherGoBackToTheStepThatSurvivedTheirLeader() {
    assertThat(catchThrowable(() -> together(ranks, 6, 6)))
        .hasMessageContaining("step 3 of rank")
        .hasMessageContaining("survived here");
    ranks.forEach(Worker::abandon);
    List<Worker> again = joinBoth(client, shared);
    assertThat(again).allSatisfy(one -> assertThat(one.lastStep()).isEqualTo(3));
    together(again, 4, 7);
    assertThat(weights(client, shared)).as("no shard made a step twice").containsOnly(-14f);
    assertThat(client.versions(shared).reader("third").pullFloats(shared.parameter("w")))
        .containsOnly(-6f);
    client.checkpoint(shared);
    again.forEach(Worker::close);
  }

  /** Rank 0 reaches the first shard only, and rank 1 waits for it on the other. */
  private void makeAStepOnTheVictimAlone() {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("apart");
    ModelHandle model =
        CheckpointedStepsTest.create(client, spec.setConsistency(Consistency.BSP).setWorkers(2));
    apart = joinBoth(client, model);
    together(apart, 1, 1);
    Parameter w = model.parameter("w");
    float[] zeros = new float[(int) w.elements()];
    halfMade = apart.get(1).step(2, Map.of(w, MemorySegment.ofArray(zeros)));
    String address = SharedCluster.processes().address(victim);
    StepPieces.pushShard(address, apart.get(0), w, 2, zeros, 0, client.map().getShardCount());
  }

  @Test
  void rankThatWaitsOnAnotherShardLearnsOfTheLoss() {
    assertThat(catchThrowable(halfMade::join)).hasMessageContaining("step 0 of rank 1 survived");
    apart.forEach(Worker::abandon);
  }

  @Test
  @Order(Integer.MAX_VALUE)
  void replicasAreEqualWhenTheServerIsBack() throws Exception {
    SharedCluster.restart(victim);
    Replicas.until("all servers", () -> client.status(false).size() == 3);
    Replicas.until("the killed server to catch up", () -> Replicas.caughtUp(client));
    Replicas.until("equal checksums", () -> Replicas.checksumsAgree(client));
    Replicas.until(
        "the replicas' own comparison",
        () ->
            client.status(false).values().stream()
                    .flatMap(server -> server.getReplicasList().stream())
                    .filter(replica -> replica.getComparedIndex() > 0)
                    .count()
                == client.map().getShardCount());
    assertThat(refetched()).as("replicas that differed").isLessThanOrEqualTo(refetched);
    try (Worker last = join(client, alone)) {
      assertThat(last.lastStep()).isEqualTo(10);
    }
  }

  /** Since the servers were started. */
  private long refetched() {
    return client.status(false).values().stream()
        .mapToLong(ServerStatus::getReplicasRefetched)
        .sum();
  }
}
