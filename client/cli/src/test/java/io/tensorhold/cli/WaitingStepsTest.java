package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.RowGradients;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import java.lang.foreign.MemorySegment;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** Steps that wait for other ranks while a part of them has not left their worker yet. */
@Timeout(600)
@ExtendWith(SharedServer.class)
@Tag("long")
class WaitingStepsTest {
  private static final int ROWS = 64;

  /** A step that is further ahead of step 1 than the staleness allows. */
  private static final int FAR = 5;

  private final TensorholdClient client =
      TensorholdClient.connect(
          new ClientOptions(List.of(SharedServer.address()))
              .withMaxInFlightBytes(1 << 20)
              .withDeadline(Duration.ofHours(1)));

  @AfterEach
  void disconnect() {
    client.close();
  }

  private static NewModel model(String name, int elements) {
    return new NewModel(name).tensor("w", elements).optimizer("sgd", Map.of("lr", 1.0));
  }

  private static NewModel ssp(NewModel model) {
    model.spec().setConsistency(Consistency.SSP).setWorkers(2).setStaleness(1);
    return model;
  }

  private static float[] ones(long count) {
    float[] ones = new float[Math.toIntExact(count)];
    Arrays.fill(ones, 1);
    return ones;
  }

  /** Sends ones as the gradients of the tensor, and of some rows of each table. */
  private static CompletableFuture<?> step(Worker worker, long step) {
    var tensor = worker.model().parameter("w");
    long[] keys = LongStream.range(0, ROWS).toArray();
    return worker.step(
        step,
        Map.of(tensor, MemorySegment.ofArray(ones(tensor.elements()))),
        worker.model().tables().stream().map(t -> new RowGradients(t, keys, ones(ROWS))).toList());
  }

  /** One worker skips to a step that the other one reaches step by step; all of them count. */
  private void meet(Worker skipping, Worker steady) {
    CompletableFuture<?> far =
        CompletableFuture.runAsync(() -> step(skipping, FAR).join(), Thread.ofVirtual()::start);
    for (int step = 1; step <= FAR; step++) {
      step(steady, step).join();
    }
    far.join();
    float[] weights = client.pullFloats(steady.model().parameter("w"));
    assertThat(new float[] {weights[0], weights[weights.length - 1]}).containsOnly(-(FAR + 1));
  }

  @Test
  void sspWorkerSkipsToAStepThatIsLargerThanItsWindow() {
    client.create(ssp(model("large", 2 << 20)));
    try (Worker skipping = client.joinModel("large", 0, 2);
        Worker steady = client.joinModel("large", 1, 2)) {
      meet(skipping, steady);
    }
  }

  @Test
  void sspWorkerWithRowsSkipsStepsAfterOneThatWasRefused() {
    client.create(ssp(model("rows", 1).table("t", 1)));
    try (Worker skipping = client.joinModel("rows", 0, 2);
        Worker steady = client.joinModel("rows", 1, 2)) {
      skipping.setHyper(Map.of("", Map.of("lr", -1.0)));
      assertThatThrownBy(step(skipping, 1)::join).hasMessageContaining("lr");
      skipping.setHyper(Map.of());
      meet(skipping, steady);
    }
  }

  /** The shard asks for step 1 again, since the other rank goes on without it. */
  @Test
  void gradientIsSentAgainWithMoreStepsAheadThanTheServerReads() {
    client.create(model("ahead", 1).bsp(2));
    Worker ahead = client.joinModel("ahead", 0, 2);
    Worker skipping = client.joinModel("ahead", 1, 2);
    try {
      for (int number = 1; number <= 1100; number++) {
        var _ = step(ahead, number);
      }
      assertThat(step(skipping, 2)).succeedsWithin(Duration.ofMinutes(1));
      assertThat(client.pullFloats(ahead.model().parameter("w"))).containsExactly(-2);
    } finally {
      ahead.abandon();
      skipping.abandon();
    }
  }

  @Test
  void stepsThatWereSentAheadAreLeftBehind() {
    client.create(model("sent", 1).bsp(2));
    try (Worker early = client.joinModel("sent", Replicas.rank(0, 2))) {
      var _ = List.of(step(early, 1), step(early, 2), step(early, 3));
    }
    try (Worker late = client.joinModel("sent", 1, 2)) {
      LongStream.rangeClosed(1, 3).forEach(number -> step(late, number).join());
      assertThat(client.pullFloats(late.model().parameter("w"))).containsExactly(-3);
    }
  }

  /** A step with rows is sent only when the one before it has ended. */
  @Test
  void closeReportsStepsThatNoServerHas() {
    client.create(model("queued", 1).table("t", 1).bsp(2));
    ClientOptions options = new ClientOptions(List.of(SharedServer.address()));
    try (TensorholdClient brief =
        TensorholdClient.connect(options.withDeadline(Duration.ofSeconds(12)))) {
      Worker early = brief.joinModel("queued", Replicas.rank(0, 2));
      var _ = List.of(step(early, 1), step(early, 2));
      assertThatThrownBy(early::close).isInstanceOf(TensorholdException.class);
    }
  }

  /** Another thread sends a step with rows: most of these workers are closed before it does. */
  @Test
  void closingWorkersLeaveStepsBehindThatTheyHaveYetToSend() {
    int present = 8;
    client.create(model("unsent", 1).table("t", 1).bsp(present + 1));
    List<Worker> workers =
        IntStream.range(0, present).mapToObj(rank -> client.joinModel("unsent", rank, 0)).toList();
    List<CompletableFuture<?>> steps = new CopyOnWriteArrayList<>();
    try (ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor()) {
      for (Worker worker : workers) {
        threads.execute(
            () -> {
              steps.add(step(worker, 1));
              worker.close();
            });
      }
    }
    assertThat(steps)
        .hasSize(present)
        .allSatisfy(
            step -> assertThatThrownBy(step::join).hasMessageContaining("the worker has left"));
  }
}
