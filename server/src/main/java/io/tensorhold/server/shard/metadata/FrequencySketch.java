package io.tensorhold.server.shard.metadata;

import io.tensorhold.numerics.kernel.CounterRandom;
import io.tensorhold.server.base.Limits;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;

/**
 * Approximate counts of the recent pushes of a table's keys, with or without rows: a count-min
 * sketch with conservative update, whose counters are halved periodically (Cormode and
 * Muthukrishnan 2005; Estan and Varghese 2002; the halving is TinyLFU's).
 *
 * <p>A key has four counters of four times the window's length, and its count is the least of them:
 * never too low except for the halving, and seldom too high. The sketch depends on the log alone,
 * since every gradient counts, whatever the state of its row: a replay may find rows that are ahead
 * of it.
 */
public final class FrequencySketch {
  /** The largest count. */
  public static final int MOST = Limits.ADMISSION_COUNT;

  private static final int PROBES = 4;

  private final byte[] counters;
  private int sinceHalved;

  /** An empty sketch; the window is a power of two. */
  public FrequencySketch(int window) {
    counters = new byte[PROBES * window];
  }

  /** Counts a push of a key. */
  public void add(long key) {
    long hash = hash(key);
    int least = count(hash, 0);
    for (int probe = 1; probe < PROBES; probe++) {
      least = Math.min(least, count(hash, probe));
    }
    if (least < MOST) {
      for (int probe = 0; probe < PROBES; probe++) {
        if (count(hash, probe) == least) {
          counters[at(hash, probe)] = (byte) (least + 1);
        }
      }
    }
    if (++sinceHalved == counters.length / PROBES) {
      sinceHalved = 0;
      for (int i = 0; i < counters.length; i++) {
        counters[i] = (byte) ((counters[i] & 0xff) >>> 1);
      }
    }
  }

  /** Approximate number of recent pushes of a key. */
  public int of(long key) {
    long hash = hash(key);
    int least = MOST;
    for (int probe = 0; probe < PROBES; probe++) {
      least = Math.min(least, count(hash, probe));
    }
    return least;
  }

  private static long hash(long key) {
    return CounterRandom.seed(key, 0, 0, 0);
  }

  /** Double hashing: two halves of one hash yield all positions. */
  private int at(long hash, int probe) {
    int step = (int) (hash >>> 32) | 1;
    return ((int) hash + probe * step) & (counters.length - 1);
  }

  private int count(long hash, int probe) {
    return counters[at(hash, probe)] & 0xff;
  }

  long bytes() {
    return counters.length;
  }

  void write(DataOutput out) throws IOException {
    out.writeInt(counters.length / PROBES);
    out.writeInt(sinceHalved);
    out.write(counters);
  }

  public static FrequencySketch of(DataInput in) throws IOException {
    FrequencySketch read = new FrequencySketch(in.readInt());
    read.sinceHalved = in.readInt();
    in.readFully(read.counters);
    return read;
  }
}
