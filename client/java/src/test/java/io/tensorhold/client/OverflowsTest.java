package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.Model;
import org.junit.jupiter.api.Test;

class OverflowsTest {
  private static PushMessage.Step step(long number) {
    return new PushMessage.Step(number, 0, null);
  }

  @Test
  void overflowIsNamedUntilItsStepIsMadeWhateverIsSentAhead() {
    ModelHandle model = new ModelHandle(Model.newBuilder().setId(1).build());
    Overflows overflows = new Overflows();
    overflows.note(model, step(5), 77);

    assertThat(overflows.before(model, step(6))).isZero();
    overflows.made(model, step(4));
    assertThat(overflows.before(model, step(5))).isEqualTo(77);

    overflows.made(model, step(5));
    assertThat(overflows.before(model, step(5))).isZero();
  }
}
