package io.tensorhold.client.internal;

import java.io.IOException;
import java.net.InetAddress;
import java.net.NetworkInterface;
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
   * folder's owner. Another user's socket counts only for a server whose address is of this host:
   * the path that a remote one names may be in anybody's home here.
   */
  static boolean isTrusted(Path socket, String host) {
    try {
      List<String> own = List.of(System.getProperty("user.name"), "root");
      return (own.contains(Files.getOwner(socket).getName()) || isThisHost(host))
          && hasTrustedParts(socket.toAbsolutePath())
          && hasTrustedParts(socket.toRealPath());
    } catch (IOException | UnsupportedOperationException unknown) {
      return false;
    }
  }

  private static boolean isThisHost(String host) throws IOException {
    InetAddress address = InetAddress.getByName(host);
    return address.isLoopbackAddress() || NetworkInterface.getByInetAddress(address) != null;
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
