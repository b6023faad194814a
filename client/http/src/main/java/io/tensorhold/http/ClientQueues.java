package io.tensorhold.http;

import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/**
 * Runs background tasks, those of each client one after another: a client never has more than one
 * of the threads, however long its tasks take. Thread-safe.
 */
final class ClientQueues implements AutoCloseable {
  private final ExecutorService threads;
  private final Shares places;

  /** The first task of each queue is running, or waits for a thread. */
  private final Map<Object, Queue<Runnable>> queues = new HashMap<>();

  /** Queues for twice as many tasks as one client may have. */
  ClientQueues(String name, int threads, int tasksOfOne) {
    this.threads =
        Executors.newFixedThreadPool(threads, Thread.ofPlatform().daemon().name(name).factory());
    this.places = new Shares(2L * tasksOfOne);
  }

  /** Adds a task; false if the client has too many, or this is closed. */
  synchronized boolean offer(Object client, Runnable task) {
    if (threads.isShutdown() || !places.take(client, 1)) {
      return false;
    }
    Queue<Runnable> queue = queues.computeIfAbsent(client, _ -> new ArrayDeque<>());
    queue.add(task);
    if (queue.size() == 1) {
      start(client, task);
    }
    return true;
  }

  private void start(Object client, Runnable task) {
    threads.execute(
        () -> {
          try {
            task.run();
          } finally {
            startNext(client);
          }
        });
  }

  private synchronized void startNext(Object client) {
    places.free(client, 1);
    Queue<Runnable> queue = queues.get(client);
    queue.remove();
    if (queue.isEmpty() || threads.isShutdown()) {
      queues.remove(client);
    } else {
      start(client, queue.element());
    }
  }

  @Override
  public synchronized void close() {
    threads.shutdownNow();
  }
}
