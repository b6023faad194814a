package io.tensorhold.server.raft.statemachine;

import java.util.Arrays;
import java.util.function.Supplier;

/**
 * The memory for blocks and rows, divided among the shards of a server. Shares are equal, but
 * shards that need little lend most of theirs to those that can use more.
 *
 * <p>The shares never exceed the budget together, and one grows only by what others have given
 * back. Thread-safe.
 */
public final class MemoryBudget {
  /** A shard that uses more than this part of its share can use more: dirty blocks go early. */
  private static final double FULL = 1.0 / 8;

  /** Part of an equal share that a shard keeps in any case. */
  private static final int KEPT = 4;

  /** Cached blocks of all shards: a quarter of the heap, at some 256 bytes for each. */
  private static final long BLOCKS = Runtime.getRuntime().maxMemory() / 4 / 256;

  private final long bytes;
  private final Supplier<long[]> usage;
  private volatile long[] shares;
  private volatile int held;

  /**
   * A budget in equal shares.
   *
   * @param usage bytes that each shard uses; negative if the server does not hold it
   */
  public MemoryBudget(long bytes, int shards, Supplier<long[]> usage) {
    this.bytes = bytes;
    this.usage = usage;
    this.shares = new long[shards];
    Arrays.fill(shares, bytes / shards);
    this.held = shards;
  }

  /** Number of shards among which the budget was divided last; at least 1. */
  public int shards() {
    return held;
  }

  /** Number of blocks that a shard may cache, however small they are. */
  long mostBlocks() {
    return BLOCKS / held;
  }

  /**
   * Bytes for a shard now. One that is new here has no share yet, and begins with what it would
   * keep in any case: with none, it would be flushed after every entry.
   */
  long of(int shard) {
    return Math.max(shares[shard], bytes / shares.length / KEPT);
  }

  /** Divides the budget anew. A shard that uses more than its new share must give it back. */
  public void divide() {
    divide(usage.get());
  }

  private synchronized void divide(long[] used) {
    held = Math.max(1, (int) Arrays.stream(used).filter(own -> own >= 0).count());
    long[] wanted = wanted(used);
    long[] next = new long[used.length];
    long free = bytes;
    int growing = 0;
    for (int i = 0; i < used.length; i++) {
      next[i] = Math.min(shares[i], wanted[i]);
      free -= Math.max(next[i], used[i]);
      growing += wanted[i] > next[i] ? 1 : 0;
    }
    for (int i = 0; i < used.length; i++) {
      if (wanted[i] > next[i]) {
        long more = Math.clamp(free / growing--, 0, wanted[i] - next[i]);
        next[i] += more;
        free -= more;
      }
    }
    shares = next;
  }

  /** Shares that would be right if all memory could be moved at once. */
  private long[] wanted(long[] used) {
    long[] needs = new long[used.length];
    for (int i = 0; i < used.length; i++) {
      boolean more = used[i] > FULL * shares[i];
      long need = Math.max(bytes / held / KEPT, (long) (used[i] / FULL));
      needs[i] = used[i] < 0 ? 0 : more ? Long.MAX_VALUE : need;
    }
    long level = level(needs);
    long left = bytes;
    for (int i = 0; i < used.length; i++) {
      needs[i] = Math.min(needs[i], level);
      left -= needs[i];
    }
    for (int i = 0; i < used.length; i++) {
      needs[i] += used[i] < 0 ? 0 : left / held;
    }
    return needs;
  }

  /** The highest share, so that those who need less get that, and the sum fits (max-min fair). */
  private long level(long[] needs) {
    long[] rising = needs.clone();
    Arrays.sort(rising);
    long left = bytes;
    for (int i = 0; i < rising.length; i++) {
      long equal = left / (rising.length - i);
      if (rising[i] > equal) {
        return equal;
      }
      left -= rising[i];
    }
    return Long.MAX_VALUE;
  }
}
