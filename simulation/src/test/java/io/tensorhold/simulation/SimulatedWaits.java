package io.tensorhold.simulation;

import io.grpc.CallOptions;
import io.grpc.stub.AbstractStub;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.Lock;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Waits with a timeout in simulated time. Each method replaces one of the JDK's, with the object as
 * its first argument; {@link SimulationLoader} redirects the calls.
 */
public final class SimulatedWaits {
  /** The deadline of a call, in nanoseconds of simulated time; gRPC's own is in real time. */
  public static final CallOptions.Key<Long> DEADLINE = CallOptions.Key.create("simulated-deadline");

  private static final long LOOK_NANOS = 1_000_000;

  private SimulatedWaits() {}

  /** As {@link AbstractStub#withDeadlineAfter(long, TimeUnit)}. */
  public static AbstractStub<?> withDeadlineAfter(AbstractStub<?> stub, long time, TimeUnit unit) {
    return stub.withOption(DEADLINE, SimulatedSystem.nanoTime() + unit.toNanos(time));
  }

  /** As {@link CallOptions#withDeadlineAfter(long, TimeUnit)}. */
  public static CallOptions withDeadlineAfter(CallOptions options, long time, TimeUnit unit) {
    return options.withOption(DEADLINE, SimulatedSystem.nanoTime() + unit.toNanos(time));
  }

  private static boolean until(BooleanSupplier condition, long time, TimeUnit unit)
      throws InterruptedException {
    long end = SimulatedSystem.nanoTime() + unit.toNanos(time);
    while (!condition.getAsBoolean()) {
      if (Thread.interrupted()) {
        throw new InterruptedException();
      }
      long left = end - SimulatedSystem.nanoTime();
      if (left <= 0) {
        return false;
      }
      SimulatedLockSupport.parkNanos(Math.min(left, LOOK_NANOS));
    }
    return true;
  }

  /** As {@link ExecutorService#awaitTermination}. */
  public static boolean awaitTermination(ExecutorService executor, long time, TimeUnit unit)
      throws InterruptedException {
    return until(executor::isTerminated, time, unit);
  }

  /** As {@link CountDownLatch#await(long, TimeUnit)}. */
  public static boolean await(CountDownLatch latch, long time, TimeUnit unit)
      throws InterruptedException {
    return until(() -> latch.getCount() == 0, time, unit);
  }

  /** As {@link BlockingQueue#poll(long, TimeUnit)}. */
  public static @Nullable Object poll(BlockingQueue<?> queue, long time, TimeUnit unit)
      throws InterruptedException {
    return until(() -> !queue.isEmpty(), time, unit) ? queue.poll() : null;
  }

  /** As {@link Future#get(long, TimeUnit)}. */
  public static Object get(Future<?> future, long time, TimeUnit unit)
      throws InterruptedException, ExecutionException, TimeoutException {
    if (!until(future::isDone, time, unit)) {
      throw new TimeoutException();
    }
    return future.get();
  }

  /** As {@link Lock#tryLock(long, TimeUnit)}. */
  public static boolean tryLock(Lock lock, long time, TimeUnit unit) throws InterruptedException {
    return until(lock::tryLock, time, unit);
  }

  /** As {@link CompletableFuture#orTimeout}. */
  public static <T> CompletableFuture<T> orTimeout(
      CompletableFuture<T> future, long time, TimeUnit unit) {
    return unlessDone(
        future, unit.toNanos(time), () -> future.completeExceptionally(new TimeoutException()));
  }

  /** As {@link CompletableFuture#completeOnTimeout}. */
  public static <T> CompletableFuture<T> completeOnTimeout(
      CompletableFuture<T> future, T value, long time, TimeUnit unit) {
    return unlessDone(future, unit.toNanos(time), () -> future.complete(value));
  }

  private static <T> CompletableFuture<T> unlessDone(
      CompletableFuture<T> future, long nanos, Runnable timeout) {
    Host host = Host.current();
    Simulation.Timer timer =
        host.simulation().after(host, nanos, () -> host.start("timeout", timeout));
    var _ = future.whenComplete((done, failure) -> timer.cancel());
    return future;
  }
}
