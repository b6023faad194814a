package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ParameterSpec;
import java.lang.foreign.MemorySegment;
import java.util.Map;
import org.junit.jupiter.api.Test;

class GradientEncoderTest {
  @Test
  void repetitionHasTheFirstBlocksHoweverManyStepsWereSentAhead() {
    Model.Builder described = Model.newBuilder().setId(1);
    ParameterSpec.Builder spec = described.getSpecBuilder().addParametersBuilder().setId(1);
    spec.setName("w").setDtype(DType.F32).addDims(2).setBlockElements(256);
    Parameter w = new ModelHandle(described.build()).parameter("w");
    Map<Parameter, MemorySegment> gradient = Map.of(w, MemorySegment.ofArray(new float[] {1, 3}));
    GradientEncoder encoder = new GradientEncoder();
    encoder.use(GradientCodec.of(Codec.SIGN1).withErrorFeedback());

    BlockPart first = encoder.encode(1, gradient, new CallerMemory()).parts.getFirst();
    for (int step = 2; step < 100; step++) {
      var _ = encoder.encode(step, gradient, new CallerMemory());
    }

    assertThat(encoder.encode(1, gradient, new CallerMemory()).parts).containsExactly(first);
  }
}
