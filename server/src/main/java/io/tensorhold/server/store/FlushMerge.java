package io.tensorhold.server.store;

import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import org.rocksdb.CompactionOptions;
import org.rocksdb.CompressionType;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/**
 * Merges the newest files of flushes where RocksDB has not come to it.
 *
 * <p>RocksDB's compactions get the processor time that lookups and pushes leave. On a machine that
 * is always busy that may be none: the files would grow in number, each with its own copy of what
 * was pushed, and a lookup asks the filter of each. So a thread of ordinary priority merges them.
 */
final class FlushMerge {
  /** Number of files that flushes may leave. RocksDB compacts them earlier if it can. */
  static final int MOST = 12;

  private FlushMerge() {}

  /**
   * Merges files, on this thread, if there are too many: those after the last damaged one.
   *
   * @param most bytes of the files that are merged
   */
  static void run(RocksDB rocks, Set<String> damaged, long most) throws RocksDBException {
    if (files(rocks) < MOST) {
      return;
    }
    List<String> merged = choose(newest(rocks, damaged), most);
    if (merged.isEmpty()) {
      return;
    }
    try (CompactionOptions options = new CompactionOptions()) {
      options.setCompression(CompressionType.NO_COMPRESSION);
      var _ = rocks.compactFiles(options, merged, 0, -1, null);
    }
  }

  /** Compacts files into the last level, on this thread. */
  static void rewrite(RocksDB rocks, List<LiveFileMetaData> files) throws RocksDBException {
    try (CompactionOptions options = new CompactionOptions()) {
      options.setCompression(CompressionType.NO_COMPRESSION);
      options.setOutputFileSizeLimit(RocksDbResources.TARGET_FILE_BYTES);
      List<String> names = files.stream().map(file -> file.fileName().substring(1)).toList();
      var _ = rocks.compactFiles(options, names, rocks.numberLevels() - 1, -1, null);
    }
  }

  /** Whether a merge has twice as many files to begin with as flushes may leave. */
  static boolean isBehind(RocksDB rocks, Set<String> damaged) throws RocksDBException {
    return files(rocks) >= 2 * MOST
        && choose(newest(rocks, damaged), Long.MAX_VALUE).size() >= 2 * MOST;
  }

  private static int files(RocksDB rocks) throws RocksDBException {
    return Integer.parseInt(rocks.getProperty("rocksdb.num-files-at-level0"));
  }

  /** The files of flushes, the newest first, down to one that is damaged or being compacted. */
  private static List<LiveFileMetaData> newest(RocksDB rocks, Set<String> damaged) {
    List<LiveFileMetaData> files = new ArrayList<>();
    for (LiveFileMetaData file : rocks.getLiveFilesMetaData()) {
      if (file.level() == 0
          && (file.beingCompacted() || damaged.contains(file.fileName().substring(1)))) {
        break;
      }
      if (file.level() == 0) {
        files.add(file);
      }
    }
    return files;
  }

  /**
   * The most files of which none has more than half of the bytes: so what was flushed is written
   * again only into a file of twice the size.
   */
  private static List<String> choose(List<LiveFileMetaData> newest, long most) {
    long bytes = 0;
    long largest = 0;
    int count = 0;
    for (int i = 0; i < newest.size(); i++) {
      bytes += newest.get(i).size();
      largest = Math.max(largest, newest.get(i).size());
      count = largest <= bytes / 2 && bytes <= most ? i + 1 : count;
    }
    return newest.size() < MOST
        ? List.of()
        : newest.subList(0, count).stream().map(file -> file.fileName().substring(1)).toList();
  }
}
