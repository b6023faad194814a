package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;

/** Errors that a server outlives, such as a failed allocation outside the heap. */
class FairExecutorErrorTest {
  @Test
  void taskThatThrowsAnErrorGivesItsThreadBack() {
    Queue<Runnable> started = new ArrayDeque<>();
    Executor client = new FairExecutor(started::add, 1, 1).share();
    client.execute(
        () -> {
          throw new StackOverflowError("of the test");
        });
    CompletableFuture<Void> next = CompletableFuture.runAsync(() -> {}, client);
    started.remove().run();
    assertThat(next).isCompleted();
  }

  @Test
  void threadThatCouldNotStartIsNotBusy() {
    AtomicBoolean fails = new AtomicBoolean(true);
    Executor pool =
        thread -> {
          if (fails.getAndSet(false)) {
            throw new OutOfMemoryError("unable to create native thread");
          }
          thread.run();
        };
    Executor client = new FairExecutor(pool, 1, 1).share();
    assertThatThrownBy(() -> client.execute(() -> {})).isInstanceOf(OutOfMemoryError.class);
    assertThat(CompletableFuture.runAsync(() -> {}, client)).isCompleted();
  }
}
