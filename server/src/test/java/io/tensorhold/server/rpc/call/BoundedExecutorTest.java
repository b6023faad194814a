package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Long work on two threads, of which the test runs one. */
class BoundedExecutorTest {
  @Test
  @Timeout(30)
  void repeatedStepsYieldToAWaitingTaskAndGoOn() {
    Queue<Runnable> started = new ArrayDeque<>();
    BoundedExecutor threads = BoundedExecutor.forReports(started::add);
    AtomicBoolean served = new AtomicBoolean();
    AtomicInteger later = new AtomicInteger();
    threads.repeat(() -> served.get() ? later.incrementAndGet() < 3 : !Thread.interrupted());
    threads.execute(() -> served.set(true));
    started.remove().run();
    assertThat(later).hasValue(3);
  }

  @Test
  void submittedWorkFailsOnceThePoolHasStopped() {
    var pool = Executors.newCachedThreadPool();
    assertThat(new BoundedExecutor(pool).submit(() -> 1).join()).isOne();
    pool.close();
    assertThat(new BoundedExecutor(pool).submit(() -> 1)).isCompletedExceptionally();
  }

  @Test
  void threadsThatCouldNotStartAreNotBusy() {
    AtomicInteger failures = new AtomicInteger(2);
    BoundedExecutor threads =
        BoundedExecutor.forReports(
            thread -> {
              if (failures.getAndDecrement() > 0) {
                throw new OutOfMemoryError("unable to create native thread");
              }
              thread.run();
            });
    AtomicInteger ran = new AtomicInteger();
    for (int i = 0; i < 3; i++) {
      assertThatCode(() -> threads.execute(ran::incrementAndGet)).doesNotThrowAnyException();
    }
    assertThat(ran).hasValue(3);
  }
}
