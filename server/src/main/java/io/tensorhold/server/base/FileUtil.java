package io.tensorhold.server.base;

import java.io.IOException;
import java.io.OutputStream;
import java.io.RandomAccessFile;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.Comparator;
import java.util.List;
import java.util.stream.Stream;

/** Operations on files and directories that the JDK lacks. */
public final class FileUtil {
  private FileUtil() {}

  /** Writes the content of a file. */
  public interface Content {
    void writeTo(OutputStream out) throws IOException;
  }

  /**
   * The files in a directory, by name; none only if there certainly is no such directory. Logs are
   * truncated and deleted for what they lack, so a failure of the disk must not look like that.
   */
  public static List<Path> list(Path directory) throws IOException {
    try {
      if (!Files.readAttributes(directory, BasicFileAttributes.class).isDirectory()) {
        return List.of();
      }
    } catch (NoSuchFileException none) {
      return List.of();
    }
    try (Stream<Path> files = Files.list(directory)) {
      return files.sorted().toList();
    }
  }

  /** Deletes a directory and what is in it, if it exists. */
  public static void delete(Path tree) throws IOException {
    if (Files.exists(tree)) {
      try (Stream<Path> all = Files.walk(tree)) {
        for (Path path : all.sorted(Comparator.reverseOrder()).toList()) {
          Files.deleteIfExists(path);
        }
      }
    }
  }

  /** Creates a directory and those above it durably, unless it exists. */
  public static Path createDirectories(Path directory) throws IOException {
    Path parent = directory.toAbsolutePath().getParent();
    if (parent != null && !Files.isDirectory(directory)) {
      createDirectories(parent);
      Files.createDirectories(directory);
      force(parent);
    }
    return directory;
  }

  /** Fsyncs a file, or the names in a directory. */
  public static void force(Path path) throws IOException {
    try (FileChannel channel = FileChannel.open(path, StandardOpenOption.READ)) {
      channel.force(true);
    }
  }

  /**
   * Writes a range of a file again as it is, and fsyncs it. After a failed fsync Linux keeps the
   * pages in its cache as clean ones: they can be read, and no later fsync writes them.
   */
  public static void rewrite(Path file, long from, long to) throws IOException {
    try (RandomAccessFile data = new RandomAccessFile(file.toFile(), "rw")) {
      byte[] buffer = new byte[64 << 10];
      long end = Math.min(to, data.length());
      for (long at = from; at < end; at += buffer.length) {
        int bytes = (int) Math.min(buffer.length, end - at);
        data.seek(at);
        data.readFully(buffer, 0, bytes);
        data.seek(at);
        data.write(buffer, 0, bytes);
      }
    }
    force(file);
  }

  /** Renames a file or directory durably. */
  public static void move(Path from, Path to) throws IOException {
    Files.move(from, to, StandardCopyOption.ATOMIC_MOVE);
    force(to.toAbsolutePath().getParent());
  }

  /** Replaces a file atomically and durably. */
  public static void replace(Path file, Content content) throws IOException {
    Path fresh = DataFiles.temporary(file);
    try (OutputStream out = Files.newOutputStream(fresh)) {
      content.writeTo(out);
    }
    force(fresh);
    move(fresh, file);
  }
}
