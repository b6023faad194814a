package io.tensorhold.http;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Supplier;

/**
 * Runs long computations of requests. Virtual threads are not preempted, and the server's pushes,
 * flushes and probes need their few carriers. Callers hold a turn of {@link HttpLimits}, which
 * bounds the number of threads.
 */
final class PlatformThreads {
  private PlatformThreads() {}

  /** Begins work on a new thread. */
  static <T> CompletableFuture<T> start(String name, Supplier<T> work) {
    return CompletableFuture.supplyAsync(work, Thread.ofPlatform().name(name).daemon()::start);
  }

  /** Waits for work on a new thread, which has no scoped values; throws what the work throws. */
  static <T> T call(String name, Supplier<T> work) {
    try {
      return start(name, work).join();
    } catch (CompletionException e) {
      throw e.getCause() instanceof RuntimeException cause ? cause : e;
    }
  }
}
