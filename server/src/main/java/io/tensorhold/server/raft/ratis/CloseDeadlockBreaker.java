package io.tensorhold.server.raft.ratis;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.util.AwaitToRun;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A way around a deadlock of Ratis 3.3.1 as it closes a log: with the log's write lock held, it
 * waits for the thread that evicts the log's cache, which may be waiting for that lock.
 *
 * <p>An interrupt ends the wait. It comes late enough for the writer of the log to be idle, since
 * Ratis may not wait for that one afterwards. What still hangs after six attempts is left behind.
 * Each attempt also ends a {@link FailedUpdater}, which Ratis would wait for as well.
 */
public final class CloseDeadlockBreaker {
  private static final Logger log = LoggerFactory.getLogger(CloseDeadlockBreaker.class);
  private static final Duration TIMEOUT = Duration.ofSeconds(5);
  private static final int ATTEMPTS = 6;

  private CloseDeadlockBreaker() {}

  /** Runs what closes the logs of members, or waits for that, and frees threads that hang in it. */
  public static <T> T run(List<RaftServer.Division> members, Callable<T> closing)
      throws IOException {
    return run(members, closing, TIMEOUT);
  }

  static <T> T run(List<RaftServer.Division> members, Callable<T> closing, Duration timeout)
      throws IOException {
    FutureTask<T> task = new FutureTask<>(closing);
    Thread.ofPlatform().name("close-log").daemon().start(task);
    for (int attempt = 0; attempt < ATTEMPTS; attempt++) {
      try {
        return task.get(timeout.toMillis(), TimeUnit.MILLISECONDS);
      } catch (TimeoutException stuck) {
        interruptClosers();
        members.forEach(FailedUpdater::stop);
      } catch (ExecutionException e) {
        throw e.getCause() instanceof IOException failure
            ? failure
            : new IOException(e.getCause().getMessage(), e.getCause());
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
        throw new IOException("interrupted while a log was being closed", e);
      }
    }
    throw new IOException("Raft did not close a log within " + timeout.multipliedBy(ATTEMPTS));
  }

  private static void interruptClosers() {
    for (Map.Entry<Thread, StackTraceElement[]> thread : Thread.getAllStackTraces().entrySet()) {
      for (StackTraceElement frame : thread.getValue()) {
        if (frame.getClassName().equals(AwaitToRun.class.getName())
            && frame.getMethodName().equals("close")) {
          log.warn("{} hangs as it closes a log, and is interrupted", thread.getKey().getName());
          thread.getKey().interrupt();
        }
      }
    }
  }
}
