package io.tensorhold.client.internal;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CancellationException;
import java.util.concurrent.Executor;
import org.jspecify.annotations.Nullable;

/**
 * The use count of a caller's memory that a push or pull reads or writes. Thread-safe.
 *
 * <p>A use lasts while a thread copies, or until the transport has sent the buffers that point to
 * the memory. {@link #close} lets no further use begin, and reports the end of the last one: then
 * the caller may change or free the memory.
 */
public final class CallerMemory {
  private final List<Runnable> waiting = new ArrayList<>(0);
  private @Nullable Runnable lastUse;
  private int uses;
  private boolean closed;

  /** Begins a use; false if it is closed. */
  public synchronized boolean begin() {
    if (!closed) {
      uses++;
      return true;
    }
    return false;
  }

  /** Ends a use. */
  public void end() {
    List<Runnable> free;
    synchronized (this) {
      uses--;
      if (uses > 0 || waiting.isEmpty()) {
        return;
      }
      free = List.copyOf(waiting);
      waiting.clear();
    }
    free.forEach(Runnable::run);
  }

  /**
   * Writes to the memory as one use.
   *
   * @throws CancellationException if it is closed
   */
  public void write(Runnable copy) {
    if (!begin()) {
      throw new CancellationException("the pull was cancelled");
    }
    try {
      copy.run();
    } finally {
      end();
    }
  }

  /** Sets the last use of the memory, which {@link #close} begins with; null: there is none. */
  public synchronized void beforeClose(@Nullable Runnable use) {
    lastUse = use;
  }

  /**
   * Lets no further use begin, and runs {@code free} when none is left.
   *
   * @param later runs it if a use is left, which may end on a thread of the transport
   */
  public void close(Runnable free, Executor later) {
    Runnable last;
    synchronized (this) {
      closed = true;
      last = lastUse;
      lastUse = null;
      uses += last == null ? 0 : 1; // another thread may close it meanwhile
    }
    if (last != null) {
      try {
        last.run();
      } finally {
        end();
      }
    }
    synchronized (this) {
      if (uses > 0) {
        waiting.add(() -> later.execute(free));
        return;
      }
    }
    free.run();
  }

  /** Whether the caller has taken it back, or its push or pull has ended. */
  public synchronized boolean closed() {
    return closed;
  }

  public synchronized boolean inUse() {
    return uses > 0;
  }
}
