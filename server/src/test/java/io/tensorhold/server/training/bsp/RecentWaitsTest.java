package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.StepWait;
import java.util.List;
import org.junit.jupiter.api.Test;

class RecentWaitsTest {
  private static final long MILLI = 1_000_000;

  private long now;
  private long computed;
  private final RecentWaits recent = new RecentWaits(() -> now);

  /** The number of the computation that answers. */
  private long ask(long model, long millis) {
    List<StepWait> waits =
        recent.of(
            model,
            _ -> {
              now += millis * MILLI;
              return List.of(StepWait.newBuilder().setStep(++computed).build());
            });
    return waits.getFirst().getStep();
  }

  @Test
  void onlyExpensiveAnswersAreSharedAndForAtMostASecond() {
    assertThat(List.of(ask(1, 1), ask(1, 100), ask(1, 100), ask(2, 1)))
        .containsExactly(1L, 2L, 2L, 3L);
    now += 400 * MILLI;
    assertThat(ask(1, 60_000)).isEqualTo(4);
    now += 1000 * MILLI;
    assertThat(ask(1, 1)).isEqualTo(5);
  }
}
