package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.internal.CallerMemory;
import io.tensorhold.client.internal.TransferFuture;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Which steps of a BSP worker are given up when an earlier one fails. */
class StepProgressTest {
  private final StepProgress progress = new StepProgress();
  private final List<Long> givenUp = new ArrayList<>();
  private final List<CompletableFuture<?>> futures = new ArrayList<>();
  private boolean reported = true;
  private boolean looks = true;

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

  @ParameterizedTest
  @ValueSource(ints = {0, 1, 2})
  void stepsAreGivenUpUntilTheCallerHasSeenThatOneWaitedInVain(int seen) {
    looks = false;
    CompletableFuture<?> first = send(1);
    CompletableFuture<?> second = send(2);
    fail(first, "STEP_FAILED");
    fail(second, "CANCELLED");
    fail(send(3), "CANCELLED");
    assertThat(givenUp).containsExactly(2L, 3L);

    assertThat(futures.get(seen)).isCompletedExceptionally();
    var _ = send(4);
    assertThat(givenUp).containsExactly(2L, 3L);
  }

  @Test
  void callerThatNeverLooksGoesOnInTheEnd() {
    looks = false;
    fail(send(1), "STEP_FAILED");
    for (long step = 2; step <= 1000; step++) {
      var _ = send(step);
    }
    assertThat(givenUp).contains(2L).doesNotContain(1000L);
  }

  private CompletableFuture<?> send(long step) {
    CompletableFuture<PushResult> answer = new CompletableFuture<>();
    TransferFuture<PushResult> told =
        TransferFuture.of(answer, new CallerMemory(), () -> {}, Runnable::run);
    futures.add(told);
    if (looks) {
      var _ = told.exceptionally(_ -> null);
    }
    var _ =
        progress.make(
            step,
            new CallerMemory(),
            () -> reported ? told : null,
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
