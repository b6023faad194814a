package io.tensorhold.server.shard.metadata;

import static java.lang.foreign.ValueLayout.JAVA_BYTE;

import io.tensorhold.numerics.kernel.CounterRandom;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.OffHeap;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.lang.foreign.MemorySegment;

/**
 * Approximate counts of the recent pushes of a table's keys, with or without rows: a count-min
 * sketch with conservative update, whose counters are halved periodically (Cormode and
 * Muthukrishnan 2005; Estan and Varghese 2002; the halving is TinyLFU's).
 *
 * <p>A key has four counters of four times the window's length, and its count is the least of them:
 * never too low except for the halving, and seldom too high. The sketch depends on the log alone,
 * since every gradient counts, whatever the state of its row: a replay may find rows that are ahead
 * of it.
 *
 * <p>The counters are outside the heap, up to 16 MiB of them, until {@link #close}.
 */
public final class FrequencySketch implements AutoCloseable {
  /** The largest count. */
  public static final int MOST = Limits.ADMISSION_COUNT;

  private static final int PROBES = 4;

  /** Counters that pass through the heap at a time. */
  private static final int CHUNK_BYTES = 4096;

  private final int length;
  private final MemorySegment counters;
  private int sinceHalved;

  /** An empty sketch; the window is a power of two. */
  public FrequencySketch(int window) {
    length = PROBES * window;
    counters = OffHeap.allocate(length).fill((byte) 0);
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
          counters.set(JAVA_BYTE, at(hash, probe), (byte) (least + 1));
        }
      }
    }
    if (++sinceHalved == length / PROBES) {
      sinceHalved = 0;
      for (int i = 0; i < length; i++) {
        counters.set(JAVA_BYTE, i, (byte) ((counters.get(JAVA_BYTE, i) & 0xff) >>> 1));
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
    return ((int) hash + probe * step) & (length - 1);
  }

  private int count(long hash, int probe) {
    return counters.get(JAVA_BYTE, at(hash, probe)) & 0xff;
  }

  /** Size of the sketch of a window. */
  static long bytes(int window) {
    return (long) PROBES * window;
  }

  long bytes() {
    return length;
  }

  void write(DataOutput out) throws IOException {
    out.writeInt(length / PROBES);
    out.writeInt(sinceHalved);
    byte[] chunk = new byte[Math.min(length, CHUNK_BYTES)];
    for (int at = 0; at < length; at += chunk.length) {
      MemorySegment.copy(counters, JAVA_BYTE, at, chunk, 0, chunk.length);
      out.write(chunk);
    }
  }

  public static FrequencySketch of(DataInput in) throws IOException {
    FrequencySketch read = new FrequencySketch(in.readInt());
    read.sinceHalved = in.readInt();
    byte[] chunk = new byte[Math.min(read.length, CHUNK_BYTES)];
    for (int at = 0; at < read.length; at += chunk.length) {
      in.readFully(chunk);
      MemorySegment.copy(chunk, 0, read.counters, JAVA_BYTE, at, chunk.length);
    }
    return read;
  }

  @Override
  public void close() {
    OffHeap.free(counters);
  }
}
