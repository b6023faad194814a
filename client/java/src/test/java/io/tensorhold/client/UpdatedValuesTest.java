package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Model;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.atomic.LongAdder;
import org.junit.jupiter.api.Test;

/** Steps whose values arrive in the memory of their gradients. */
class UpdatedValuesTest {
  /** A part that is measured anew may get its values, while it is about to be sent once more. */
  @Test
  void gradientOfAStepInTwoPhasesOutlastsItsValues() {
    Model.Builder described = Model.newBuilder().setId(1);
    described.getSpecBuilder().setConsistency(Consistency.BSP).getOptimizerBuilder().setClipNorm(1);
    described
        .getSpecBuilder()
        .addParametersBuilder()
        .setId(1)
        .setName("w")
        .setDtype(DType.F32)
        .addDims(1)
        .setBlockElements(256);
    ModelHandle model = new ModelHandle(described.build());
    Parameter w = model.parameter("w");
    float[] memory = {5};
    Map<Parameter, MemorySegment> both = Map.of(w, MemorySegment.ofArray(memory));

    var sent = new UpdatedValues(model, Set.of(w), both, new LongAdder()).apartFromTargets(both);
    memory[0] = -1;

    assertThat(Objects.requireNonNull(sent.get(w)).toArray(ValueLayout.JAVA_FLOAT))
        .containsExactly(5);
  }
}
