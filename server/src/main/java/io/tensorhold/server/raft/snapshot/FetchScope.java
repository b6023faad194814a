package io.tensorhold.server.raft.snapshot;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.util.HashSet;
import java.util.Set;

/**
 * The background fetches of one state machine, which end with it. One that went on would delete the
 * snapshot that a successor is installing, or fill the directory of a removed replica. Thread-safe.
 */
public final class FetchScope implements AutoCloseable {
  private static final long INTERRUPT_MILLIS = 100;

  private final Set<Thread> running = new HashSet<>();
  private boolean closed;

  /** Begins a fetch in this thread, which must {@link #leave} afterwards. */
  synchronized void enter() throws IOException {
    if (closed) {
      throw new InterruptedIOException("its replica was closed");
    }
    running.add(Thread.currentThread());
  }

  synchronized void leave() {
    running.remove(Thread.currentThread());
    var _ = Thread.interrupted();
    notifyAll();
  }

  synchronized boolean isClosed() {
    return closed;
  }

  /** Interrupts the fetches, and waits until they touch no more files. */
  @Override
  public synchronized void close() {
    closed = true;
    boolean interrupted = false;
    while (!running.isEmpty()) {
      running.forEach(Thread::interrupt); // repeatedly: a StallTimeout may clear it
      try {
        wait(INTERRUPT_MILLIS);
      } catch (InterruptedException e) {
        interrupted = true;
      }
    }
    if (interrupted) {
      Thread.currentThread().interrupt();
    }
  }
}
