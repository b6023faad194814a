package io.tensorhold.server.training.bsp;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;

/**
 * Bounds the means of a step that are on their way to a shard's log. They are f32, so up to a
 * hundred times the compressed gradients that other limits count. Those that don't fit are computed
 * later, which to the barrier looks like a slow log. Thread-safe.
 */
final class MeanWindow {
  static final long BYTES = 16 << 20;

  private record Waiting(long bytes, Runnable send) {}

  private final Queue<Waiting> waiting = new ArrayDeque<>();
  private long taken;

  /** Sends a mean now or when others have ended. Its end is told to {@link #release}. */
  void submit(long bytes, Runnable send) {
    synchronized (this) {
      if (taken >= BYTES) {
        waiting.add(new Waiting(bytes, send));
        return;
      }
      taken += bytes;
    }
    send.run();
  }

  void release(long bytes) {
    List<Runnable> next = new ArrayList<>();
    synchronized (this) {
      taken -= bytes;
      while (taken < BYTES && !waiting.isEmpty()) {
        Waiting first = waiting.remove();
        taken += first.bytes;
        next.add(first.send);
      }
    }
    next.forEach(Runnable::run);
  }
}
