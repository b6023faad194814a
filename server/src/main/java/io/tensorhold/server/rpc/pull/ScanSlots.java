package io.tensorhold.server.rpc.pull;

import java.util.Collections;
import java.util.Comparator;
import java.util.LinkedHashSet;
import java.util.Set;
import java.util.function.LongSupplier;

/**
 * Divides a few slots among any number of scans. A scan needs one for its keys and buffers. The
 * next free slot goes to the client that has the fewest, and there to the scan that asked first.
 */
public final class ScanSlots {
  /** Time that a scan may work while others wait. */
  static final long TURN_NANOS = 50_000_000;

  private final int slots;
  private final LongSupplier nanoTime;
  private final Set<Turn> holding = new LinkedHashSet<>();
  private final Set<Turn> waiting = new LinkedHashSet<>();

  /** A scan's place in the queue, and then its slot. Closing it gives up either. */
  final class Turn implements AutoCloseable {
    private final Object client;
    private final Runnable changed;
    private long began;

    private Turn(Object client, Runnable changed) {
      this.client = client;
      this.changed = changed;
    }

    boolean hasSlot() {
      synchronized (ScanSlots.this) {
        return holding.contains(this);
      }
    }

    /** Whether it has had its time, and others wait. */
    boolean isOver() {
      return contended() && nanoTime.getAsLong() - began >= TURN_NANOS;
    }

    @Override
    public void close() {
      synchronized (ScanSlots.this) {
        waiting.remove(this);
        holding.remove(this);
        assign();
      }
    }
  }

  public ScanSlots(int slots, LongSupplier nanoTime) {
    this.slots = slots;
    this.nanoTime = nanoTime;
  }

  /**
   * Queues a scan.
   *
   * @param changed runs when it gets its slot, and when others begin to wait; it must not block
   */
  synchronized Turn request(Object client, Runnable changed) {
    Turn turn = new Turn(client, changed);
    waiting.add(turn);
    assign();
    if (contended()) {
      holding.forEach(holder -> holder.changed.run());
    }
    return turn;
  }

  long now() {
    return nanoTime.getAsLong();
  }

  /** Whether scans wait for a slot. */
  synchronized boolean contended() {
    return !waiting.isEmpty();
  }

  private void assign() {
    while (contended() && holding.size() < slots) {
      Turn next = Collections.min(waiting, Comparator.comparingLong(one -> heldBy(one.client)));
      waiting.remove(next);
      holding.add(next);
      next.began = nanoTime.getAsLong();
      next.changed.run();
    }
  }

  private long heldBy(Object client) {
    return holding.stream().filter(holder -> holder.client.equals(client)).count();
  }
}
