package io.tensorhold.server.store;

import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Collectors;
import org.rocksdb.Options;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/**
 * Files of the compaction or flush that a process was killed in. RocksDB deletes them only after it
 * has written a new MANIFEST, for which they may have left no space.
 */
final class Leftovers {
  private Leftovers() {}

  /** Table files in a database's directory that are no part of it. It is open for reading only. */
  static List<Path> unlisted(Path directory, RocksDB opened) throws IOException {
    List<Path> files = new ArrayList<>(FileUtil.list(directory));
    files.removeIf(file -> !file.toString().endsWith(".sst"));
    files.removeAll(
        opened.getLiveFilesMetaData().stream()
            .map(live -> directory.resolve(live.fileName().substring(1)))
            .collect(Collectors.toSet()));
    return files;
  }

  /**
   * Deletes what opening a closed database would; see {@link ClosedDatabase} for when that is safe.
   *
   * @throws RocksDBException if it can't be read, as when it needs {@link StagedFiles}
   */
  static void delete(Path directory, Path staging, Options options)
      throws RocksDBException, IOException {
    List<Path> files;
    try (RocksDB stored = RocksDB.openReadOnly(options, directory.toString())) {
      files = unlisted(directory, stored);
    }
    // After a loss of power, a MANIFEST without its last record would name some of them.
    FileUtil.force(directory.resolve(Files.readString(directory.resolve("CURRENT")).strip()));
    FileUtil.force(directory);
    files.addAll(FileUtil.list(staging));
    for (Path file : files) {
      Files.deleteIfExists(file);
    }
  }
}
