package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.RowGradients;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.stream.LongStream;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** Pushes over several shards that one of them would refuse: none applies its part. */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@ExtendWith(SharedServer.class)
class WholePushTest {
  private static final int ELEMENTS = 20 * 256; // on all four shards

  private final TensorholdClient client = SharedServer.client();
  private ModelHandle model;

  @BeforeAll
  void start() {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("m");
    for (String name : new String[] {"w", "frozen"}) {
      spec.addParametersBuilder()
          .setName(name)
          .setDtype(DType.F32)
          .addDims(ELEMENTS)
          .setBlockElements(256);
    }
    spec.getParametersBuilder(1).getOptimizerBuilder().setKind("none");
    spec.addParameters(ParameterSpec.newBuilder().setName("ids").setDtype(DType.I64).addDims(4096));
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    model = client.create(spec.build());
  }

  private static void refused(CompletableFuture<PushResult> push, String reason, String text) {
    Throwable thrown = catchThrowable(push::join);
    assertThat(thrown).isInstanceOf(CompletionException.class).hasMessageContaining(text);
    assertThat(thrown.getCause())
        .isInstanceOfSatisfying(
            TensorholdException.class, e -> assertThat(e.reason()).isEqualTo(reason));
  }

  private void nothingWasApplied() {
    assertThat(client.pullFloats(model.parameter("w"))).containsOnly(0);
    assertThat(client.pullFloats(model.parameter("frozen"))).containsOnly(0);
  }

  private static float[] ones() {
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, 1);
    return values;
  }

  @Test
  void valueThatIsNotFiniteInTheLastBlockRefusesThePushWhole() {
    float[] values = ones();
    values[ELEMENTS - 3] = Float.NaN;
    MemorySegment bytes = MemorySegment.ofArray(values);
    Parameter w = model.parameter("w");
    try (Session session = client.openSession("whole")) {
      refused(session.push(w, Operation.ASSIGN, Codec.F32, bytes), "NONFINITE", "value 253 ");
      Slice slice = Slice.parse("1:", w.shape());
      refused(
          session.push(w, slice, Operation.ADD, Codec.F32, bytes.asSlice(4)),
          "NONFINITE",
          "block 19 of w");
    }
    nothingWasApplied();
  }

  @Test
  void stepWithATensorThatIsNotTrainedIsRefusedWholeAndMayBeSentAnew() {
    Parameter w = model.parameter("w");
    try (Worker worker = client.joinModel("m", new JoinOptions(0, 0))) {
      MemorySegment bytes = MemorySegment.ofArray(ones());
      refused(
          worker.step(1, Map.of(w, bytes, model.parameter("frozen"), bytes)),
          "OPTIMIZER_INVALID",
          "frozen has no optimizer");
      nothingWasApplied();
      worker.step(1, Map.of(w, bytes)).join();
      assertThat(client.pullFloats(w)).containsOnly(-1);
      float[] back = ones();
      try (Session session = client.openSession("back")) {
        session.push(w, Operation.ADD, Codec.F32, MemorySegment.ofArray(back)).join();
      }
    }
  }

  @Test
  void repeatedKeyWhoseSumIsNotFiniteRefusesThePushWhole() {
    NewModel rows = new NewModel("sums").table("t", 1).optimizer("sgd", Map.of("lr", 1.0));
    Table table = client.create(rows).table("t");
    long[] keys = LongStream.range(0, 65).map(i -> i % 64).toArray();
    float[] before = new float[keys.length];
    client.pullRows(table, keys, before).join();
    float[] values = new float[keys.length];
    Arrays.fill(values, 3e38f);
    try (Session session = client.openSession("sums");
        Worker worker = client.joinModel("sums", new JoinOptions(0, 0))) {
      refused(session.pushRows(table, Operation.GRADIENT, keys, values), "NONFINITE", "key 0 ");
      List<RowGradients> gradients = List.of(new RowGradients(table, keys, values));
      refused(worker.step(1, Map.of(), gradients), "NONFINITE", "key 0 ");
    }
    client.pullRows(table, keys, values).join();
    assertThat(values).isEqualTo(before);
  }

  @Test
  void tensorThatIsNotComputedWithTakesNoSum() {
    try (Session session = client.openSession("ids")) {
      MemorySegment ids = MemorySegment.ofArray(new long[4096]);
      refused(
          session.push(model.parameter("ids"), Operation.ADD, Codec.RAW, ids),
          "CODEC_INVALID",
          "use ASSIGN instead of ADD");
    }
  }
}
