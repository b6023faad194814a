package io.tensorhold.server.shard.row;

import java.util.Arrays;
import java.util.function.LongConsumer;

/**
 * The lowest keys of a set, from some key on. Cached rows are in no order, and their keys can be
 * far more than the heap holds: so they are sorted a window at a time, each by a pass over all.
 *
 * @param keys ascending and distinct; empty only if the set has no more
 * @param last key that the window covers; the largest long if it reaches the end of the set
 */
@SuppressWarnings("ArrayRecordComponent") // read in a loop, and never changed
record KeyWindow(long[] keys, long last) {
  /** Keys that a flush or checkpoint of a shard holds. */
  static final int OF_FLUSH = partOfHeap(32);

  /** Keys that a scan holds; 16 scans run at once. */
  static final int OF_SCAN = partOfHeap(96);

  static final KeyWindow END = new KeyWindow(new long[0], Long.MAX_VALUE);

  private static int partOfHeap(int parts) {
    return Math.clamp(Runtime.getRuntime().maxMemory() / parts / Long.BYTES, 1, 1 << 24);
  }

  boolean isLast() {
    return last == Long.MAX_VALUE;
  }

  /** Takes the keys of a set in any order, each up to three times: once for each layer. */
  static final class Builder implements LongConsumer {
    private static final int SAMPLES = 32;

    private final long from;
    private final long[] keys;
    private long last = Long.MAX_VALUE;
    private int count;

    /** A window of up to {@code most} keys, and about half as many or more if the set has them. */
    Builder(long from, long most) {
      this.from = from;
      this.keys = new long[Math.toIntExact(Math.max(SAMPLES, most))];
    }

    @Override
    public void accept(long key) {
      if (key >= from && key <= last) {
        if (count == keys.length) {
          dropUpperHalf();
        }
        if (key <= last) {
          keys[count++] = key;
        }
      }
    }

    private void dropUpperHalf() {
      long[] sample = new long[SAMPLES];
      Arrays.setAll(sample, i -> keys[i * (count / SAMPLES)]);
      Arrays.sort(sample);
      last = sample[SAMPLES / 2];
      count = 0;
      for (long key : keys) {
        if (key <= last) {
          keys[count++] = key;
        }
      }
    }

    KeyWindow build() {
      Arrays.sort(keys, 0, count);
      int distinct = 0;
      for (int i = 0; i < count; i++) {
        if (distinct == 0 || keys[i] != keys[distinct - 1]) {
          keys[distinct++] = keys[i];
        }
      }
      return new KeyWindow(distinct == keys.length ? keys : Arrays.copyOf(keys, distinct), last);
    }
  }
}
