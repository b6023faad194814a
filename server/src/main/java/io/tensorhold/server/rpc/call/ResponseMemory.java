package io.tensorhold.server.rpc.call;

import io.tensorhold.server.base.Limits;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Collections;
import java.util.Comparator;
import java.util.Deque;
import java.util.IdentityHashMap;
import java.util.LinkedHashSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Memory of responses that clients have yet to read, bounded for each connection and in total.
 *
 * <p>A {@link SendWindow} claims the bytes that it is about to send, and keeps the claim until it
 * has nothing more to send. So a client that reads several responses one after another does not
 * lose the memory of the one that it reads. A claim past a bound is queued; it blocks no thread.
 *
 * <p>No window holds memory while it is queued, or all could wait for each other. One whose next
 * message is larger gives its claim back, and goes to the front of the queue.
 *
 * <p>A client may read its responses in any order, and the one that it reads first may be queued.
 * So while claims of a connection are queued, its bound grows each second, up to twice its size.
 *
 * <p>A client that reads nothing blocks only itself, by the bound of its connection. If several
 * such clients use up the total, the unread responses of the connection with the most are ended
 * after seconds instead of minutes. Clients that read slowly take turns with those that wait.
 */
public final class ResponseMemory {
  /**
   * Sizes and timeouts.
   *
   * @param connection bytes of one connection's responses; they may grow to twice as many
   * @param all bytes of all connections
   * @param unread longest time that nothing of a response is read
   * @param contested the same for the largest connection while others wait for memory
   */
  record Bounds(long connection, long all, Duration unread, Duration contested) {
    static final Bounds DEFAULTS =
        new Bounds(
            Limits.CONNECTION_RESPONSE_BYTES,
            Limits.RESPONSE_BYTES,
            Duration.ofSeconds(Limits.UNREAD_SECONDS),
            Duration.ofSeconds(Limits.CONTESTED_UNREAD_SECONDS));
  }

  /** The part of one connection; guarded by the {@link ResponseMemory}. */
  static final class Share {
    private final Deque<Waiter> waiting = new ArrayDeque<>();
    private long bytes;

    /** Bytes past the bound that it may have while claims wait. */
    private long grown;
  }

  private record Waiter(SendWindow<?> window, long bytes) {}

  private static final int SWEEP_SECONDS = 1;

  /** Seconds in which a connection's bound grows to twice what it was. */
  private static final int GROWTH_STEPS = 8;

  private final BoundedExecutor threads;
  private final Bounds bounds;
  private final LongSupplier nanoTime;
  private final Set<SendWindow<?>> windows = ConcurrentHashMap.newKeySet();
  private final AtomicBoolean timed = new AtomicBoolean();

  /** Shares with claims that wait for memory of the total. */
  private final LinkedHashSet<Share> contending = new LinkedHashSet<>();

  private long claimed;

  public ResponseMemory(BoundedExecutor threads) {
    this(threads, Bounds.DEFAULTS, System::nanoTime);
  }

  public ResponseMemory(BoundedExecutor threads, Bounds bounds, LongSupplier nanoTime) {
    this.threads = threads;
    this.bounds = bounds;
    this.nanoTime = nanoTime;
  }

  /** Threads that make responses. */
  public BoundedExecutor threads() {
    return threads;
  }

  long now() {
    return nanoTime.getAsLong();
  }

  /** Bytes that are claimed now. */
  public synchronized long claimed() {
    return claimed;
  }

  /** Watches a window until it is removed. */
  void add(SendWindow<?> window) {
    windows.add(window);
    if (!timed.get() && timed.compareAndSet(false, true)) {
      sweepLater();
    }
  }

  void remove(SendWindow<?> window) {
    if (windows.remove(window)) {
      synchronized (this) {
        Share share = window.share();
        if (share.waiting.removeIf(waiter -> waiter.window.equals(window))) {
          grant(share); // others may have been queued behind it
        }
      }
    }
  }

