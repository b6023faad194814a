package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.within;

import io.tensorhold.client.GradientCodec;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.ModelSpec;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** BSP steps whose norm is not finite: all ranks leave that batch out. */
@Timeout(600)
@ExtendWith(SharedServer.class)
@Tag("long")
class OverflowTest {
  private static final int ELEMENTS = 256;

  private final TensorholdClient client = SharedServer.client();

  private Parameter create(String name) {
    ModelSpec.Builder spec =
        new NewModel(name).tensor("w", ELEMENTS).optimizer("sgd", Map.of("lr", 1.0)).bsp(2).spec();
    spec.setAllowNonfinite(true).getOptimizerBuilder().setClipNorm(1e6f);
    return client.create(spec.build()).parameter("w");
  }

  /** Sends ones, with another value among them. */
  private static CompletableFuture<PushResult> step(Worker worker, long step, float value) {
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, 1);
    values[7] = value;
    return worker.step(step, Map.of(worker.model().parameter("w"), MemorySegment.ofArray(values)));
  }

  private float[] residual(Worker worker) {
    client.saveResidual(worker);
    return client.pullFloats(
        client.model(worker.model().name() + ".residual.rank0").parameter("w"));
  }

  static Stream<GradientCodec> codecs() {
    return Stream.concat(
        Stream.of(Codec.BF16, Codec.Q4_0, Codec.SIGN1)
            .map(codec -> GradientCodec.of(codec).withErrorFeedback()),
        Stream.of(GradientCodec.topK(0.01)));
  }

  @ParameterizedTest
  @MethodSource("codecs")
  void allRanksAreToldWithErrorFeedbackToo(GradientCodec codec) {
    for (float bad : new float[] {Float.NaN, Float.NEGATIVE_INFINITY}) {
      String name = "feedback-%s-%s".formatted(codec.codec().label(), bad);
      Parameter w = create(name);
      try (Worker a = client.joinModel(name, 0, 2);
          Worker b = client.joinModel(name, 1, 2)) {
        a.session().encodeGradients(codec);
        b.session().encodeGradients(codec);
        var first = step(a, 1, 1.3f);
        step(b, 1, 1).join();
        first.join();
        float[] residual = residual(a);
        float[] weights = client.pullFloats(w);

        for (var one : List.of(step(a, 2, bad), step(b, 2, 1))) {
          assertThatThrownBy(one::join).hasMessageContaining("a norm of the step");
        }

        assertThat(residual(a)).containsExactly(residual, within(1e-6f));
        assertThat(client.pullFloats(w)).isEqualTo(weights);
      }
    }
  }

  /** With no worker left, the job would count as restarted, and rank 1 be waited for again. */
  @Test
  void lastRankGoesOnIfItJoinsBeforeItCloses() {
    Parameter w = create("last");
    Worker former = client.joinModel("last", 0, 2);
    try (Worker finished = client.joinModel("last", 1, 2)) {
      var first = step(finished, 1, 1);
      step(former, 1, 1).join();
      first.join();
    }
    assertThatThrownBy(step(former, 2, Float.NaN)::join).hasMessageContaining("before you close");
    try (Worker next = client.joinModel("last", 0, 2)) {
      former.close();
      step(next, next.lastStep() + 1, 1).join();
    }
    assertThat(client.pullFloats(w)).containsOnly(-2);
  }
}
