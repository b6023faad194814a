package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.internal.CallerMemory;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** Which steps of a BSP worker are given up when an earlier one fails. */
class StepProgressTest {
  private final StepProgress progress = new StepProgress();
  private final List<Long> givenUp = new ArrayList<>();
  private boolean reported = true;

  @Test
  void stepsFailWithAnEarlierOneAlthoughOneBetweenHasEnded() {
    CompletableFuture<?> first = send(1);
    fail(send(2), "NONFINITE");
    var _ = send(2);
    CompletableFuture<?> third = send(3);
    var _ = send(4);
    fail(third, "STEP_CLOSED");
    assertThat(givenUp).isEmpty();
    fail(first, "STEP_FAILED");
    assertThat(givenUp).containsExactly(4L, 2L);
  }

  @Test
  void stepThatIsSentAfterAFailureOutlivesThoseThatWereGivenUp() {
    CompletableFuture<?> first = send(1);
    CompletableFuture<?> second = send(2);
    fail(first, "STEP_FAILED");
    var _ = send(3);
    fail(second, "CANCELLED");
    assertThat(givenUp).containsExactly(2L);
  }

  @Test
  void stepThatIsSentBeforeTheCallerCanKnowOfAFailureIsGivenUp() {
    reported = false;
    fail(send(1), "STEP_FAILED");
    var _ = send(2);
    assertThat(givenUp).containsExactly(2L);

    var _ = send(1);
    var _ = send(2);
    assertThat(givenUp).containsExactly(2L);
  }

  private CompletableFuture<?> send(long step) {
    CompletableFuture<PushResult> answer = new CompletableFuture<>();
    var _ =
        progress.make(
            step,
            new CallerMemory(),
            () -> reported && answer.isDone(),
            attempt -> {
              attempt.attend(_ -> givenUp.add(step));
              return answer;
            });
    return answer;
  }

  private static void fail(CompletableFuture<?> step, String reason) {
    step.completeExceptionally(new TensorholdException(reason, "refused"));
  }
}
