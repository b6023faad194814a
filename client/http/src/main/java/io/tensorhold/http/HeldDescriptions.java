package io.tensorhold.http;

import io.tensorhold.client.TensorholdException;
import java.util.IdentityHashMap;
import org.jspecify.annotations.Nullable;

/**
 * A budget for descriptions of models that long work, such as a download, keeps on the heap. Each
 * counts once, for the client that held it first. Nobody waits for a share, since that would keep
 * the description too. Thread-safe.
 */
final class HeldDescriptions {
  private static final class Held {
    private final Object client;
    private final long bytes;
    private final long model;
    private int holders;

    Held(Object client, long model, long bytes) {
      this.model = model;
      this.client = client;
      this.bytes = bytes;
    }
  }

  private final long budget;
  private final Shares shares;
  private final IdentityHashMap<Object, Held> held = new IdentityHashMap<>();
  private long refusals;

  /** A budget of some bytes of the heap. */
  HeldDescriptions(long budget) {
    this.budget = budget;
    this.shares = new Shares(budget);
  }

  /** The answer to a request for which there is no space. */
  static TensorholdException busy() {
    return new TensorholdException(
        "UNAVAILABLE",
        "too many revisions with many tensors are being sent: try again later, or raise"
            + " TENSORHOLD_HEAP of the server");
  }

  /** What a description takes of a client's share: the largest can be held, too. */
  private long counted(long bytes) {
    return Math.min(bytes, budget / 3);
  }

  /**
   * Whether a description may be made. Those that are larger than they count must fit the budget
   * together, unless they are of one model, and so share most of their objects.
   */
  synchronized boolean admits(long model, long bytes) {
    boolean fits = fits(model, bytes);
    refusals += fits ? 0 : 1;
    return fits;
  }

  private boolean fits(long model, long bytes) {
    long others =
        held.values().stream()
            .filter(one -> one.model != model && one.bytes > counted(one.bytes))
            .mapToLong(one -> one.bytes)
            .sum();
    return bytes == counted(bytes) || others == 0 || others + bytes <= budget;
  }

  /**
   * How often {@link #admits} has refused, if a snapshot is large enough to be a cause; else 0.
   * Work that nobody waits for ends when this grows.
   */
  synchronized long refusals(Snapshot beside) {
    return beside.heapBytes() > counted(beside.heapBytes()) ? refusals : 0;
  }

  /** Counts a snapshot until the result is closed; null if the client's share is used up. */
  Exchange.@Nullable Taken hold(Object client, Snapshot snapshot) {
    return hold(client, snapshot, snapshot.model().id(), snapshot.heapBytes());
  }

  synchronized Exchange.@Nullable Taken hold(
      Object client, Object description, long model, long bytes) {
    Held one = held.get(description);
    if (one == null) {
      if (!fits(model, bytes) || !shares.take(client, counted(bytes))) {
        return null;
      }
      one = new Held(client, model, bytes);
      held.put(description, one);
    }
    one.holders++;
    return () -> release(description);
  }

  private synchronized void release(Object description) {
    Held one = held.get(description);
    if (--one.holders == 0) {
      held.remove(description);
      shares.free(one.client, counted(one.bytes));
    }
  }
}
