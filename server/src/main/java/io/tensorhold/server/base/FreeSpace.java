package io.tensorhold.server.base;

import static java.nio.file.StandardOpenOption.CREATE;
import static java.nio.file.StandardOpenOption.DELETE_ON_CLOSE;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The free bytes of a data directory, whose databases and logs may be on disks of their own.
 *
 * <p>A disk without inodes, or beyond its user's quota, reports bytes that nobody can use. Once
 * {@link #takesFiles} has found that, no disk has any until it ends. Thread-safe.
 */
public final class FreeSpace {
  private static final Logger log = LoggerFactory.getLogger(FreeSpace.class);
  private static final Pattern NO_SPACE = Pattern.compile("No space left|[Qq]uota exceeded");

  /** More than a replica creates when it is opened. */
  private static final int PROBED_FILES = 16;

  private static final long PROBE_NANOS = 500_000_000L;

  private final DataFiles files;
  private volatile boolean refusesFiles;
  private volatile long probedAt;

  public FreeSpace(DataFiles files) {
    this.files = files;
  }

  /** Whether the message of a failure says that a disk is full. */
  public static boolean isLacking(String message) {
    return NO_SPACE.matcher(message).find();
  }

  /** Of the fullest disk. */
  public long least() {
    return leastAfter(0);
  }

  /** Of the fullest disk, once the databases have grown by so many bytes. */
  public long leastAfter(long growth) {
    return Math.min(Math.min(ofDirectory(), ofLogs()), ofDatabases() - growth);
  }

  public long ofDatabases() {
    return of(files.shards());
  }

  public long ofLogs() {
    return of(files.logs());
  }

  public long ofDirectory() {
    return of(files.directory());
  }

  private long of(Path folder) {
    if (refusesFiles && (System.nanoTime() - probedAt < PROBE_NANOS || !takesFiles())) {
      return 0;
    }
    return (Files.isDirectory(folder) ? folder : files.directory()).toFile().getUsableSpace();
  }

  /** Tries whether the disks have space for new files; call it only after a write has failed. */
  public synchronized boolean takesFiles() {
    probedAt = System.nanoTime();
    for (Path folder : List.of(files.logs(), files.shards(), files.directory())) {
      try {
        probe(DataFiles.probe(folder), PROBED_FILES);
      } catch (IOException e) {
        if (isLacking(String.valueOf(e.getMessage()))) {
          if (!refusesFiles) {
            log.warn(
                "the disk of {} has {} bytes free, but takes no new files, and counts as full. It may lack inodes (df -i), or a quota is used up: {}",
                folder,
                folder.toFile().getUsableSpace(),
                e.getMessage());
          }
          refusesFiles = true;
          return false;
        }
      }
    }
    refusesFiles = false;
    return true;
  }

  /** Holds so many files at once. Each loses its name as soon as it is open. */
  private static void probe(Path name, int count) throws IOException {
    try (FileChannel file = FileChannel.open(name, CREATE, WRITE, DELETE_ON_CLOSE)) {
      if (count > 1) {
        probe(name, count - 1);
      } else {
        file.write(ByteBuffer.allocate(1));
      }
    }
  }
}
