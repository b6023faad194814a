package io.tensorhold.server.catalog;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.ParameterSpec;
import java.util.List;
import org.junit.jupiter.api.Test;

class ModelSizesTest {
  @Test
  void emptyTensorHasNoElementsHoweverLongItsOtherDimensionsAre() {
    ParameterSpec spec = ParameterSpec.newBuilder().addAllDims(List.of(1L << 62, 4L, 0L)).build();
    assertThat(ModelSizes.elements(spec)).isZero();
  }
}
