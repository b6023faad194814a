package io.tensorhold.server.rpc.access;

import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.CatalogState;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A file that exists if the cluster has access control. It holds a catalog index that includes the
 * last change of access that this server has applied. Thread-safe.
 */
final class AccessMarker {
  private static final Logger log = LoggerFactory.getLogger(AccessMarker.class);

  private static final long NO_FILE = -1;

  private final Path file;
  private volatile long index;
  private long stored;
  private long failed = NO_FILE;
  private @Nullable AccessTable followed;

  AccessMarker(Path file) {
    this.file = file;
    this.index = Files.exists(file) ? read(file) : NO_FILE;
    this.stored = index;
  }

  private static long read(Path file) {
    try {
      return Math.max(0, Long.parseLong(Files.readString(file).strip()));
    } catch (IOException | NumberFormatException e) {
      return 0; // servers that join, and earlier releases, leave it empty
    }
  }

  boolean exists() {
    return index != NO_FILE;
  }

  long index() {
    return index;
  }

  /**
   * Raises the index if the table is another one than before, and stores it unless it is on disk.
   *
   * @return false if it can't be written now; the next call tries again
   */
  synchronized boolean follow(CatalogState catalog) {
    AccessTable now = catalog.access(); // first: the index then includes it
    if (now != followed && now.initialized()) {
      index = Math.max(index, catalog.appliedIndex());
    }
    followed = now;
    if (stored < index) {
      try {
        FileUtil.replace(file, out -> out.write((index + "\n").getBytes(StandardCharsets.UTF_8)));
        stored = index;
      } catch (IOException e) {
        if (failed < index) {
          log.warn("{} can't be written, and is tried again: {}", file, e.toString());
        }
        failed = index;
      }
    }
    return stored == index;
  }
}
