package io.tensorhold.server.app;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.channels.FileLock;
import java.nio.channels.OverlappingFileLockException;
import java.nio.file.DirectoryNotEmptyException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The state of a data directory before a start, so that a refused first start can be undone. */
final class DirectoryBeforeStart {
  private static final Logger log = LoggerFactory.getLogger(DirectoryBeforeStart.class);

  private final DataFiles files;
  private final boolean isNew;

  /** What a start creates: the data directory, then its parents. */
  private final List<Path> missing = new ArrayList<>();

  /** Of the directory, and of its entries that have names of the server's. */
  private final Map<Path, Integer> modes = new HashMap<>();

  /** Whether {@link #modes} is complete; if not, nothing is deleted. */
  private boolean known = true;

  DirectoryBeforeStart(Path path) {
    Path one = path.toAbsolutePath().normalize(); // "new/../old" is missing until new is created
    files = new DataFiles(one);
    isNew = !Files.exists(files.identity());
    while (one != null && Files.notExists(one, LinkOption.NOFOLLOW_LINKS)) {
      missing.add(one);
      one = one.getParent();
    }
    try {
      if (missing.isEmpty()) {
        modes.put(files.directory(), DataDirectory.mode(files.directory()));
        for (Path entry : ownEntries()) {
          modes.put(entry, DataDirectory.mode(entry));
        }
      }
    } catch (IOException e) {
      known = false;
    }
  }

  /** Whether no server had run there. */
  boolean isNew() {
    return isNew;
  }

  private List<Path> ownEntries() throws IOException {
    return FileUtil.list(files.directory()).stream().filter(files::isOwn).toList();
  }

  /** Deletes what the start has created, and restores modes, unless a server has the directory. */
  void restore() {
    Path path = files.directory();
    if (!isNew || !known || !Files.isDirectory(path) || !Files.isWritable(path)) {
      return;
    }
    try (FileChannel file =
            FileChannel.open(files.lock(), StandardOpenOption.CREATE, StandardOpenOption.WRITE);
        FileLock lock = file.tryLock()) {
      if (lock == null || Files.exists(files.identity())) {
        return;
      }
      for (Path entry : ownEntries()) {
        if (!modes.containsKey(entry) && !entry.equals(files.create())) {
          FileUtil.delete(entry);
        }
      }
      for (Map.Entry<Path, Integer> before : modes.entrySet()) {
        if (DataDirectory.mode(before.getKey()) != before.getValue()) {
          Files.setAttribute(before.getKey(), "unix:mode", before.getValue());
        }
      }
      for (Path created : missing) {
        Files.delete(created);
      }
    } catch (DirectoryNotEmptyException e) {
      // Somebody else uses it by now.
    } catch (IOException | OverlappingFileLockException e) {
      log.warn("what this start has created in {} can't be deleted: {}", path, e.toString());
    }
  }
}
