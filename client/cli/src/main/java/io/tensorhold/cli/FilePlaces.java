package io.tensorhold.cli;

import java.io.IOException;
import java.nio.file.FileSystemException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.util.Collection;
import java.util.stream.Stream;

/** What a file needs before it is renamed to its place in an existing folder. */
final class FilePlaces {
  private FilePlaces() {}

  /**
   * Fails if a file could not get its name.
   *
   * @param going files that are deleted before, with the folders that they leave empty
   */
  static void require(Path file, Collection<Path> going) throws IOException {
    Path above = file.getParent();
    while (above != null
        && (!Files.exists(above, LinkOption.NOFOLLOW_LINKS) || going.contains(above))) {
      above = above.getParent();
    }
    boolean blocked = above != null && !(Files.isDirectory(above) && Files.isWritable(above));
    if (blocked || isFolderThatStays(file, going)) {
      throw new IOException( // after which a running watch tries again
          "%s is a folder, or in one that can't be written to: move it away; nothing was replaced"
              .formatted(file));
    }
  }

  private static boolean isFolderThatStays(Path file, Collection<Path> going) throws IOException {
    if (!Files.isDirectory(file, LinkOption.NOFOLLOW_LINKS)) {
      return false;
    }
    try (Stream<Path> inside = Files.walk(file)) {
      return inside.anyMatch(one -> going.stream().noneMatch(gone -> gone.startsWith(one)));
    }
  }

  /** Gives a file the permissions of the one that it will replace, if there is any. */
  static void keepPermissions(Path former, Path next) throws IOException {
    try {
      if (Files.isRegularFile(former) && Files.isReadable(former)) {
        Files.setPosixFilePermissions(next, Files.getPosixFilePermissions(former));
      }
    } catch (UnsupportedOperationException | FileSystemException e) {
      // This file system has none.
    }
  }
}
