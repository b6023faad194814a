package io.tensorhold.client.checkpoint;

import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.OverlappingFileLockException;
import java.nio.file.DirectoryIteratorException;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.PosixFilePermission;
import java.util.HashSet;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * A file being written under a temporary name beside its target, which it replaces whole or not at
 * all: {@link #commit} makes it durable and renames it; closing it without leaves no trace.
 */
final class NewFile implements Closeable {
  private static final int WRITE_BYTES = 1 << 20;
  private static final Pattern PART = Pattern.compile("-\\d+-of-\\d+(?=\\.)");

  private final Path target;
  private final Path temporary;
  private final FileChannel channel;

  private NewFile(Path target, Path temporary, FileChannel channel) {
    this.target = target;
    this.temporary = temporary;
    this.channel = channel;
  }

  static NewFile create(Path target) throws IOException {
    Path absolute = target.toAbsolutePath();
    Path folder = absolute.getParent();
    if (folder == null || Files.isDirectory(absolute)) {
      throw new CheckpointException(target, "is a folder; name the file to write");
    }
    if (!Files.isDirectory(folder)) {
      throw new CheckpointException(target, "there is no folder " + folder + " to write it in");
    }
    String prefix = "." + absolute.getFileName() + ".";
    String process = Long.toHexString(ProcessHandle.current().pid()) + "-";
    deleteAbandoned(folder, String.valueOf(absolute.getFileName()), process);
    Path temporary = folder.resolve(prefix + process + System.nanoTime() + ".tmp");
    FileChannel channel =
        FileChannel.open(temporary, StandardOpenOption.CREATE_NEW, StandardOpenOption.WRITE);
    var _ = locked(channel);
    keepPermissions(absolute, temporary);
    return new NewFile(absolute, temporary, channel);
  }

  /**
   * Deletes what killed processes have written for a target, in however many parts: nobody holds
   * its lock. Files of this process are not opened, as closing them would release their locks.
   */
  private static void deleteAbandoned(Path folder, String name, String process) {
    String prefix = Pattern.quote("." + withoutPart(name) + ".");
    Pattern others = Pattern.compile(prefix + "(?!" + process + ")\\p{XDigit}+--?\\d+\\.tmp");
    try (DirectoryStream<Path> files =
        Files.newDirectoryStream(
            folder,
            file -> others.matcher(withoutPart(String.valueOf(file.getFileName()))).matches())) {
      for (Path file : files) {
        try (FileChannel channel =
            FileChannel.open(file, StandardOpenOption.WRITE, LinkOption.NOFOLLOW_LINKS)) {
          if (channel.size() > 0 && locked(channel)) { // an empty one may be about to be locked
            Files.delete(file);
          }
        }
      }
    } catch (IOException | DirectoryIteratorException e) {
      return; // they are another user's, or gone; none is in the way
    }
  }

  /** A file that only its owner could read stays so. */
  private static void keepPermissions(Path replaced, Path temporary) {
    try {
      Set<PosixFilePermission> former = new HashSet<>(Files.getPosixFilePermissions(replaced));
      former.add(PosixFilePermission.OWNER_WRITE); // or it could not be found abandoned
      Files.setPosixFilePermissions(temporary, former);
    } catch (IOException | UnsupportedOperationException e) {
      return; // there is no such file, or the file system has no permissions
    }
  }

  private static String withoutPart(String name) {
    return PART.matcher(name).replaceFirst("");
  }

  /** Takes the lock of a file until its channel is closed; not every file system has locks. */
  private static boolean locked(FileChannel channel) {
    try {
      return channel.tryLock() != null;
    } catch (IOException | OverlappingFileLockException e) {
      return false;
    }
  }

  /** Writes all that {@code data} has left at {@code position}. */
  void write(long position, ByteBuffer data) throws IOException {
    int limit = data.limit();
    long at = position;
    try {
      while (data.position() < limit) {
        data.limit(Math.min(limit, data.position() + WRITE_BYTES));
        at += channel.write(data, at);
      }
    } finally {
      data.limit(limit);
    }
  }

  /** Forces the bytes to disk, still under the temporary name. */
  void force() throws IOException {
    channel.force(true);
  }

  /** Forces the bytes to disk, then the rename, so that a crash leaves the old file or the new. */
  void commit() throws IOException {
    force();
    Files.move(
        temporary, target, StandardCopyOption.ATOMIC_MOVE, StandardCopyOption.REPLACE_EXISTING);
    channel.close(); // with its lock
    force(target.resolveSibling("."));
  }

  /** Puts the names of a folder's files on disk. */
  static void force(Path folder) {
    try (FileChannel channel = FileChannel.open(folder)) {
      channel.force(true);
    } catch (IOException e) {
      // Not every system lets a folder be forced; the file itself is on disk and in place.
      return;
    }
  }

  @Override
  public void close() throws IOException {
    try {
      channel.close();
    } finally {
      Files.deleteIfExists(temporary);
    }
  }
}
