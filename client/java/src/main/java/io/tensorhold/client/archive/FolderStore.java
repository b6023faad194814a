package io.tensorhold.client.archive;

import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.FileAlreadyExistsException;
import java.nio.file.FileSystemException;
import java.nio.file.FileVisitOption;
import java.nio.file.FileVisitResult;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.SimpleFileVisitor;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.UUID;

/**
 * Objects as files of a folder. A file is written under a hidden name and linked to its own when it
 * is on disk, so that what a crash leaves behind is never taken for an object.
 */
final class FolderStore implements ObjectStore {
  private static final String HIDDEN = ".new-";

  private final Path folder;

  FolderStore(Path folder) {
    this.folder = folder.toAbsolutePath();
  }

  @Override
  public boolean create(String name, ByteBuffer content) throws IOException {
    Path target = folder.resolve(name);
    if (Files.exists(target)) {
      return false;
    }
    Path parent = target.resolveSibling(".");
    Files.createDirectories(parent);
    Path hidden = parent.resolve(HIDDEN + UUID.randomUUID());
    try {
      // Not createTempFile, whose files only their owner can read, whatever the umask says.
      try (FileChannel file =
          FileChannel.open(hidden, StandardOpenOption.CREATE_NEW, StandardOpenOption.WRITE)) {
        while (content.hasRemaining()) {
          file.write(content);
        }
        file.force(true);
      }
      link(hidden, target);
    } catch (FileAlreadyExistsException e) {
      return false;
    } catch (FileSystemException e) {
      throw e;
    } catch (IOException e) { // of a write, such as to a full disk, which does not name the file
      throw new IOException("%s can't be written: %s".formatted(target, e.getMessage()), e);
    } finally {
      Files.deleteIfExists(hidden);
    }
    force(parent);
    return true;
  }

  /** A rename would replace what another has created; it must do where there are no links. */
  private static void link(Path hidden, Path target) throws IOException {
    try {
      Files.createLink(target, hidden);
    } catch (FileAlreadyExistsException e) {
      throw e;
    } catch (UnsupportedOperationException | FileSystemException e) {
      Files.move(hidden, target, StandardCopyOption.ATOMIC_MOVE);
    }
  }

  private static void force(Path folder) throws IOException {
    try (FileChannel channel = FileChannel.open(folder, StandardOpenOption.READ)) {
      channel.force(true);
    }
  }

  @Override
  public void read(String name, long offset, ByteBuffer target) throws IOException {
    try (FileChannel file = FileChannel.open(folder.resolve(name), StandardOpenOption.READ)) {
      long at = offset;
      while (target.hasRemaining()) {
        int count = file.read(target, at);
        if (count < 0) {
          throw new EOFException("%s ends at %d".formatted(name, file.size()));
        }
        at += count;
      }
    } catch (NoSuchFileException e) {
      throw new FileNotFoundException(folder.resolve(name) + " is missing");
    }
  }

  @Override
  public List<Entry> list(String prefix) throws IOException {
    List<Entry> entries = new ArrayList<>();
    Path parent = folder.resolve(prefix.substring(0, prefix.lastIndexOf('/') + 1));
    if (Files.notExists(parent, LinkOption.NOFOLLOW_LINKS) || Files.isRegularFile(parent)) {
      return entries;
    }
    Files.walkFileTree(
        parent,
        Set.of(FileVisitOption.FOLLOW_LINKS),
        Integer.MAX_VALUE,
        new SimpleFileVisitor<>() {
          @Override
          public FileVisitResult visitFile(Path file, BasicFileAttributes attributes)
              throws IOException {
            if (attributes.isSymbolicLink()) { // else prune would delete the packs of its manifests
              throw new ArchiveException(
                  folder.toString(),
                  "%s is a link to %s, which can't be read: restore that, or delete the link"
                      .formatted(folder.relativize(file), Files.readSymbolicLink(file)));
            }
            String name = folder.relativize(file).toString();
            if (attributes.isRegularFile()
                && name.startsWith(prefix)
                && !file.getFileName().toString().startsWith(HIDDEN)) {
              entries.add(
                  new Entry(name, attributes.size(), attributes.lastModifiedTime().toInstant()));
            }
            return FileVisitResult.CONTINUE;
          }

          @Override
          public FileVisitResult visitFileFailed(Path file, IOException e) throws IOException {
            if (e instanceof NoSuchFileException) { // another process has deleted it meanwhile
              return FileVisitResult.CONTINUE;
            }
            throw e;
          }
        });
    return entries;
  }

  @Override
  public void delete(String name) throws IOException {
    Path file = folder.resolve(name);
    for (Path part = file.getParent();
        part != null && !part.equals(folder);
        part = part.getParent()) {
      requireNoForeignLink(part);
    }
    Files.deleteIfExists(file);
  }

  /** Whoever may write here could have somebody with more rights delete another archive's packs. */
  private void requireNoForeignLink(Path part) throws IOException {
    if (Files.isSymbolicLink(part)) {
      String owner = Files.getOwner(part, LinkOption.NOFOLLOW_LINKS).getName();
      if (!owner.equals("root") && !owner.equals(System.getProperty("user.name"))) {
        throw new ArchiveException(
            folder.toString(),
            "%s is a link of the user %s, and nothing is deleted through it: if it is meant, make it yours (chown -h)"
                .formatted(folder.relativize(part), owner));
      }
    }
  }

  @Override
  public void close() {}

  @Override
  public String toString() {
    return folder.toString();
  }
}
