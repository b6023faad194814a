package io.tensorhold.client.internal;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

class TransferFutureTest {
  @Test
  void transferThatFailsBecauseItIsCancelledCountsAsCancelled() {
    CallerMemory memory = new CallerMemory();
    assertThat(memory.begin()).isTrue();
    CompletableFuture<Void> work = new CompletableFuture<>();
    Runnable recall =
        () -> {
          memory.end();
          work.completeExceptionally(new IllegalStateException("its call was cut"));
        };
    assertThat(TransferFuture.of(work, memory, recall, Runnable::run).cancel(true)).isTrue();
  }
}
