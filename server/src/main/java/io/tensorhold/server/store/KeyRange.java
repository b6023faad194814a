package io.tensorhold.server.store;

import io.tensorhold.server.base.IdRanges;
import java.util.ArrayList;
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
      parameters.forEach(
          (first, last) -> {
            KeyRange range = new KeyRange(StoreKeys.first(kind, first), StoreKeys.end(kind, last));
            if (range.isStored(rocks)) {
              stored.add(range);
            }
          });
    }
    return stored;
  }

  private boolean isStored(RocksDB rocks) {
    try (Slice to = new Slice(end);
        ReadOptions read = new ReadOptions().setIterateUpperBound(to).setFillCache(false);
        RocksIterator at = rocks.newIterator(read)) {
      at.seek(from);
      if (!at.isValid()) {
        at.status();
        return false;
      }
      return true;
    } catch (RocksDBException damaged) {
      return true; // deleting it does no harm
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
      List<KeyRange> left = ranges.stream().filter(range -> range.isStored(rocks)).toList();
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
