package io.tensorhold.server.app;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.FormatLevel;
import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.channels.FileChannel;
import java.nio.channels.FileLock;
import java.nio.channels.OverlappingFileLockException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.LinkOption;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.BasicFileAttributes;
import java.nio.file.attribute.FileOwnerAttributeView;
import java.nio.file.attribute.PosixFilePermissions;
import java.nio.file.attribute.UserPrincipal;
import java.util.List;
import java.util.Objects;
import java.util.Properties;
import java.util.UUID;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The data directory of a server, locked by its process, and the identity in it. Only its owner can
 * read what is there.
 */
final class DataDirectory implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(DataDirectory.class);

  /** The directory itself lets its group through, to the socket alone. */
  private static final String TOP = "rwx--x---";

  /** Marks a directory that users share, such as /tmp; none can rename another's entries there. */
  private static final int STICKY = 01000;

  /** What a request for a cluster of one server has in its file. */
  private static final String ALONE = "alone\n";

  private static final String PRIVATE = "rwx------";
  private static final String PRIVATE_FILE = "rw-------";

  private final DataFiles files;
  private final FileChannel lockFile;
  private final FileLock lock;

  /** Device and inode of the locked file, which no other file gets while it is open. */
  private final @Nullable Object lockKey;

  /**
   * The cluster's {@link FormatLevel}, so that releases that don't know it refuse the directory.
   */
  private int format = FormatLevel.RELEASE_0_1;

  /**
   * Who the server is, as long as its logs are there.
   *
   * @param founder whether it creates the cluster
   * @param founded whether it has: without its logs it must not do so again
   * @param joining id of the server that it replaces as it joins the cluster, "" for none; null
   *     once it has joined
   */
  record Identity(
      String serverId,
      String clusterId,
      int shardCount,
      boolean founder,
      boolean founded,
      @Nullable String joining) {
    Identity asFounded() {
      return new Identity(serverId, clusterId, shardCount, founder, true, null);
    }

    Identity asMember() {
      return new Identity(serverId, clusterId, shardCount, founder, founded, null);
    }
  }

  private DataDirectory(DataFiles files, FileChannel lockFile, FileLock lock) throws IOException {
    this.files = files;
    this.lockFile = lockFile;
    this.lock = lock;
    this.lockKey = fileKey(files.lock());
  }

  private static @Nullable Object fileKey(Path file) throws IOException {
    return Files.readAttributes(file, BasicFileAttributes.class).fileKey();
  }

  /**
   * Why the server must end, if the path no longer leads to the directory that it has locked;
   * otherwise null. Its open logs would be deleted files, and its new files would go into whatever
   * is there now, such as a restored backup.
   */
  @Nullable StartFailure loss() {
    try {
      if (Objects.equals(lockKey, fileKey(files.lock()))) {
        return null;
      }
    } catch (NoSuchFileException gone) {
      // As with another file in its place.
    } catch (IOException unknown) { // a failing disk, which the logs notice themselves
      return null;
    }
    return new StartFailure(
        ("the data directory %s, or its LOCK, was deleted, moved or replaced while the server ran."
                + " It ends, and writes nothing more there; start it again with the directory that"
                + " you want to keep")
            .formatted(files.directory()));
  }

  /**
   * Locks a directory, which is created if it does not exist.
   *
   * @throws StartFailure if another process holds it, it can't be written to, or it has files of
   *     unknown origin where the server keeps its own
   */
  static DataDirectory open(Path path) {
    DataFiles files = new DataFiles(path);
    try {
      FileUtil.createDirectories(path);
      requireIdentified(files);
      if ((mode(path) & STICKY) == 0) {
        restrict(path, TOP);
      }
      FileChannel file =
          FileChannel.open(files.lock(), StandardOpenOption.CREATE, StandardOpenOption.WRITE);
      FileLock lock;
      try {
        lock = file.tryLock();
      } catch (OverlappingFileLockException e) {
        lock = null;
      }
      if (lock == null) {
        file.close();
        throw new StartFailure(
            "the data directory %s is held by another process: stop it, or choose another --data-dir"
                .formatted(path));
      }
      FileUtil.createDirectories(files.catalog().directory());
      FileUtil.createDirectories(files.logs());
      FileUtil.createDirectories(files.shards());
      for (Path entry : FileUtil.list(path).stream().filter(files::isOwn).toList()) {
        if (Files.isDirectory(entry, LinkOption.NOFOLLOW_LINKS)) {
          restrict(entry, PRIVATE);
        } else if (Files.isRegularFile(entry, LinkOption.NOFOLLOW_LINKS)) {
          restrict(entry, PRIVATE_FILE);
        }
      }
      return new DataDirectory(files, file, lock);
    } catch (IOException e) {
      throw new StartFailure(
          "the data directory %s can't be written to: %s".formatted(path, e.getMessage()));
    }
  }

  /**
   * A server writes its identity before any log or replica. Files there without one are the user's,
   * which it would delete, or another cluster's, which it would take for its own.
   */
  private static void requireIdentified(DataFiles files) throws IOException {
    if (Files.exists(files.identity())) {
      return;
    }
    for (Path own : List.of(files.logs(), files.shards(), files.catalog().directory())) {
      Path found = anyFile(own);
      if (found != null && !Files.exists(files.identity())) { // another start may have written it
        throw new StartFailure(
            ("the data directory %s has no IDENTITY, but has %s, where a server keeps its own files."
                    + " If that file is yours, choose another --data-dir. If it is a server's, restore"
                    + " IDENTITY from a backup, or empty the directory to start without its data")
                .formatted(files.directory(), files.directory().relativize(found)));
      }
    }
  }

  private static @Nullable Path anyFile(Path tree) throws IOException {
    if (!Files.isDirectory(tree)) {
      return Files.exists(tree) ? tree : null;
    }
    for (Path entry : FileUtil.list(tree)) {
      Path found = entry.endsWith("lost+found") ? null : anyFile(entry); // of a mounted disk
      if (found != null) {
        return found;
      }
    }
    return null;
  }

  /** The permissions of a file, with the sticky bit and the like. */
  static int mode(Path path) throws IOException {
    return (int) Files.getAttribute(path, "unix:mode") & 07777;
  }

  private static void restrict(Path path, String permissions) {
    try {
      Files.setPosixFilePermissions(path, PosixFilePermissions.fromString(permissions));
    } catch (IOException | UnsupportedOperationException e) {
      log.warn(
          "{} can't be closed to other users of this host, who may read models and the cluster's secret there: {}",
          path,
          e.toString());
    }
  }

  /** The directory for native libraries, emptied. */
  static Path temporary(String dataDirectory) {
    if (dataDirectory.isBlank()) {
      throw new StartFailure("data-dir is empty: name a folder, or . for the present one");
    }
    String absolute = new File(dataDirectory).getAbsolutePath();
    if (absolute.codePoints().anyMatch(Character::isSupplementaryCodePoint)) {
      throw new StartFailure( // JNI encodes it otherwise than the file system
          "data-dir %s has a character beyond U+FFFF, such as an emoji, and RocksDB can't open such a path: choose another, or name a link to it"
              .formatted(absolute));
    }
    if (Files.isRegularFile(Path.of(dataDirectory))) {
      throw new StartFailure("data-dir %s is a file: name a folder".formatted(dataDirectory));
    }
    Path folder = new DataFiles(Path.of(dataDirectory).toAbsolutePath()).nativeLibraries();
    try {
      FileUtil.delete(folder);
      return FileUtil.createDirectories(folder); // also the data directory, at its first start
    } catch (IOException e) {
      throw new StartFailure(
          "the data directory %s can't be written to: %s".formatted(dataDirectory, e.getMessage()));
    }
  }

  DataFiles files() {
    return files;
  }

  /** The identity; null if no server has run here. */
  @Nullable Identity identity() {
    Path file = files.identity();
    if (!Files.exists(file)) {
      return null;
    }
    Properties properties = new Properties();
    try (var in = Files.newBufferedReader(file)) {
      properties.load(in);
      format = Integer.parseInt(properties.getProperty("format", "0"));
      if (format < FormatLevel.RELEASE_0_1 || format > FormatLevel.LATEST) {
        throw new StartFailure(
            "the data directory %s has format %d; this server knows up to %d: run the version that wrote it, or a newer one"
                .formatted(files.directory(), format, FormatLevel.LATEST));
      }
      return new Identity(
          properties.getProperty("server-id", ""),
          properties.getProperty("cluster-id", ""),
          Integer.parseInt(properties.getProperty("shards", "0")),
          Boolean.parseBoolean(properties.getProperty("founder")),
          Boolean.parseBoolean(properties.getProperty("founded")),
          properties.getProperty("joining"));
    } catch (IOException | NumberFormatException e) {
      throw new StartFailure("%s can't be read: %s".formatted(file, e.getMessage()));
    }
  }

  /** Whether the log of any group is here. */
  boolean hasLogs() {
    return list(files.logs()).stream()
        .anyMatch(log -> DataFiles.GROUP.matcher(String.valueOf(log.getFileName())).matches());
  }

  /**
   * Refuses the logs of another server, such as the one that this one has replaced while their disk
   * was not mounted. With them, it would forget what it has acknowledged since.
   */
  void requireOwnLogs(String serverId) {
    try {
      String owner = ownerOfLogs();
      if (owner.isEmpty() || owner.equals(serverId)) {
        return;
      }
      if (hasLogs()) {
        throw new StartFailure(
            ("%s has the logs of server %s, and this is server %s. If a disk is mounted over its own"
                    + " logs, move those onto it in place of these. Otherwise empty that folder and"
                    + " start with --join HOST:PORT")
                .formatted(files.logs(), owner, serverId));
      }
      Files.delete(files.ownerOfLogs());
    } catch (IOException e) {
      throw new StartFailure("%s can't be used: %s".formatted(files.ownerOfLogs(), e.getMessage()));
    }
  }

  /** Notes whose logs these are. On a full disk that is left to the next start. */
  void markLogs(String serverId) {
    try {
      if (ownerOfLogs().isEmpty()) {
        FileUtil.replace(
            files.ownerOfLogs(), out -> out.write(serverId.getBytes(StandardCharsets.UTF_8)));
      }
    } catch (IOException e) {
      log.warn("{} can't be written: {}", files.ownerOfLogs(), e.toString());
    }
  }

  /** Empty for logs of earlier releases. */
  private String ownerOfLogs() throws IOException {
    Path file = files.ownerOfLogs();
    return Files.exists(file) ? Files.readString(file, StandardCharsets.ISO_8859_1).trim() : "";
  }

  /** Whether a catalog has told this server its format level, be it as a listener. */
  boolean hadCatalog() {
    return format > FormatLevel.RELEASE_0_1;
  }

  /** Whether this server has held replicas of shards. */
  boolean hasShards() {
    return !list(files.shards()).isEmpty();
  }

  private static List<Path> list(Path directory) {
    try {
      return FileUtil.list(directory);
    } catch (IOException e) {
      throw new StartFailure("%s can't be read: %s".formatted(directory, e.getMessage()));
    }
  }

  /** Writes the identity, durably. */
  void identify(Identity identity) {
    identify(identity, format);
  }

  private void identify(Identity identity, int level) {
    String joining = identity.joining() == null ? "" : "joining=%s%n".formatted(identity.joining());
    String text =
        "format=%d%nserver-id=%s%ncluster-id=%s%nshards=%d%nfounder=%s%nfounded=%s%n%s"
            .formatted(
                level,
                identity.serverId(),
                identity.clusterId(),
                identity.shardCount(),
                identity.founder(),
                identity.founded(),
                joining);
    try {
      FileUtil.replace(files.identity(), out -> out.write(text.getBytes(StandardCharsets.UTF_8)));
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    format = level;
  }

  /**
   * Deletes the files that logs keep for reuse, before these are opened. A server that can't start
   * on a full disk can't be asked to delete a model either.
   */
  void deleteSpares() {
    try {
      for (Path group : FileUtil.list(files.logs())) {
        new DataFiles.GroupLog(group).deleteSpares();
      }
    } catch (IOException e) {
      log.warn("spare files in {} are kept: {}", files.logs(), e.toString());
    }
  }

  /** Has releases refuse to open the directory that can't read a format level of the cluster. */
  void raiseFormat(int level) {
    if (format < level) {
      Identity identity = Objects.requireNonNull(identity()); // reads the format, too
      identify(identity, level);
    }
  }

  /**
   * Has the server of a directory without data create a cluster, now or at its next start.
   *
   * @param alone whether that holds only as long as its settings name no other server
   * @throws StartFailure if a server has run there
   */
  static void createCluster(Path path, boolean alone) {
    DataFiles files = new DataFiles(path);
    if (Files.exists(files.identity())) {
      throw new StartFailure(
          "%s has the data of a server already; a new cluster begins in an empty directory"
              .formatted(path));
    }
    try {
      if (!Files.exists(path)) {
        FileUtil.createDirectories(path);
        restrict(path, TOP);
      }
      // Root may ask on behalf of the service, whose user can put links here: none is followed.
      Files.deleteIfExists(files.create());
      FileOwnerAttributeView marker =
          Files.getFileAttributeView(
              Files.writeString(files.create(), alone ? ALONE : "", StandardOpenOption.CREATE_NEW),
              FileOwnerAttributeView.class,
              LinkOption.NOFOLLOW_LINKS);
      UserPrincipal owner = Files.getOwner(path);
      if (!marker.getOwner().equals(owner)) {
        marker.setOwner(owner);
      }
    } catch (IOException e) {
      throw new StartFailure(
          "the data directory %s can't be written to: %s".formatted(path, e.getMessage()));
    }
  }

  /**
   * Whether an operator has asked for a new cluster here. The package asks on each host for one of
   * that host alone: if they are given each other's addresses before they start, none creates one.
   *
   * @param alone whether the server's settings name no other
   */
  boolean isToCreateCluster(boolean alone) {
    try {
      return !Files.readString(files.create()).equals(ALONE) || alone;
    } catch (IOException e) {
      return Files.exists(files.create());
    }
  }

  /** The cluster is created, or there was one already. */
  void forgetToCreateCluster() {
    try {
      Files.deleteIfExists(files.create());
    } catch (IOException e) {
      log.warn("{} can't be deleted, and is not needed any more: {}", files.create(), e.toString());
    }
  }

  /** Has the server let nobody in until it knows who may do what. */
  void expectAccessControl() {
    try {
      Files.write(files.access(), new byte[0]);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  static String newId() {
    return UUID.randomUUID().toString().substring(0, 8);
  }

  @Override
  public void close() {
    try {
      lock.release();
      lockFile.close();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
