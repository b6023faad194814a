package io.tensorhold.cli;

import io.tensorhold.client.internal.file.FileStamp;
import java.io.Closeable;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.PosixFileAttributeView;
import java.nio.file.attribute.PosixFilePermissions;
import org.jspecify.annotations.Nullable;

/**
 * Has the processes that export to a folder take turns: their files would be mixed. Its file is
 * there only meanwhile, or after a kill. Where nothing can be locked, nobody waits.
 */
final class FolderLock implements Closeable {
  static final String FILE = ".tensorhold.lock";

  private final Path file;
  private final @Nullable FileChannel channel;

  private FolderLock(Path file, @Nullable FileChannel channel) {
    this.file = file;
    this.channel = channel;
  }

  /** Waits for the folder, and says so. */
  static FolderLock take(Path folder) {
    Path file = folder.resolve(FILE);
    try {
      while (true) {
        FileStamp before = FileStamp.of(file);
        FileChannel channel =
            FileChannel.open(
                file,
                StandardOpenOption.CREATE,
                StandardOpenOption.WRITE,
                LinkOption.NOFOLLOW_LINKS);
        share(file);
        boolean held = false;
        try {
          if (channel.tryLock() == null) {
            Output.error("waiting for another export to " + folder);
            var _ = channel.lock();
          }
          held = FileStamp.of(file).isOfSameFile(before); // or it is new, or was deleted
          if (held) {
            return new FolderLock(file, channel);
          }
        } finally {
          if (!held) {
            channel.close();
          }
        }
      }
    } catch (IOException e) {
      if (e instanceof AccessDeniedException && Files.exists(file)) {
        throw new CliFailure(
            "another user's export is writing to %s: try again, or delete %s if that has ended"
                .formatted(folder, file));
      }
      return new FolderLock(file, null);
    }
  }

  /** Lets other users wait for the lock; the folder decides who gets that far. */
  private static void share(Path file) {
    var view =
        Files.getFileAttributeView(file, PosixFileAttributeView.class, LinkOption.NOFOLLOW_LINKS);
    try {
      if (view != null && Files.size(file) == 0) {
        view.setPermissions(PosixFilePermissions.fromString("rw-rw-rw-"));
      }
    } catch (IOException ofAnotherUser) {
      return; // who has shared it
    }
  }

  /** Whether no other export is at work in the folder, for sure. */
  boolean isHeld() {
    return channel != null;
  }

  @Override
  public void close() throws IOException {
    try (FileChannel _ = channel) {
      // Another user's file stays in a sticky folder, and is locked by the next export as it is.
      var _ = file.toFile().delete();
    }
  }
}
