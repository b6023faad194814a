package io.tensorhold.simulation;

import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.OpenOption;
import java.nio.file.Path;
import java.nio.file.attribute.FileAttribute;
import java.util.Set;
import org.rocksdb.Options;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/** Opens files and databases that are closed when their process is killed. */
public final class SimulatedNatives {
  private SimulatedNatives() {}

  /** Replaces the method of {@link FileChannel}. */
  public static FileChannel open(Path path, OpenOption... options) throws IOException {
    return closedLater(FileChannel.open(path, options));
  }

  /** Replaces the method of {@link FileChannel}. */
  public static FileChannel open(
      Path path, Set<? extends OpenOption> options, FileAttribute<?>... attributes)
      throws IOException {
    return closedLater(FileChannel.open(path, options, attributes));
  }

  private static FileChannel closedLater(FileChannel file) {
    Host.current().closeLater(file);
    return file;
  }

  /**
   * Replaces the method of {@link RocksDB}. Its own compactions are off: they run in real time, and
   * would decide which files a copy of a replica has. The server merges files itself then.
   */
  public static RocksDB open(Options options, String path) throws RocksDBException {
    RocksDB database = RocksDB.open(options.setDisableAutoCompactions(true), path);
    Host.current()
        .closeLater(
            () -> {
              if (database.isOwningHandle()) {
                database.close();
              }
            });
    return database;
  }
}
