package io.tensorhold.server.store;

import io.tensorhold.server.base.IdRanges;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.rocksdb.FlushOptions;
import org.rocksdb.Range;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;
import org.rocksdb.RocksIterator;
import org.rocksdb.SizeApproximationFlag;
import org.rocksdb.Slice;
import org.rocksdb.WriteOptions;

/**
 * Keys of one kind, from one up to another, that are deleted without being read. Files that have no
 * other keys go at once; in others the range is marked as deleted, and RocksDB removes it when it
 * compacts them.
 */
@SuppressWarnings("ArrayRecordComponent") // keys on their way to RocksDB, never compared
record KeyRange(byte[] from, byte[] end) {
  private static final byte[] KINDS = {
    StoreKeys.BLOCK, StoreKeys.ROW, StoreKeys.KEPT_ROW, StoreKeys.KEPT
  };

  /** Of the keys of parameters' blocks and rows, the ranges in which a database has any. */
  static List<KeyRange> stored(RocksDB rocks, IdRanges parameters) {
    List<KeyRange> stored = new ArrayList<>();
    for (byte kind : KINDS) {
      List<KeyRange> all = new ArrayList<>();
      parameters.forEach(
          (first, last) ->
              all.add(new KeyRange(StoreKeys.first(kind, first), StoreKeys.end(kind, last))));
      stored.addAll(storedAmong(rocks, all));
    }
    return stored;
  }

  /**
   * Of ranges in order, those that have keys. A seek reads the next block of each file, however far
   * behind the range that is; one iterator for all reads each block once at most.
   */
  private static List<KeyRange> storedAmong(RocksDB rocks, List<KeyRange> ranges) {
    if (ranges.isEmpty()) {
      return ranges;
    }
    List<KeyRange> stored = new ArrayList<>();
    try (Slice to = new Slice(ranges.getLast().end);
        ReadOptions read = new ReadOptions().setIterateUpperBound(to).setFillCache(false);
        RocksIterator at = rocks.newIterator(read)) {
      for (KeyRange range : ranges) {
        if (!at.isValid() || Arrays.compareUnsigned(at.key(), range.from) < 0) {
          at.seek(range.from);
        }
        if (at.isValid()) {
          if (Arrays.compareUnsigned(at.key(), range.end) < 0) {
            stored.add(range);
          }
        } else if (hasFailed(at)) {
          stored.add(range); // deleting it does no harm
        } else {
          break;
        }
      }
    }
    return stored;
  }

  private static boolean hasFailed(RocksIterator at) {
    try {
      at.status();
      return false;
    } catch (RocksDBException damaged) {
      return true;
    }
  }

  /** Size of the range in the table files, deleted or not, as RocksDB estimates it. */
  long bytes(RocksDB rocks) {
    try (Slice first = new Slice(from);
        Slice to = new Slice(end)) {
      List<Range> range = List.of(new Range(first, to));
      return rocks.getApproximateSizes(range, SizeApproximationFlag.INCLUDE_FILES)[0];
    }
  }

  /**
   * Deletes ranges, which are in order, durably. A file of several deletions is compacted with all
   * that lies between them, so only neighbours share one.
   */
  static void delete(RocksDB rocks, List<KeyRange> ranges) throws RocksDBException {
    List<byte[]> bounds = new ArrayList<>();
    ranges.forEach(range -> bounds.addAll(List.of(range.from, range.end)));
    rocks.deleteFilesInRanges(rocks.getDefaultColumnFamily(), bounds, false);
    try (WriteOptions write = new WriteOptions().setDisableWAL(true);
        FlushOptions flush = new FlushOptions().setWaitForFlush(true)) {
      List<KeyRange> left = storedAmong(rocks, ranges);
      for (int next = 0; next < left.size(); ) {
        KeyRange first = left.get(next);
        do {
          rocks.deleteRange(write, left.get(next).from, left.get(next).end);
        } while (++next < left.size() && first.isNear(left.get(next), rocks));
        rocks.flush(flush);
      }
    }
  }

  private boolean isNear(KeyRange later, RocksDB rocks) {
    return from[0] == later.from[0]
        && new KeyRange(/* from= */ end, /* end= */ later.from).bytes(rocks)
            < RocksDbResources.TARGET_FILE_BYTES;
  }
}
