package io.tensorhold.server.store;

import java.util.ArrayList;
import java.util.List;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/**
 * Joins small files of blocks. New blocks get a file of their own with each flush, however few they
 * are. It overlaps no other, so RocksDB would never compact it.
 */
final class SmallFiles {
  /** Number of neighbours that are joined. */
  static final int RUN = 32;

  private static final long SMALL_BYTES = 1 << 20;

  /** What one call writes at most. */
  static final long MOST_BYTES = 2 * RUN * SMALL_BYTES;

  private SmallFiles() {}

  /** Joins one run of them, on this thread. */
  static void join(RocksDB rocks) throws RocksDBException {
    int last = rocks.numberLevels() - 1;
    if (Integer.parseInt(rocks.getProperty("rocksdb.num-files-at-level" + last)) < RUN) {
      return;
    }
    List<LiveFileMetaData> run = new ArrayList<>();
    for (LiveFileMetaData file : rocks.getLiveFilesMetaData()) { // by level, then by keys
      if (file.level() == last && isSmall(file) && run.size() < 2 * RUN) {
        run.add(file);
      } else if (run.size() >= RUN) {
        break;
      } else {
        run.clear();
      }
    }
    if (run.size() >= RUN) {
      FlushMerge.rewrite(rocks, run);
    }
  }

  private static boolean isSmall(LiveFileMetaData file) {
    return file.size() < SMALL_BYTES
        && file.largestKey()[0] == StoreKeys.BLOCK
        && !file.beingCompacted();
  }
}
