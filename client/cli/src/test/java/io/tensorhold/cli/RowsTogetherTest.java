package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.RowGradients;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * Rows of steps that several ranks make: what they come to is held against one session's pushes.
 */
@Timeout(600)
@ExtendWith(SharedServer.class)
@Tag("long")
class RowsTogetherTest {
  private static final int DIM = 4;
  private static final int KEYS = 60;

  private static final TensorholdClient client = SharedServer.client();

  private static ModelSpec.Builder spec(String name, Consistency consistency, int workers) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName(name).setConsistency(consistency).setWorkers(workers);
    spec.getOptimizerBuilder().setKind("adagrad").putHyper("lr", 0.5);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(DIM);
    for (String table : List.of("rows", "more")) {
      spec.addParametersBuilder()
          .setName(table)
          .setDtype(DType.F32)
          .getTableBuilder()
          .setDim(DIM)
          .getInitializerBuilder()
          .setKind("normal")
          .setSeed(7);
    }
    return spec;
  }

  private static List<Worker> join(TensorholdClient to, ModelHandle model) {
    int workers = model.model().getSpec().getWorkers();
    return IntStream.range(0, workers)
        .mapToObj(rank -> to.joinModel(model.name(), new JoinOptions(rank, workers)))
        .toList();
  }

  /** What a rank has of a step: some rows, in no order, some of them twice. */
  private static RowGradients batch(Table table, int rank, long step) {
    Random random = new Random(1000 * step + rank);
    long[] keys = random.longs(20, 0, KEYS).toArray();
    float[] values = new float[DIM * keys.length];
    for (int i = 0; i < values.length; i++) {
      values[i] = random.nextFloat() - 0.5f;
    }
    return new RowGradients(table, keys, values);
  }

  private static CompletableFuture<PushResult> step(Worker worker, long step) {
    RowGradients rows = batch(worker.model().table("rows"), worker.rank(), step);
    MemorySegment w = MemorySegment.ofArray(new float[] {1, 1, 1, 1});
    // The second table is in no batch, and the first one is missing in some: nobody else need know.
    boolean none = worker.rank() == 1 && step % 3 == 0;
    return worker.step(
        step, Map.of(worker.model().parameter("w"), w), none ? List.of() : List.of(rows));
  }

  /** Pushes what all ranks have of a step, as its mean. */
  private static void pushMean(Session session, Table table, int workers, long step) {
    Map<Long, float[]> sums = new TreeMap<>();
    for (int rank = 0; rank < workers; rank++) {
      RowGradients rows = batch(table, rank, step);
      Map<Long, float[]> own = new TreeMap<>();
      for (int i = 0; i < rows.keys().length && !(rank == 1 && step % 3 == 0); i++) {
        add(own.computeIfAbsent(rows.keys()[i], key -> new float[DIM]), rows.values(), DIM * i);
      }
      own.forEach((key, row) -> add(sums.computeIfAbsent(key, k -> new float[DIM]), row, 0));
    }
    long[] keys = sums.keySet().stream().mapToLong(Long::longValue).toArray();
    float[] means = new float[DIM * keys.length];
    for (int i = 0; i < means.length; i++) {
      means[i] = sums.get(keys[i / DIM])[i % DIM] * (1f / workers);
    }
    session.pushRows(table, Operation.GRADIENT, keys, means).join();
  }

  private static void add(float[] sum, float[] values, int from) {
    for (int i = 0; i < DIM; i++) {
      sum[i] += values[from + i];
    }
  }

  private static float[] all(TensorholdClient from, ModelHandle model) {
    return RowsTest.pull(from, model.table("rows"), LongStream.range(0, KEYS).toArray());
  }

  @ParameterizedTest
  @EnumSource(
      value = Durability.class,
      names = {"LOGGED", "CHECKPOINTED"})
  void rowMakesOneStepOfTheMeanOfAllRanksWhoeverHasIt(Durability durability) {
    String name = durability.name();
    ModelHandle model =
        client.create(spec(name, Consistency.BSP, 3).setDurability(durability).build());
    ModelHandle alone = client.create(spec(name + " alone", Consistency.ASP, 0).build());
    List<Worker> workers = join(client, model);
    try (Session session = client.openSession("alone")) {
      for (long step = 1; step <= 7; step++) {
        List<CompletableFuture<PushResult>> pushed = new ArrayList<>();
        for (Worker worker : workers) {
          assertThat(pushed).noneMatch(CompletableFuture::isDone);
          pushed.add(step(worker, step));
        }
        pushed.forEach(CompletableFuture::join);
        pushMean(session, alone.table("rows"), 3, step);
        PushResult again = step(workers.get(1), step).join();
        assertThat(again.duplicates()).as("sent again").isEqualTo(again.pushes());
        assertThat(all(client, model)).as("after step %d", step).isEqualTo(all(client, alone));
      }
      assertThat(client.scan(model.table("more")).summary().getRows()).isZero();
    }
    workers.forEach(Worker::close);
  }

  /** Rank 0 cuts its rows into slices, rank 1 has few, and rank 2 as many as fit one message. */
  @ParameterizedTest
  @ValueSource(doubles = {0, 1e9})
  void largeBatchesAreOneStepWithSmallOnes(double clipNorm) {
    ModelSpec.Builder spec = spec("large " + clipNorm, Consistency.BSP, 3);
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 3).setClipNorm(clipNorm);
    spec.getParametersBuilder(1).getTableBuilder().setShards(1).clearInitializer();
    ModelHandle model = client.create(spec.build());
    List<Worker> workers = join(client, model);
    int[] rows = {200_000, 10, 40_000};
    for (long step = 1; step <= 2; step++) {
      List<CompletableFuture<PushResult>> pushed = new ArrayList<>();
      for (Worker worker : workers) {
        long[] keys = LongStream.range(0, rows[worker.rank()]).toArray();
        float[] ones = new float[DIM * keys.length];
        Arrays.fill(ones, 1);
        RowGradients own = new RowGradients(model.table("rows"), keys, ones);
        pushed.add(worker.step(step, Map.of(), List.of(own)));
      }
      pushed.forEach(CompletableFuture::join);
    }
    float[] expected = new float[DIM * rows[0]];
    Arrays.fill(expected, -2);
    Arrays.fill(expected, 0, DIM * rows[2], -4);
    Arrays.fill(expected, 0, DIM * rows[1], -6);
    long[] keys = LongStream.range(0, rows[0]).toArray();
    assertThat(Arrays.mismatch(RowsTest.pull(client, model.table("rows"), keys), expected))
        .isEqualTo(-1);
    workers.forEach(Worker::close);
  }

  @Test
  void gradientsOfRowsAreHeldToTheStaleness() {
    ModelHandle model = client.create(spec("stale", Consistency.SSP, 2).setStaleness(1).build());
    List<Worker> workers = join(client, model);
    step(workers.get(0), 1).join();
    float[] before = all(client, model);
    RowGradients rows = batch(model.table("rows"), 0, 2);
    CompletableFuture<PushResult> ahead = workers.get(0).step(2, Map.of(), List.of(rows));
    Replicas.until(
        "rank 0 to wait for rank 1",
        () ->
            client.training(model).shards().stream()
                .anyMatch(
                    shard ->
                        shard.getWaitsList().stream()
                            .anyMatch(wait -> wait.getMissingList().equals(List.of(1)))));
    assertThat(ahead).isNotDone();
    Replicas.until("its rows to be there", () -> !Arrays.equals(before, all(client, model)));
    step(workers.get(1), 1).join();
    ahead.join();
    workers.forEach(Worker::close);
  }

  @Test
  void whatRanksCanNotMakeTogetherIsRefusedAndChangesNothing() {
    ModelHandle model = client.create(spec("refused", Consistency.BSP, 2).build());
    Table table = model.table("rows");
    float[] before = all(client, model);
    List<Worker> workers = join(client, model);
    Worker worker = workers.getFirst();
    RowGradients rows = batch(table, 0, 1);
    assertThatThrownBy(
            () ->
                worker
                    .session()
                    .pushRows(table, Operation.GRADIENT, rows.keys(), rows.values())
                    .join())
        .hasCauseInstanceOf(TensorholdException.class)
        .hasMessageContaining("which is BSP, are parts of its workers' steps");
    assertThatThrownBy(() -> worker.step(1, Map.of(), List.of(rows, rows)).join())
        .hasMessageContaining("rows comes twice in a step");
    long[] many = LongStream.range(0, 1_500_000).toArray();
    RowGradients large = new RowGradients(table, many, new float[DIM * many.length]);
    assertThatThrownBy(() -> worker.step(1, Map.of(), List.of(large)))
        .isInstanceOf(TensorholdException.class)
        .hasMessageContaining("limit=32768; take smaller batches, or more shards");
    assertThat(all(client, model)).isEqualTo(before);
    worker.session().pushRows(table, Operation.ASSIGN, new long[] {1}, new float[DIM]).join();
    assertThat(RowsTest.pull(client, table, 1)).containsOnly(0);
    workers.forEach(Worker::close);
  }

  @Test
  void leaderThatIsKilledInTheMiddleOfStepsLosesNoneAndMakesNoneTwice() throws Exception {
    String[] flags = {"--shards=3", "--memory.budget=64MiB"};
    int steps = 40;
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, flags);
      try (TensorholdClient far = Replicas.connect(processes)) {
        ModelSpec.Builder spec = spec("killed", Consistency.BSP, 2);
        spec.getOptimizerBuilder().setClipNorm(1e6); // clips nothing, and takes two phases
        spec.getParametersBuilder(1).getTableBuilder().setShards(2);
        ModelHandle model = far.create(spec.build());
        List<Worker> workers = join(far, model);
        List<CompletableFuture<Void>> running =
            workers.stream()
                .map(
                    worker ->
                        CompletableFuture.runAsync(
                            () -> {
                              for (long step = 1; step <= steps; step++) {
                                step(worker, step).join();
                              }
                            },
                            task -> Thread.ofVirtual().start(task)))
                .toList();
        Replicas.until("some steps", () -> far.training(model).lastStep(model.id(), 0) > 10);
        processes.kill(0);
        assertThat(running).noneMatch(CompletableFuture::isDone);
        processes.restart(0, flags);
        running.forEach(CompletableFuture::join);
        ModelHandle alone = client.create(spec("killed alone", Consistency.ASP, 0).build());
        try (Session session = client.openSession("alone")) {
          for (long step = 1; step <= steps; step++) {
            pushMean(session, alone.table("rows"), 2, step);
          }
        }
        assertThat(all(far, model)).isEqualTo(all(client, alone));
        workers.forEach(Worker::close);
      }
    }
  }
}
