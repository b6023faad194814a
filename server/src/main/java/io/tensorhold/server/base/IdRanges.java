package io.tensorhold.server.base;

import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.BiConsumer;

/**
 * Set of unsigned 64-bit ids, stored as disjoint ranges: of deleted parameters or versions, which a
 * late command must not restore.
 */
public final class IdRanges {
  private final TreeMap<Long, Long> ranges = new TreeMap<>(Long::compareUnsigned);

  public static boolean between(long first, long id, long last) {
    return Long.compareUnsigned(first, id) <= 0 && Long.compareUnsigned(id, last) <= 0;
  }

  public boolean contains(long id) {
    Map.Entry<Long, Long> before = ranges.floorEntry(id);
    return before != null && Long.compareUnsigned(before.getValue(), id) >= 0;
  }

  /** Whether the set contains an id above this one. */
  public boolean containsAbove(long id) {
    return !ranges.isEmpty() && Long.compareUnsigned(ranges.lastEntry().getValue(), id) > 0;
  }

  public void add(long first, long last) {
    long from = first;
    long to = last;
    Map.Entry<Long, Long> before = ranges.floorEntry(first);
    if (before != null && Long.compareUnsigned(before.getValue() + 1, first) >= 0) {
      from = before.getKey();
      to = max(to, before.getValue());
    }
    Map.Entry<Long, Long> after = ranges.higherEntry(from);
    while (after != null && Long.compareUnsigned(after.getKey(), to + 1) <= 0) {
      to = max(to, after.getValue());
      ranges.remove(after.getKey());
      after = ranges.higherEntry(from);
    }
    ranges.put(from, to);
  }

  public void addAll(IdRanges others) {
    others.ranges.forEach(this::add);
  }

  /** A new set of the ids that another one lacks. */
  public IdRanges without(IdRanges others) {
    IdRanges rest = new IdRanges();
    ranges.forEach((first, last) -> others.addGaps(first, last, rest));
    return rest;
  }

  private void addGaps(long first, long last, IdRanges gaps) {
    long next = first;
    long from = contains(first) ? ranges.floorKey(first) : first;
    for (Map.Entry<Long, Long> range : ranges.subMap(from, true, last, true).entrySet()) {
      if (Long.compareUnsigned(next, range.getKey()) < 0) {
        gaps.add(next, range.getKey() - 1);
      }
      if (Long.compareUnsigned(range.getValue(), last) >= 0) {
        return;
      }
      next = range.getValue() + 1;
    }
    gaps.add(next, last);
  }

  public boolean isEmpty() {
    return ranges.isEmpty();
  }

  /** Calls back with the first and the last id of each range, in order. */
  public void forEach(BiConsumer<Long, Long> consumer) {
    ranges.forEach(consumer);
  }

  private static long max(long a, long b) {
    return Long.compareUnsigned(a, b) > 0 ? a : b;
  }

  public void write(DataOutput out) throws IOException {
    out.writeInt(ranges.size());
    for (Map.Entry<Long, Long> range : ranges.entrySet()) {
      out.writeLong(range.getKey());
      out.writeLong(range.getValue());
    }
  }

  public void read(DataInput in) throws IOException {
    ranges.clear();
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      ranges.put(in.readLong(), in.readLong());
    }
  }
}
