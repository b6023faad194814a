package io.tensorhold.server.rpc.call;

import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/**
 * The memory of pushes from their receipt until they are applied, of all streams together.
 *
 * <p>The pushes of one identity to one shard can take as much as they leave free, and always one
 * push. So neither a shard that stands still nor a busy caller stops others. Further pushes wait in
 * the order of their arrival, unread, which stops their streams. Thread-safe.
 */
public final class PushMemory {
  private final long limit;
  private final Duration patience;
  private final Map<Owner, Share> shares = new HashMap<>();

  /** The shares with claims that wait. */
  private final Set<Share> waiting = new LinkedHashSet<>();

  private long taken;

  private record Owner(String identity, int shard) {}

  private static final class Share {
    final Owner owner;
    final Deque<Claim> queue = new ArrayDeque<>(1);
    long bytes;

    Share(Owner owner) {
      this.owner = owner;
    }
  }

  /** The memory of one push, which it has or waits for. */
  public final class Claim {
    private final long bytes;
    private final CountDownLatch granted = new CountDownLatch(1);

    /** Null once it is released. */
    private @Nullable Share share;

    private Claim(Share share, long bytes) {
      this.share = share;
      this.bytes = bytes;
    }

    public boolean isGranted() {
      return granted.getCount() == 0;
    }

    /**
     * Waits until it is granted.
     *
     * @throws Refusal UNAVAILABLE if that takes too long
     */
    public void await() {
      try {
        if (granted.await(patience.toNanos(), TimeUnit.NANOSECONDS)) {
          return;
        }
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      }
      throw new Refusal(
              Reason.UNAVAILABLE,
              "pushes arrive faster than their shard applies them, and have used up its part of the server's %d bytes for them: try again"
                  .formatted(limit))
          .with("limit-name", "pushes-memory")
          .with("limit", limit);
    }

    /** Returns the memory, or stops waiting for it. Further calls do nothing. */
    public void release() {
      end(this);
    }
  }

  /** So many bytes, for which a push waits so long at most. */
  public PushMemory(long limit, Duration patience) {
    this.limit = limit;
    this.patience = patience;
  }

  /** Asks for at least one byte, without waiting. The caller releases the result in any case. */
  public synchronized Claim claim(String identity, int shard, long bytes) {
    Share share = shares.computeIfAbsent(new Owner(identity, shard), Share::new);
    Claim claim = new Claim(share, bytes);
    share.queue.add(claim);
    if (!grant(share)) {
      waiting.add(share);
    }
    return claim;
  }

  /** Grants the first claims that fit; whether none is left. */
  private boolean grant(Share share) {
    for (Claim next = share.queue.peek(); next != null; next = share.queue.peek()) {
      if (share.bytes > 0 && share.bytes + next.bytes > limit - taken - next.bytes) {
        return false;
      }
      share.queue.remove();
      share.bytes += next.bytes;
      taken += next.bytes;
      next.granted.countDown();
    }
    return true;
  }

  private synchronized void end(Claim claim) {
    Share share = claim.share;
    if (share == null) {
      return;
    }
    claim.share = null;
    if (claim.isGranted()) {
      share.bytes -= claim.bytes;
      taken -= claim.bytes;
    } else {
      share.queue.remove(claim);
    }
    waiting.removeIf(this::grant);
    if (share.bytes == 0) {
      shares.remove(share.owner);
    }
  }

  /** Bytes that are granted now. */
  public synchronized long taken() {
    return taken;
  }
}
