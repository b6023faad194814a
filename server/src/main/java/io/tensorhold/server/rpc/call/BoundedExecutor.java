package io.tensorhold.server.rpc.call;

import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * An executor that runs at most a fixed number of tasks at once on a shared pool. A task may wait
 * for a disk or a lock, but never for another task or a client. Long work is done in steps, with
 * {@link #repeat}.
 *
 * <p>The pool is a cached one, which hands each task to the thread that became idle last. A fixed
 * pool takes the one that has been idle longest, which costs a pull a tenth of its speed.
 */
public class BoundedExecutor implements Executor {
  private static final Logger log = LoggerFactory.getLogger(BoundedExecutor.class);
  private static final int ANSWERS = Math.max(16, 4 * Runtime.getRuntime().availableProcessors());

  /** Threads for reports of one kind. */
  public static final int REPORTS = 2;

  private static final long TURN_NANOS = TimeUnit.MILLISECONDS.toNanos(5);

  private final Executor pool;
  private final int most;
  private final AtomicInteger busy = new AtomicInteger();
  private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();

  BoundedExecutor(Executor pool, int most) {
    this.pool = pool;
    this.most = most;
  }

  /** An executor for pulls, on a pool without a limit. */
  public BoundedExecutor(Executor pool) {
    this(pool, ANSWERS);
  }

  /** An executor for reports that read much from disk, so that pulls do not wait for them. */
  public static BoundedExecutor forReports(Executor pool) {
    return new BoundedExecutor(pool, REPORTS);
  }

  @Override
  public void execute(Runnable task) {
    tasks.add(task);
    begin();
  }

  /** Runs work whose result somebody waits for; that fails if the pool has stopped. */
  public <T extends @Nullable Object> CompletableFuture<T> submit(Supplier<T> work) {
    CompletableFuture<T> result = new CompletableFuture<>();
    return result.completeAsync(work, task -> execute(new Awaited(task, result)));
  }

  private record Awaited(Runnable task, CompletableFuture<?> result) implements Runnable {
    @Override
    public void run() {
      task.run();
    }
  }

  private void failAwaited(RejectedExecutionException stopped) {
    for (Runnable task : List.copyOf(tasks)) {
      if (task instanceof Awaited awaited && tasks.remove(task)) {
        awaited.result.completeExceptionally(stopped);
      }
    }
  }

  /**
   * Repeats a step until it returns false. If other tasks wait for a thread, it goes to the end of
   * the queue every few milliseconds.
   *
   * @param step does a small piece of work, and throws nothing
   */
  public void repeat(BooleanSupplier step) {
    execute(
        () -> {
          long started = System.nanoTime();
          while (step.getAsBoolean()) {
            if (othersWait() && System.nanoTime() - started > TURN_NANOS) {
              repeat(step);
              return;
            }
          }
        });
  }

  /** Starts one more thread if the limit allows. */
  private void begin() {
    int now = busy.get();
    while (now < most && !tasks.isEmpty()) {
      if (busy.compareAndSet(now, now + 1)) {
        try {
          pool.execute(this::run);
        } catch (RejectedExecutionException stopped) {
          busy.decrementAndGet(); // the server has stopped
          failAwaited(stopped);
        } catch (OutOfMemoryError noThread) {
          busy.decrementAndGet();
          log.warn("tasks wait for the next thread: {}", noThread.getMessage());
        }
        return;
      }
      now = busy.get();
    }
  }

  private void run() {
    try {
      for (Runnable task = tasks.poll(); task != null; task = tasks.poll()) {
        task.run();
      }
    } finally {
      busy.decrementAndGet();
      begin(); // a task may have come after the last look
    }
  }

  /** Tasks that wait for a thread. */
  public int queued() {
    return tasks.size();
  }

  /** Whether tasks wait for a thread. */
  private boolean othersWait() {
    return busy.get() >= most && !tasks.isEmpty();
  }
}
