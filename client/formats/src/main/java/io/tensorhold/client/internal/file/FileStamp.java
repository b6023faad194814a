package io.tensorhold.client.internal.file;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.attribute.BasicFileAttributes;
import java.nio.file.attribute.FileTime;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * What changes when a file is written to, replaced or deleted.
 *
 * @param key of the file, whatever its name; null if there is no file, or the system has no keys
 */
public record FileStamp(@Nullable Object key, long bytes, FileTime written) {
  private static final FileStamp MISSING = new FileStamp(null, -1, FileTime.fromMillis(0));

  /** The stamp of what has a name now. */
  public static FileStamp of(Path path) throws IOException {
    try {
      BasicFileAttributes now = Files.readAttributes(path, BasicFileAttributes.class);
      return new FileStamp(now.fileKey(), now.size(), now.lastModifiedTime());
    } catch (NoSuchFileException e) {
      return MISSING;
    }
  }

  /** Whether both are of one file, in whatever states. */
  public boolean isOfSameFile(FileStamp other) {
    return bytes >= 0 && other.bytes >= 0 && Objects.equals(key, other.key);
  }
}
