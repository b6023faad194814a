package io.tensorhold.wire;

import java.util.List;

/**
 * Rows of a table by the hashes of their keys, from one hash up to another, both included and
 * compared as unsigned numbers. A range is a part of a table that does not depend on which rows
 * somebody has.
 *
 * @param table id that {@link ShardHash} is computed with
 */
public record RowRange(long table, long from, long to) {
  /** Which of some ascending ranges of one table has a key; -1 if none has. */
  public static int indexOf(List<RowRange> ranges, long key) {
    long hash = ShardHash.hash(ranges.getFirst().table(), key);
    int low = 0;
    int high = ranges.size() - 1;
    while (low <= high) {
      int middle = (low + high) >>> 1;
      if (Long.compareUnsigned(hash, ranges.get(middle).from()) < 0) {
        high = middle - 1;
      } else if (Long.compareUnsigned(hash, ranges.get(middle).to()) > 0) {
        low = middle + 1;
      } else {
        return middle;
      }
    }
    return -1;
  }

  /** Whether the row of a key belongs to it. */
  public boolean contains(long key) {
    long hash = ShardHash.hash(table, key);
    return Long.compareUnsigned(from, hash) <= 0 && Long.compareUnsigned(hash, to) <= 0;
  }
}
