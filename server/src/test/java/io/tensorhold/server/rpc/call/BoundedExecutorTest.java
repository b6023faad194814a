package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.ArrayDeque;
import java.util.Queue;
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
}
