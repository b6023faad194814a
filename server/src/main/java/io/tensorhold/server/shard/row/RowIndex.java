package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.OffHeap;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;

/**
 * Hash index from keys to slots, outside the heap: open addressing with linear probing over pairs
 * of key and slot + 1 with 16 bytes, deletion by shifting back (Knuth, vol. 3, 6.4 R), and a load
 * of at most two thirds, so that a lookup usually reads one cache line.
 *
 * <p>Its hash is MurmurHash3's 64-bit finalizer, which is independent of the one that chooses a
 * key's shard: with that one, the keys of a shard would cluster.
 */
final class RowIndex {
  static final int ABSENT = -1;

  private static final int ENTRY_BYTES = 16;
  private static final int LEAST = 8;
  private static final ValueLayout.OfLong LONG = ValueLayout.JAVA_LONG_UNALIGNED;

  private MemorySegment entries = empty(LEAST);
  private int mask = LEAST - 1;
  private int size;

  private static MemorySegment empty(int entries) {
    return OffHeap.allocate((long) ENTRY_BYTES * entries).fill((byte) 0);
  }

  private long key(int at) {
    return entries.get(LONG, (long) ENTRY_BYTES * at);
  }

  private int slot(int at) {
    return (int) entries.get(LONG, (long) ENTRY_BYTES * at + Long.BYTES) - 1;
  }

  private void set(int at, long key, int slot) {
    entries.set(LONG, (long) ENTRY_BYTES * at, key);
    entries.set(LONG, (long) ENTRY_BYTES * at + Long.BYTES, slot + 1L);
  }

  /** The slot of a key, or {@link #ABSENT}. */
  int find(long key) {
    return find(key, hash(key) & mask);
  }

  private int find(long key, int home) {
    int at = home;
    while (true) {
      int slot = slot(at);
      if (slot == ABSENT || key(at) == key) {
        return slot;
      }
      at = (at + 1) & mask;
    }
  }

  /**
   * Looks up keys side by side (group prefetching): all are hashed, then their first entries are
   * loaded at once, then compared. Returns the sum of {@link OffHeap#touch}.
   */
  long find(long[] keys, int from, int to, int[] slots) {
    long first = entries.asSlice(0, ENTRY_BYTES).address(); // throws if it is closed
    long[] addresses = new long[to - from];
    for (int i = from; i < to; i++) {
      slots[i] = hash(keys[i]) & mask;
      // The last entry has none behind it.
      addresses[i - from] = first + (long) ENTRY_BYTES * Math.min(slots[i], mask - 1);
    }
    long sum = OffHeap.touch(addresses, addresses.length, 2 * ENTRY_BYTES);
    for (int i = from; i < to; i++) {
      slots[i] = find(keys[i], slots[i]);
    }
    return sum;
  }

  /** Adds a new key. */
  void put(long key, int slot) {
    if (3L * (size + 1) > 2L * (mask + 1)) {
      resize(2 * (mask + 1L));
    }
    size++;
    place(key, slot);
  }

  private void place(long key, int slot) {
    int at = hash(key) & mask;
    while (slot(at) != ABSENT) {
      at = (at + 1) & mask;
    }
    set(at, key, slot);
  }

  /** Shrinks a table that is mostly empty. */
  void shrink() {
    long places = mask + 1L;
    while (places > LEAST && 4L * size < places) {
      places /= 2;
    }
    if (places <= mask) {
      resize(places);
    }
  }

  private void resize(long places) {
    MemorySegment old = entries;
    entries = empty(Math.toIntExact(places));
    mask = (int) places - 1;
    for (long at = 0; at < old.byteSize(); at += ENTRY_BYTES) {
      int slot = (int) old.get(LONG, at + Long.BYTES) - 1;
      if (slot != ABSENT) {
        place(old.get(LONG, at), slot);
      }
    }
    OffHeap.free(old);
  }

  /** Removes a key, which must exist. */
  void remove(long key) {
    int hole = hash(key) & mask;
    while (key(hole) != key || slot(hole) == ABSENT) {
      hole = (hole + 1) & mask;
    }
    for (int at = (hole + 1) & mask; slot(at) != ABSENT; at = (at + 1) & mask) {
      int home = hash(key(at)) & mask;
      if (((at - home) & mask) >= ((at - hole) & mask)) {
        set(hole, key(at), slot(at));
        hole = at;
      }
    }
    set(hole, 0, ABSENT);
    size--;
  }

  private static int hash(long key) {
    long h = key;
    h = (h ^ (h >>> 33)) * 0xff51afd7ed558ccdL;
    h = (h ^ (h >>> 33)) * 0xc4ceb9fe1a85ec53L;
    return (int) (h ^ (h >>> 33));
  }

  long bytes() {
    return entries.byteSize();
  }

  /** Frees the memory; there are no lookups afterwards. */
  void close() {
    OffHeap.free(entries);
    entries = MemorySegment.NULL;
  }
}
