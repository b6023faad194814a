package io.tensorhold.server.raft.snapshot;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.locks.LockSupport;

/**
 * The background fetches of one state machine, which end with it. One that went on would delete the
 * snapshot that a successor is installing, or fill the directory of a removed replica. Thread-safe.
 */
public final class FetchScope implements AutoCloseable {
  private static final long PAUSE_NANOS = 10_000_000;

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
  }

  synchronized boolean isClosed() {
    return closed;
  }

  /** Interrupts the fetches, and waits until they touch no more files. */
  @Override
  public void close() {
    while (interruptAny()) { // repeatedly: a StallTimeout may clear it
      LockSupport.parkNanos(PAUSE_NANOS);
    }
  }

  private synchronized boolean interruptAny() {
    closed = true;
    running.forEach(Thread::interrupt);
    return !running.isEmpty();
  }
}
