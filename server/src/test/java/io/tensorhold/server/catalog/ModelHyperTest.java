package io.tensorhold.server.catalog;

import static java.util.Collections.nCopies;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.Codec;
import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class ModelHyperTest {
  private static ModelHyper model(int parameters) {
    ParameterSpec one = ParameterSpec.newBuilder().setCodec(Codec.CODEC_F32).build();
    return ModelHyper.of(
        ModelSpec.newBuilder()
            .setOptimizer(OptimizerSpec.newBuilder().setKind("sgd").putHyper("lr", 1))
            .addAllParameters(nCopies(parameters, one))
            .build(),
        List.of());
  }

  private static HyperGroup.Builder group(Integer... runs) {
    return HyperGroup.newBuilder().addAllParameters(List.of(runs)).putHyper("lr", 2);
  }

  @Test
  void groupsThatTheModelDoesNotBoundAreRefused() {
    for (List<HyperGroup> groups :
        List.of(
            nCopies(1000, group(0, 0).build()),
            List.of(group(0, 1).addAllParameters(nCopies(2000, 0)).build()),
            List.of(group(0, 1).build(), group().putHyper("x".repeat(2000), 1).build()))) {
      assertThatThrownBy(() -> model(1).with(groups)).hasMessageContaining("name no parameter");
    }
  }

  @Test
  void eachParameterCanHaveAGroupBesideOneForNoOthers() {
    List<HyperGroup> groups =
        IntStream.rangeClosed(0, 2000)
            .mapToObj(i -> (i < 2000 ? group(i, 1) : group()).build())
            .toList();
    assertThat(model(2000).with(groups).of(1999, 1)).containsEntry("lr", 2.0);
  }

  @Test
  void theBytesOfADescriptionAreKnownWithoutIt() {
    for (HyperGroup.Builder group : List.of(group(), group(0, 1), group(3, 100, 7, 2))) {
      ModelHyper changed = model(200).with(List.of(group.build()));
      assertThat(changed.appliedBytes()).isEqualTo(changed.applied().getSerializedSize());
    }
  }
}
