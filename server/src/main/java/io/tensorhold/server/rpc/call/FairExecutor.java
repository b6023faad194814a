package io.tensorhold.server.rpc.call;

import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadLocalRandom;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * An executor that divides its threads fairly among clients. Tasks past a client's share are
 * queued, and delay only that client. Free threads take tasks of the clients in turn.
 *
 * <p>A task must not wait for another one of the same executor.
 */
public final class FairExecutor {
  private static final Logger log = LoggerFactory.getLogger(FairExecutor.class);

  private final Executor threads;
  private final int each;
  private final int all;
  private final Deque<Share> waiting = new ArrayDeque<>();
  private int running;

  /** The number of the last client; a server that starts again begins with another one. */
  private int lastClient = ThreadLocalRandom.current().nextInt();

  /**
   * No tasks yet.
   *
   * @param threads runs each task at once
   * @param each tasks of one client at once
   * @param all tasks of all clients at once; past it, each client still has one
   */
  public FairExecutor(Executor threads, int each, int all) {
    this.threads = threads;
    this.each = each;
    this.all = all;
  }

  /** Tasks that wait for a thread. */
  public synchronized int queued() {
    return waiting.stream().mapToInt(share -> share.tasks.size()).sum();
  }

  /** The number of one more client, which follows the last one's. */
  synchronized int nextClient() {
    return ++lastClient;
  }

  /** The share of one more client. */
  Executor share() {
    return new Share();
  }

  private final class Share implements Executor {
    private final Deque<Runnable> tasks = new ArrayDeque<>();
    private int running;

    @Override
    public void execute(Runnable task) {
      synchronized (FairExecutor.this) {
        if (!tasks.isEmpty() || !mayRun()) {
          if (tasks.isEmpty()) {
            waiting.add(this);
          }
          tasks.add(task);
          return;
        }
        begin();
      }
      try {
        threads.execute(() -> work(new Work(this, task)));
      } catch (RuntimeException | OutOfMemoryError noThread) {
        synchronized (FairExecutor.this) {
          end();
        }
        throw noThread;
      }
    }

    private boolean mayRun() {
      return running == 0 || (running < each && FairExecutor.this.running < all);
    }

    private void begin() {
      running++;
      FairExecutor.this.running++;
    }

    private void end() {
      running--;
      FairExecutor.this.running--;
    }
  }

  private record Work(Share share, Runnable task) {}

  private void work(Work first) {
    for (Work now = first; now != null; now = next(now.share)) {
      try {
        now.task.run();
      } catch (RuntimeException | Error e) { // or its thread would count as busy for ever
        log.error("a call failed in an unforeseen way", e);
      }
    }
  }

  private synchronized @Nullable Work next(Share done) {
    done.end();
    for (int i = waiting.size(); i > 0; i--) {
      Share share = waiting.remove();
      Runnable task = share.mayRun() ? share.tasks.remove() : null;
      if (!share.tasks.isEmpty()) {
        waiting.add(share);
      }
      if (task != null) {
        share.begin();
        return new Work(share, task);
      }
    }
    return null;
  }
}