  /**
   * Claims memory for a window that has nothing unsent; false: the claim is queued, and {@link
   * SendWindow#granted} is called later.
   *
   * @param former its claim so far, which ends either way; 0: none
   * @param turnOver whether other connections come first; in its own it keeps its place
   */
  synchronized boolean claim(SendWindow<?> window, long bytes, long former, boolean turnOver) {
    Share share = window.share();
    take(window, -former);
    if (share.waiting.isEmpty()
        && contending.isEmpty()
        && share.bytes + bytes <= bounds.connection
        && claimed + bytes <= bounds.all) {
      take(window, bytes);
      return true;
    }
    if (former > 0) {
      share.waiting.addFirst(new Waiter(window, bytes));
      if (turnOver) { // it yields memory of the total, and none of its connection
        long beyond = Math.min(bounds.connection, share.bytes + former - bounds.connection);
        share.grown = Math.max(share.grown, beyond);
      } else {
        contending.addFirst(share);
      }
    } else {
      share.waiting.add(new Waiter(window, bytes));
    }
    grant(share);
    return false;
  }

  /** Whether claims wait for memory of the total. */
  synchronized boolean contested() {
    return !contending.isEmpty();
  }

  /** Claims memory for sending ahead of the client; refused while memory is scarce. */
  synchronized boolean claimAhead(SendWindow<?> window, long bytes) {
    Share share = window.share();
    if (share.bytes + bytes > bounds.connection / 2 || claimed + bytes > bounds.all / 2) {
      return false;
    }
    take(window, bytes);
    return true;
  }

  synchronized void free(SendWindow<?> window, long bytes) {
    take(window, -bytes);
    grant(window.share());
  }

  private void take(SendWindow<?> window, long bytes) {
    claimed += bytes;
    window.share().bytes += bytes;
    window.addInFlight(bytes);
  }

  /** Grants queued claims after a change of one share: in turn, one of each. */
  private void grant(Share changed) {
    if (!changed.waiting.isEmpty()) {
      contending.add(changed);
    }
    while (!contending.isEmpty()) {
      Share share = contending.removeFirst();
      Waiter first = share.waiting.peek();
      if (first == null) {
        share.grown = 0;
        continue;
      }
      if (share.bytes + first.bytes > bounds.connection + share.grown) {
        continue; // it waits for memory of its own connection
      }
      if (claimed + first.bytes > bounds.all) {
        contending.addFirst(share);
        return;
      }
      take(first.window, first.bytes);
      share.waiting.remove();
      contending.add(share);
      threads.execute(() -> first.window.granted(first.bytes));
    }
  }

  /** The connection whose unread responses are to end soon; null: memory is not scarce. */
  private synchronized @Nullable Share largestIfContested() {
    return contending.isEmpty()
        ? null
        : windows.stream()
            .map(SendWindow::share)
            .max(Comparator.comparingLong(share -> share.bytes))
            .orElse(null);
  }

  private synchronized void grow(Share share) {
    Waiter first = share.waiting.peek();
    if (first != null && !contending.contains(share)) {
      long more = Math.max(first.bytes, bounds.connection / GROWTH_STEPS);
      share.grown = Math.min(bounds.connection, share.grown + more);
      grant(share);
    }
  }

  /** Grows the bounds of shares that wait, and ends responses that were unread for too long. */
  void sweep() {
    Set<Share> shares = Collections.newSetFromMap(new IdentityHashMap<>());
    windows.forEach(window -> shares.add(window.share()));
    shares.forEach(this::grow);
    Share largest = largestIfContested();
    for (SendWindow<?> window : windows) {
      boolean largestContested = window.share() == largest;
      window.endIfUnread(largestContested ? bounds.contested : bounds.unread, largestContested);
      if (largest != null) {
        window.endTurn();
      }
    }
  }

  private void sweepLater() {
    CompletableFuture.delayedExecutor(SWEEP_SECONDS, TimeUnit.SECONDS)
        .execute(
            () -> {
              try {
                sweep();
              } finally {
                timed.set(false);
                if (!windows.isEmpty() && timed.compareAndSet(false, true)) {
                  sweepLater();
                }
              }
            });
  }
}
