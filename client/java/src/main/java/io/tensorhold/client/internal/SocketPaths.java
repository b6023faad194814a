package io.tensorhold.client.internal;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFileAttributes;
import java.nio.file.attribute.PosixFilePermission;
import java.util.List;

/**
 * Checks who controls the path of a server's socket. If a remote server has its data below a folder
 * such as /tmp, any user of the client's host can listen at that path and claim the server's id.
 */
final class SocketPaths {
  private SocketPaths() {}

  /**
   * Whether each part of a path that lies in a shared folder belongs to this user, root, or the
   * folder's owner.
   */
  static boolean isTrusted(Path socket) {
    try {
      return hasTrustedParts(socket.toAbsolutePath()) && hasTrustedParts(socket.toRealPath());
    } catch (IOException | UnsupportedOperationException unknown) {
      return false;
    }
  }

  private static boolean hasTrustedParts(Path path) throws IOException {
    for (Path part = path; part.getParent() != null; part = part.getParent()) {
      PosixFileAttributes folder =
          Files.readAttributes(part.getParent(), PosixFileAttributes.class);
      boolean shared =
          folder.permissions().contains(PosixFilePermission.GROUP_WRITE)
              || folder.permissions().contains(PosixFilePermission.OTHERS_WRITE);
      List<String> trusted =
          List.of(System.getProperty("user.name"), "root", folder.owner().getName());
      if (shared && !trusted.contains(Files.getOwner(part, LinkOption.NOFOLLOW_LINKS).getName())) {
        return false;
      }
    }
    return true;
  }
}
