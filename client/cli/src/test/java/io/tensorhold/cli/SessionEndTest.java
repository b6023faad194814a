package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowableOfType;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.lang.ref.WeakReference;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** What becomes of pushes that nobody has waited for when their session ends. */
@Timeout(300)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@ExtendWith(SharedServer.class)
@Tag("long")
class SessionEndTest {
  private static final int ELEMENTS = 4 << 18;

  private final TensorholdClient client = SharedServer.client();

  private ModelHandle create(String name, Consistency consistency, int workers) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName(name).setConsistency(consistency).setWorkers(workers);
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(ELEMENTS);
    return client.create(spec.build());
  }

  private static MemorySegment full(float value) {
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, value);
    return MemorySegment.ofArray(values);
  }

  @Test
  void pushThatNobodyWaitedForIsAppliedWhenItsSessionIsClosed() {
    Parameter w = create("applied", Consistency.ASP, 0).parameter("w");
    for (int round = 1; round <= 3; round++) {
      try (Session session = client.openSession("quick")) {
        var _ = session.push(w, Operation.ADD, Codec.F32, full(1));
      }
      assertThat(client.pullFloats(w)).containsOnly(round);
    }
  }

  @Test
  void closingClientWaitsForTheSessionsThatNobodyClosed() {
    Parameter w = create("client", Consistency.ASP, 0).parameter("w");
    try (TensorholdClient own = SharedServer.connect()) {
      var _ = own.openSession("left open").push(w, Operation.ADD, Codec.F32, full(1));
    }
    assertThat(client.pullFloats(w)).containsOnly(1);
  }

  @Test
  void failureThatNobodySawIsReportedWhenTheSessionIsClosed() {
    Parameter w = create("unseen", Consistency.ASP, 0).parameter("w");
    Session session = client.openSession("unseen");
    var _ = session.push(w, Operation.ADD, Codec.F32, full(Float.NaN));
    assertThat(catchThrowableOfType(TensorholdException.class, session::close).reason())
        .isEqualTo("NONFINITE");
    session.close();
    assertThatThrownBy(() -> session.push(w, Operation.ADD, Codec.F32, full(1)))
        .hasMessageContaining("the session is closed");
  }

  @Test
  void failureThatWasSeenIsNotReportedAgain() {
    Parameter w = create("seen", Consistency.ASP, 0).parameter("w");
    try (Session session = client.openSession("seen")) {
      assertThatThrownBy(() -> session.push(w, Operation.ADD, Codec.F32, full(Float.NaN)).join())
          .isInstanceOf(CompletionException.class);
      CompletableFuture<PushResult> handled =
          session.push(w, Operation.ADD, Codec.F32, full(Float.NaN)).exceptionally(failure -> null);
      assertThat(handled.join()).isNull();
      var _ = session.push(w, Operation.ADD, Codec.F32, full(Float.NaN));
      assertThatThrownBy(session::flush).hasMessageContaining("NaN");
    }
  }

  @Test
  void exceptionOfTheBlockIsNotMasked() {
    Parameter w = create("block", Consistency.ASP, 0).parameter("w");
    assertThatThrownBy(
            () -> {
              try (Session session = client.openSession("block")) {
                var _ = session.push(w, Operation.ADD, Codec.F32, full(Float.NaN));
                throw new IllegalStateException("of the block");
              }
            })
        .hasMessage("of the block")
        .satisfies(thrown -> assertThat(thrown.getSuppressed()).hasSize(1));
  }

  @Test
  void callbackOfAPushMayCloseItsSession() {
    Parameter w = create("callback", Consistency.ASP, 0).parameter("w");
    Session session = client.openSession("callback");
    session.push(w, Operation.ADD, Codec.F32, full(1)).thenRun(session::close).join();
    assertThat(client.pullFloats(w)).containsOnly(1);
  }

  @Test
  void callbackOfAStepMayWaitForFurtherPushes() throws Exception {
    Parameter w = create("chained", Consistency.BSP, 2).parameter("w");
    Worker one = client.joinModel("chained", 0, 2);
    try (Worker other = client.joinModel("chained", 1, 2)) {
      CompletableFuture<Void> chained =
          one.step(1, Map.of(w, full(1)))
              .thenRun(
                  () -> {
                    var _ = one.session().push(w, Operation.ADD, Codec.F32, full(5));
                    one.session().flush();
                  });
      other.step(1, Map.of(w, full(1))).join();
      chained.get(60, TimeUnit.SECONDS);
    } finally {
      one.abandon();
    }
    assertThat(client.pullFloats(w)).containsOnly(4);
  }

  @Test
  void closingWorkerWaitsForItsStepAndAnAbandonedOneDoesNot() {
    ModelHandle model = create("workers", Consistency.BSP, 2);
    Parameter w = model.parameter("w");
    Worker left = client.joinModel("workers", new JoinOptions(0, 2));
    CompletableFuture<PushResult> lost = left.step(1, Map.of(w, full(5)));
    left.abandon();
    assertThatThrownBy(lost::join).hasMessageContaining("the session was closed");

    Worker one = client.joinModel("workers", new JoinOptions(0, 2));
    Worker other = client.joinModel("workers", new JoinOptions(1, 2));
    var _ = one.step(1, Map.of(w, full(1)));
    CompletableFuture<Void> closed = CompletableFuture.runAsync(one::close);
    var _ = other.step(1, Map.of(w, full(3)));
    other.close();
    closed.join();
    assertThat(client.pullFloats(w)).containsOnly(-2);
  }

  /** The servers have its part of the step, which is made when the other rank comes soon. */
  @Test
  void stepOfAWorkerThatLeftIsMadeWhenTheOtherRankComes() {
    ModelHandle model = create("late", Consistency.BSP, 2);
    Parameter w = model.parameter("w");
    try (Worker first = client.joinModel("late", new JoinOptions(0, 2))) {
      var _ = first.step(1, Map.of(w, full(1)));
    }
    try (Worker second = client.joinModel("late", new JoinOptions(1, 2))) {
      second.step(1, Map.of(w, full(3))).join();
    }
    assertThat(client.pullFloats(w)).containsOnly(-2);
  }

  /** The servers hold the step for a second, in case the rank that has finished comes back. */
  @Test
  void workerHasFinishedThatIsClosedWhileItsStepWaitsForOneThatHasJustFinished() throws Exception {
    Parameter w = create("uneven", Consistency.BSP, 3).parameter("w");
    try (Worker longest = client.joinModel("uneven", new JoinOptions(0, 3))) {
      Worker middle = client.joinModel("uneven", new JoinOptions(1, 3));
      Worker shortest = client.joinModel("uneven", new JoinOptions(2, 3));
      var _ = longest.step(1, Map.of(w, full(1)));
      CompletableFuture<PushResult> last = middle.step(1, Map.of(w, full(3)));
      shortest.close();
      middle.close();
      longest.step(2, Map.of(w, full(1))).get(30, TimeUnit.SECONDS);
      assertThat(last).isCompleted();
    }
    assertThat(client.pullFloats(w)).containsOnly(-3);
  }

  @Test
  void closedSessionAndWorkerAreForgotten() {
    for (WeakReference<?> closed : closedOnes(create("forgotten", Consistency.ASP, 0))) {
      Replicas.until(
          "it is collected",
          () -> {
            System.gc();
            return closed.refersTo(null);
          });
    }
  }

  private List<WeakReference<?>> closedOnes(ModelHandle model) {
    Parameter w = model.parameter("w");
    try (Session session = client.openSession("forgotten");
        Worker worker = client.joinModel("forgotten", new JoinOptions(0, 0))) {
      session.push(w, Operation.ADD, Codec.F32, full(1)).join();
      worker.step(1, Map.of(w, full(1))).join();
      return List.of(new WeakReference<>(session), new WeakReference<>(worker));
    }
  }
}
