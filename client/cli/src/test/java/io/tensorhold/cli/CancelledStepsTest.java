package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.RowGradients;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** An ASP or SSP worker goes on after a step that it has cancelled, wherever that was. */
@Timeout(600)
@ExtendWith(SharedServer.class)
@Tag("long")
class CancelledStepsTest {
  private static final int ELEMENTS = 2 << 20;
  private static final int ROWS = 32;

  @Test
  void nextStepOfBlocksAndRowsIsMade() {
    TensorholdClient client = SharedServer.client();
    NewModel model = new NewModel("cancelled").tensor("w", ELEMENTS).tensor("small", 1);
    client.create(model.table("t", 1).optimizer("sgd", Map.of("lr", 1.0)));
    try (Worker worker = client.joinModel("cancelled", 0, 0)) {
      Map<Parameter, MemorySegment> gradients =
          Map.of(worker.model().parameter("w"), MemorySegment.ofArray(new float[ELEMENTS]));
      long[] keys = LongStream.range(0, ROWS).toArray();
      List<RowGradients> rows =
          List.of(new RowGradients(worker.model().table("t"), keys, new float[ROWS]));
      for (int round = 0; round < 12; round++) {
        CompletableFuture<?> cancelled = worker.step(2L * round + 1, gradients, rows);
        for (int pulls = 0; pulls <= round % 4; pulls++) { // the step gets a little further
          var _ = client.pullFloats(worker.model().parameter("small"));
        }
        cancelled.cancel(true);
        CompletableFuture<?> next = worker.step(2L * round + 2, gradients, rows);
        assertThatCode(next::join).doesNotThrowAnyException();
      }
    }
  }

  /** Shards may have any of the cancelled messages, whose numbers then stand for other tables. */
  @ParameterizedTest
  @EnumSource(names = {"ASP", "SSP"})
  void repetitionWithTablesInAnotherOrderCountsOnceForEach(Consistency consistency) {
    TensorholdClient client = SharedServer.client();
    NewModel spec = new NewModel("swapped " + consistency).tensor("w", 600_000);
    spec.table("a", 1).table("b", 1).optimizer("sgd", Map.of("lr", 1.0));
    spec.spec().setConsistency(consistency).setStaleness(consistency == Consistency.SSP ? 1 : 0);
    ModelHandle model = client.create(spec);
    var gradients = Map.of(model.parameter("w"), MemorySegment.ofArray(new float[600_000]));
    long[] keys = LongStream.range(0, ROWS).toArray();
    float[] values = new float[ROWS];
    Arrays.fill(values, 1);
    List<RowGradients> rows =
        Stream.of("a", "b").map(name -> new RowGradients(model.table(name), keys, values)).toList();
    Random random = new Random(1);
    int steps = 60;
    for (int step = 1; step <= steps; step++) {
      try (Worker worker = client.joinModel(model.name(), 0, 1)) {
        assertThat(worker.lastStep()).isEqualTo(step - 1);
        CompletableFuture<?> cancelled = worker.step(step, gradients, rows);
        LockSupport.parkNanos(random.nextInt(3_000_000)); // chooses where it is cut off
        cancelled.cancel(true);
        worker.step(step, gradients, rows.reversed()).join();
      }
    }
    for (RowGradients one : rows) {
      assertThat(RowsTest.pull(client, one.table(), keys)).containsOnly(-steps);
    }
  }

  @Test
  void nextStepIsMadeBehindAPush() {
    TensorholdClient client = SharedServer.client();
    NewModel model = new NewModel("cancelled-push").tensor("w", 4 * ELEMENTS).tensor("x", ELEMENTS);
    client.create(model.tensor("small", 1).optimizer("sgd", Map.of("lr", 1.0)));
    try (Worker worker = client.joinModel("cancelled-push", 0, 0)) {
      MemorySegment zeros = MemorySegment.ofArray(new float[4 * ELEMENTS]);
      Map<Parameter, MemorySegment> gradients = Map.of(worker.model().parameter("w"), zeros);
      Parameter x = worker.model().parameter("x");
      for (int round = 0; round < 6; round++) {
        CompletableFuture<?> cancelled = worker.step(2L * round + 1, gradients);
        for (int pulls = 0; pulls <= round % 3; pulls++) {
          var _ = client.pullFloats(worker.model().parameter("small"));
        }
        cancelled.cancel(true);
        var _ = worker.session().push(x, Operation.ADD, Codec.F32, zeros.asSlice(0, 4L * ELEMENTS));
        CompletableFuture<?> next = worker.step(2L * round + 2, gradients);
        assertThatCode(next::join).doesNotThrowAnyException();
      }
    }
  }

  @Test
  void nextStepWaitsForTheMessagesOfACancelledOne() {
    TensorholdClient client = SharedServer.client();
    NewModel model =
        new NewModel("cancelled-ssp").tensor("w", 1).optimizer("sgd", Map.of("lr", 1.0));
    model.spec().setConsistency(Consistency.SSP).setWorkers(2).setStaleness(1);
    client.create(model);
    try (Worker fast = client.joinModel("cancelled-ssp", 0, 2);
        Worker slow = client.joinModel("cancelled-ssp", 1, 2)) {
      fast.step(1, Map.of()).join();
      CompletableFuture<?> cancelled = fast.step(2, Map.of());
      while (client.training(fast.model()).waits(fast.model().id()).isEmpty()) {
        Thread.onSpinWait();
      }
      cancelled.cancel(true);
      CompletableFuture<?> next = fast.step(3, Map.of());
      slow.step(1, Map.of()).join();
      slow.step(2, Map.of()).join();
      assertThatCode(next::join).doesNotThrowAnyException();
    }
  }
}
