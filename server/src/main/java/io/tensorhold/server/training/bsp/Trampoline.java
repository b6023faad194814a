package io.tensorhold.server.training.bsp;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Runs callbacks that cause further ones in a loop, so that the stack does not grow with their
 * number. The overlay answers a step at once, and handling that answer sends the next step that
 * waits, of which there may be thousands.
 */
final class Trampoline {
  private static final Logger logger = LoggerFactory.getLogger(Trampoline.class);

  /** Callbacks that follow the one that this thread runs; null if it runs none. */
  private static final ThreadLocal<@Nullable Queue<Runnable>> PENDING = new ThreadLocal<>();

  private Trampoline() {}

  /** Runs a callback when a future has ended, and its thread has left any other such callback. */
  static <T> void whenComplete(
      CompletableFuture<T> future, BiConsumer<@Nullable T, @Nullable Throwable> callback) {
    var _ = future.whenComplete((done, failure) -> run(() -> callback.accept(done, failure)));
  }

  private static void run(Runnable callback) {
    Queue<Runnable> pending = PENDING.get();
    if (pending != null) {
      pending.add(callback);
      return;
    }
    pending = new ArrayDeque<>();
    PENDING.set(pending);
    try {
      for (Runnable next = callback; next != null; next = pending.poll()) {
        try {
          next.run();
        } catch (RuntimeException | Error e) { // or those behind it never run
          logger.error("the answer to a part of a step could not be handled", e);
        }
      }
    } finally {
      PENDING.remove();
    }
  }
}
