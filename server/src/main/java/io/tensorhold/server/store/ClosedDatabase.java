package io.tensorhold.server.store;

import java.nio.file.Path;
import java.util.OptionalLong;
import java.util.function.ToLongFunction;
import org.rocksdb.Options;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/**
 * Reads a database without changing its files.
 *
 * <p>RocksDB takes a MANIFEST that ends early for a torn write. Opened for writing, it deletes all
 * table files that the missing part has named, which may be the only copy of the data.
 */
public final class ClosedDatabase {
  /** As much of the state record as has the applied index. */
  private static final int HEAD_BYTES = 64;

  private ClosedDatabase() {}

  /**
   * Log index of the last flush: −1 if there was none, empty if it can't be read.
   *
   * @param indexOf takes the beginning of the state record
   */
  public static OptionalLong flushedIndex(
      Path directory, RocksDbResources shared, ToLongFunction<byte[]> indexOf) {
    byte[] head = new byte[HEAD_BYTES];
    try (Options options = shared.options().setCreateIfMissing(false);
        RocksDB opened = RocksDB.openReadOnly(options, directory.toString());
        ReadOptions read = new ReadOptions().setFillCache(false)) {
      boolean found = opened.get(read, StoreKeys.STATE, head) != RocksDB.NOT_FOUND;
      return OptionalLong.of(found ? indexOf.applyAsLong(head) : -1);
    } catch (RocksDBException reportedWhenItIsOpened) {
      return OptionalLong.empty();
    }
  }
}
