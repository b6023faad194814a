package io.tensorhold.wire.channel;

import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;

/**
 * The order in which connections complete their large requests while memory is short.
 *
 * <p>A request frees its memory only when it is whole. If hundreds were read side by side, the
 * memory would be full before any is. So the connections that came first are read, as many as their
 * requests fit a budget, of which one address has half. One that sends slowly or not at all keeps
 * its place and is read, but takes nothing of the budget meanwhile. Thread-safe.
 */
final class ReadTurns {
  /** A connection is slow unless it sends so many bytes in so much time. */
  static final int PROGRESS_BYTES = 256 << 10;

  static final int PROGRESS_MILLIS = 250;

  private final long budget;
  private final Set<Turn> queue = new LinkedHashSet<>();

  /** The place of one connection. */
  static final class Turn {
    private final Object address;
    private final Runnable wake;
    private long cost;
    private long unnoted;
    private long progressed;
    private volatile long since;
    private volatile boolean waiting;

    /** {@code wake} runs when it waits no more, and must not block. */
    Turn(Object address, Runnable wake) {
      this.address = address;
      this.wake = wake;
    }

    boolean isWaiting() {
      return waiting;
    }

    /** When it began to be read. */
    long since() {
      return since;
    }

    private boolean isSlow(long now) {
      return !waiting && now - progressed > PROGRESS_MILLIS;
    }

    private void begin(long now) {
      if (waiting) {
        waiting = false;
        since = now;
        progressed = now;
        wake.run();
      }
    }
  }

  ReadTurns(long budget) {
    this.budget = budget;
  }

  /**
   * Notes a read, after which the connection may have to wait.
   *
   * @param needed full size of its incomplete requests
   */
  synchronized void read(Turn turn, int bytes, long needed, long now) {
    long cost = Math.clamp(needed, budget / 64, budget / 2);
    boolean changed = cost != turn.cost;
    turn.cost = cost;
    turn.unnoted += bytes;
    if (queue.add(turn)) {
      turn.since = now;
      turn.progressed = now;
      changed = true;
    } else if (turn.unnoted >= PROGRESS_BYTES) {
      changed |= turn.isSlow(now);
      turn.unnoted = 0;
      turn.progressed = now;
    }
    if (changed) {
      assign(now);
    }
  }

  /** Gives up a place. */
  synchronized void leave(Turn turn, long now) {
    if (queue.remove(turn)) {
      turn.begin(now);
      assign(now);
    }
  }

  /** Counts none as slow that is not yet: it is the server that has stopped reading. */
  synchronized void excuse(long now) {
    queue.stream().filter(turn -> !turn.isSlow(now)).forEach(turn -> turn.progressed = now);
  }

  /** Has all connections read, which keep their places. */
  synchronized void openAll(long now) {
    queue.forEach(turn -> turn.begin(now));
  }

  /** Decides anew which connections wait. */
  synchronized void assign(long now) {
    long taken = 0;
    Map<Object, Long> byAddress = new HashMap<>();
    for (Turn turn : queue) {
      if (turn.isSlow(now)) {
        continue;
      }
      // Costs that don't fit count, too, so that small requests don't overtake large ones for ever.
      boolean inShare =
          taken <= budget && byAddress.merge(turn.address, turn.cost, Long::sum) <= budget / 2;
      taken += inShare ? turn.cost : 0;
      if (inShare && taken <= budget) {
        turn.begin(now);
      } else {
        turn.waiting = true;
      }
    }
  }
}
