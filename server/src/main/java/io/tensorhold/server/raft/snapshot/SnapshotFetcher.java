package io.tensorhold.server.raft.snapshot;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.MembershipFile;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.channels.ClosedChannelException;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import java.util.function.LongSupplier;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import java.util.zip.CRC32C;
import org.apache.ratis.server.protocol.TermIndex;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Downloads snapshots of replicas from other servers, {@value #CONCURRENT} at a time in the
 * background.
 *
 * <p>The files are gathered in {@code receiving/SERVER-SNAPSHOT/}. {@code received/} is renamed
 * from there, so it exists only if every file in it is complete, matches its CRC-32C and is on
 * disk. A broken transfer is resumed, because a file never changes under its name; if one did, its
 * checksum tells, and it is downloaded again. One that no longer fits on the disk is deleted.
 *
 * <p>A replica is named by its shard's number, or {@link ReplicaSnapshot#CATALOG}.
 */
public final class SnapshotFetcher implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(SnapshotFetcher.class);

  /** Bytes that are read here for a checksum between two renewals of the source's lease. */
  static final long RENEWAL_BYTES = 128L << 20;

  private static final int CONCURRENT = 4;

  /** Time until Ratis is told that a copy has no space. */
  private static final long NO_SPACE_SECONDS = 10;

  /** Longest wait for the next byte. */
  public static final Duration STALL_TIMEOUT = Duration.ofSeconds(30);

  private final PeerReplicas peers;
  private final Function<String, @Nullable String> addressOf;
  private final CopySpace space;
  private final Duration stallTimeout;

  /**
   * Shards whose last download got nothing more. They don't ask for the same snapshot again: it
   * would keep the other server from purging its log for as long as the fault lasts.
   */
  private final Set<Integer> stuck = ConcurrentHashMap.newKeySet();

  /** By shard, the fetches in the background that have not been answered yet. */
  private final Map<Integer, Integer> started = new ConcurrentHashMap<>();

  /** By shard: a fetch deletes the files of any other. */
  private final Map<Integer, Lock> turns = new ConcurrentHashMap<>();

  /** By shard, when its last fetch ended, in {@link System#nanoTime}. */
  private final Map<Integer, Long> ended = new ConcurrentHashMap<>();

  private final ExecutorService threads =
      Executors.newFixedThreadPool(
          CONCURRENT, Thread.ofPlatform().name("fetch-", 0).daemon().factory());

  /** Copies of shards can take hours, and the catalog needs this server's vote. */
  private final ExecutorService catalogThread =
      Executors.newSingleThreadExecutor(
          Thread.ofPlatform().name("fetch-catalog").daemon().factory());

  /** What has to be on disk before a downloaded copy counts as received. */
  public interface Preparation {
    void run() throws IOException;
  }

  /** A fetcher to a disk that has space for everything. */
  public SnapshotFetcher(
      PeerReplicas peers, Function<String, @Nullable String> addressOf, Duration stallTimeout) {
    this(peers, addressOf, () -> Long.MAX_VALUE, stallTimeout);
  }

  /**
   * A fetcher from other servers.
   *
   * @param addressOf address of a server by its id; null if it is unknown, and {@code peers} is
   *     asked
   * @param diskSpace bytes that are free beyond the reserve for the logs
   * @param stallTimeout longest wait for the next byte of a transfer
   */
  public SnapshotFetcher(
      PeerReplicas peers,
      Function<String, @Nullable String> addressOf,
      LongSupplier diskSpace,
      Duration stallTimeout) {
    this.peers = peers;
    this.addressOf = addressOf;
    this.space = new CopySpace(diskSpace);
    this.stallTimeout = stallTimeout;
  }

  /** Bytes of the disk for more copies. */
  public long freeSpace() {
    return space.free();
  }

  /** Bytes of the disk that copies lack which this server's replicas need. */
  public long missingSpace() {
    return space.missing();
  }

  /** Whether a replica needs a copy for which the disk has no space. */
  public boolean lacksSpace(int shard) {
    return space.refuses(shard);
  }

  /** Whether a replica lacks more than its leader's log has, and a copy is on its way. */
  public boolean isBehind(int shard) {
    return started.containsKey(shard);
  }

  /** Notes that a replica has left this server, and needs no copy any more. */
  public void forget(int shard) {
    space.forget(shard);
  }

  /** Whether a replica needs a copy that the disk can hold only in the place of its database. */
  public boolean mustReplace(int shard) {
    return space.hasPlace(shard);
  }

  /**
   * Whether a server leads a shard, and has a copy that needs no space but that of the database
   * here, and is a tenth smaller, or less than half of what that and its log take. A copy that
   * frees less would soon be followed by the next.
   */
  public boolean freesSpace(int shard, DataFiles.Replica files, long logBytes, String serverId)
      throws IOException {
    long copy = peers.copyBytes(address(serverId, ""), shard).orElse(Long.MAX_VALUE);
    long former = ownBytes(files.database());
    return CopySpace.fitsInPlace(copy, former)
        && copy < Math.max(former - former / 10, (former + logBytes) / 2);
  }

  /** The condition of another server's replica; unfit if it does not answer. */
  public ReplicaCondition condition(int shard, String serverId) {
    try {
      return peers.condition(address(serverId, ""), shard);
    } catch (IOException silent) {
      return ReplicaCondition.UNFIT;
    }
  }

  /**
   * Fetches a replica in the background. After a failure, call again to resume.
   *
   * @param fallback the server's address as its Raft group has it, for when it is not known
   *     otherwise; empty in groups of earlier releases
   */
  public CompletableFuture<TermIndex> start(
      FetchScope scope,
      int shard,
      DataFiles.Replica files,
      String serverId,
      String fallback,
      long minIndex) {
    started.merge(shard, 1, Integer::sum);
    return CompletableFuture.supplyAsync(
            () -> {
              try {
                scope.enter();
                return fetch(
                    shard, files, serverId, address(serverId, fallback), minIndex, false, () -> {});
              } catch (IOException e) {
                throw new UncheckedIOException(e.getMessage(), e);
              } finally {
                scope.leave();
              }
            },
            shard == ReplicaSnapshot.CATALOG ? catalogThread : threads)
        .whenComplete(
            (snapshot, failure) -> {
              // A lack of space is logged once.
              if (failure != null && !scope.isClosed() && !CopySpace.causes(failure)) {
                log.warn(
                    "fetching {} from server {} was interrupted, and is resumed: {}",
                    name(shard),
                    serverId,
                    Refusal.textOf(failure));
              }
            })
        .exceptionallyCompose(SnapshotFetcher::fail)
        .whenComplete((_, _) -> started.computeIfPresent(shard, (_, n) -> n > 1 ? n - 1 : null));
  }

  /** Reports a failure after a while: Ratis asks for another copy at once. */
  private static CompletableFuture<TermIndex> fail(Throwable failure) {
    CompletableFuture<TermIndex> result = new CompletableFuture<>();
    long seconds = CopySpace.causes(failure) ? NO_SPACE_SECONDS : 1;
    CompletableFuture.delayedExecutor(seconds, TimeUnit.SECONDS)
        .execute(() -> result.completeExceptionally(failure));
    return result;
  }

  /**
   * Fetches a replica into {@link DataFiles.Replica#received}.
   *
   * @param minIndex log index that it reaches at least
   * @return the last entry that it holds
   * @throws IOException if the transfer breaks; call again to resume
   */
  public TermIndex fetch(
      int shard, DataFiles.Replica files, String serverId, long minIndex, Preparation before)
      throws IOException {
    return fetch(shard, files, serverId, address(serverId, ""), minIndex, false, before);
  }

  /** The same with nothing to prepare. */
  public TermIndex fetch(int shard, DataFiles.Replica files, String serverId, long minIndex)
      throws IOException {
    return fetch(shard, files, serverId, minIndex, () -> {});
  }

  /**
   * The same for a replica whose database is closed and no longer needed: it is deleted first if
   * the disk has no space for both.
   */
  public TermIndex replace(
      int shard, DataFiles.Replica files, String serverId, long minIndex, Preparation before)
      throws IOException {
    return fetch(shard, files, serverId, address(serverId, ""), minIndex, true, before);
  }

  private TermIndex fetch(
      int shard,
      DataFiles.Replica files,
      String serverId,
      String address,
      long minIndex,
      boolean replaces,
      Preparation preparation)
      throws IOException {
    Lock turn = turns.computeIfAbsent(shard, _ -> new ReentrantLock());
    try {
      turn.lockInterruptibly();
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      throw new IOException("interrupted while another fetch was under way", e);
    }
    try {
      return transfer(shard, files, serverId, address, minIndex, replaces, preparation);
    } finally {
      ended.put(shard, System.nanoTime());
      turn.unlock();
    }
  }

  /**
   * Deletes the unfinished copy of a replica that goes on from its log, as under a new leader whose
   * log is longer.
   *
   * @param idle time since the last fetch, in which its copy would have been resumed
   * @param whole whether a finished one goes too
   */
  public void discard(int shard, DataFiles.Replica files, Duration idle, boolean whole)
      throws IOException {
    Lock turn = turns.computeIfAbsent(shard, _ -> new ReentrantLock());
    if (turn.tryLock()) {
      try {
        long last = ended.computeIfAbsent(shard, _ -> System.nanoTime());
        if (System.nanoTime() - last >= idle.toNanos()) {
          FileUtil.delete(files.receiving());
          if (whole) {
            FileUtil.delete(files.received());
          }
        }
      } finally {
        turn.unlock();
      }
    }
  }

  private TermIndex transfer(
      int shard,
      DataFiles.Replica files,
      String serverId,
      String address,
      long minIndex,
      boolean replaces,
      Preparation preparation)
      throws IOException {
    space.requireFor(shard, replaces);
    String begun = stuck.contains(shard) ? "" : begun(files, serverId);
    ReplicaSnapshot snapshot = peers.open(address, shard, minIndex, begun);
    stuck.add(shard);
    log.info(
        "fetching {} at index {} from server {}: {} files, {} bytes",
        name(shard),
        snapshot.index(),
        serverId,
        snapshot.files().size(),
        snapshot.files().stream().mapToLong(ReplicaSnapshot.File::bytes).sum());
    FileUtil.delete(files.received());
    Path directory = prepare(files, serverId, snapshot);
    long before = bytes(directory);
    try {
      long bytes = 0;
      long written = 0;
      List<ReplicaSnapshot.File> downloads = new ArrayList<>();
      for (ReplicaSnapshot.File file : snapshot.files()) {
        Path target = directory.resolve(file.name());
        Path here = files.database().resolve(file.name());
        if (!reuse(address, shard, snapshot, file, here, target)) {
          downloads.add(file);
          bytes += file.bytes();
          written += Files.exists(target) ? Math.min(file.bytes(), Files.size(target)) : 0;
        }
      }
      if (space.reserve(shard, bytes, written, ownBytes(files.database()), replaces)) {
        log.info("deleting the database of {}, which takes the space of the copy", name(shard));
        FileUtil.delete(files.database());
      }
      for (ReplicaSnapshot.File file : downloads) {
        download(address, shard, snapshot, file, directory.resolve(file.name()));
      }
    } catch (CopySpace.NoSpaceException e) {
      FileUtil.delete(files.receiving());
      throw e;
    } finally {
      space.release(shard);
      if (bytes(directory) > before) {
        stuck.remove(shard);
      }
    }
    FileUtil.force(directory);
    preparation.run();
    Files.move(directory, files.received());
    FileUtil.delete(files.receiving());
    FileUtil.force(files.directory());
    stuck.remove(shard);
    return TermIndex.valueOf(snapshot.term(), snapshot.index());
  }

  private static long bytes(Path directory) throws IOException {
    return FileUtil.list(directory).stream().mapToLong(file -> file.toFile().length()).sum();
  }

  /** Bytes of the files that no copy shares. */
  private static long ownBytes(Path database) throws IOException {
    long bytes = 0;
    for (Path file : FileUtil.list(database)) {
      try {
        bytes += isShared(file) ? 0 : Files.size(file);
      } catch (NoSuchFileException compacted) {
        // The database may be open.
      }
    }
    return bytes;
  }

  /** Whether a file has another name, too. */
  private static boolean isShared(Path file) throws IOException {
    return !Files.getAttribute(file, "unix:nlink").equals(1);
  }

  private static String name(int shard) {
    return shard == ReplicaSnapshot.CATALOG ? "the catalog" : "shard " + shard;
  }

  /** Id of the snapshot that was partly downloaded from this server, or "". */
  private static String begun(DataFiles.Replica files, String serverId) throws IOException {
    String prefix = prefix(files, serverId);
    return FileUtil.list(files.receiving()).stream()
        .map(directory -> String.valueOf(directory.getFileName()))
        .filter(name -> name.startsWith(prefix))
        .findFirst()
        .map(name -> name.substring(prefix.length()))
        .orElse("");
  }

  private static String prefix(DataFiles.Replica files, String serverId) {
    return String.valueOf(files.receiving(serverId, "").getFileName());
  }

  /**
   * The directory for files from this server, without those that the snapshot does not have.
   * Another snapshot of the same replica has most of its files under the same names.
   */
  private static Path prepare(DataFiles.Replica files, String serverId, ReplicaSnapshot snapshot)
      throws IOException {
    Set<String> names =
        snapshot.files().stream().map(ReplicaSnapshot.File::name).collect(Collectors.toSet());
    for (String name : Stream.concat(names.stream(), Stream.of(snapshot.id())).toList()) {
      if (name.isEmpty() || name.startsWith(".") || name.contains("/") || name.contains("\\")) {
        throw new IOException("server %s names a file \"%s\"".formatted(serverId, name));
      }
    }
    Path directory = files.receiving(serverId, snapshot.id());
    for (Path other : FileUtil.list(files.receiving())) {
      if (Files.notExists(directory)
          && String.valueOf(other.getFileName()).startsWith(prefix(files, serverId))) {
        Files.move(other, directory);
      } else if (!other.equals(directory)) {
        FileUtil.delete(other);
      }
    }
    Files.createDirectories(directory);
    for (Path file : FileUtil.list(directory)) {
      if (!names.contains(String.valueOf(file.getFileName()))) {
        FileUtil.delete(file);
      }
    }
    return directory;
  }

  /**
   * Links a table file that the database here has, too. Databases number their files in the same
   * way, so one with this name and length may have other bytes: its checksum is compared.
   *
   * @return whether the file is complete, and takes no space of its own
   */
  private boolean reuse(
      String address,
      int shard,
      ReplicaSnapshot snapshot,
      ReplicaSnapshot.File file,
      Path here,
      Path target)
      throws IOException {
    if (Files.exists(target) && Files.size(target) < file.bytes() && isShared(target)) {
      Files.delete(target); // of an earlier copy: the database here would get the rest, too
    }
    if (!file.name().endsWith(".sst")
        || !Files.exists(here)
        || Files.size(here) != file.bytes()
        || (Files.exists(target) && !Files.isSameFile(here, target))) {
      return false;
    }
    if (!Files.exists(target)) {
      Files.createLink(target, here);
    }
    if (resume(address, shard, snapshot, file, target) == null) {
      return true;
    }
    Files.delete(target);
    return false;
  }

  private void download(
      String address, int shard, ReplicaSnapshot snapshot, ReplicaSnapshot.File file, Path target)
      throws IOException {
    for (int attempt : List.of(1, 2)) {
      if (Files.exists(target) && Files.size(target) > file.bytes()) {
        Files.delete(target);
      }
      String fault = resume(address, shard, snapshot, file, target);
      if (fault == null) {
        return;
      }
      Files.delete(target);
      if (attempt == 2) {
        throw new IOException("%s from %s is damaged: %s".formatted(file.name(), address, fault));
      }
    }
  }

  /** Downloads the rest of a file; says what is wrong with the whole file, or null. */
  private @Nullable String resume(
      String address, int shard, ReplicaSnapshot snapshot, ReplicaSnapshot.File file, Path target)
      throws IOException {
    CRC32C crc = new CRC32C();
    try (FileChannel channel = open(target)) {
      long offset = channel.size();
      for (long left = offset; left > 0; left -= RENEWAL_BYTES) {
        checksum(channel, Math.min(left, RENEWAL_BYTES), crc);
        if (left > RENEWAL_BYTES) {
          var _ = peers.open(address, shard, snapshot.index(), snapshot.id());
        }
      }
      int expected;
      try (StallTimeout stall = new StallTimeout(stallTimeout)) {
        expected =
            peers.read(
                address,
                shard,
                snapshot.id(),
                file.name(),
                offset,
                bytes -> {
                  stall.progress();
                  crc.update(bytes.duplicate());
                  space.written(shard, bytes.remaining());
                  while (bytes.hasRemaining()) {
                    channel.write(bytes);
                  }
                });
      }
      channel.force(true);
      if (channel.size() != file.bytes()) {
        return "bytes=%d expected=%d".formatted(channel.size(), file.bytes());
      }
      return (int) crc.getValue() == expected
          ? null
          : "crc32c=%08x expected=%08x".formatted((int) crc.getValue(), expected);
    } catch (UnreadableFileException e) {
      return e.getMessage();
    }
  }

  /** Thrown if the disk can't read what it has of a file, which is then downloaded anew. */
  private static final class UnreadableFileException extends IOException {
    private static final long serialVersionUID = 1;

    UnreadableFileException(IOException cause) {
      super(cause.toString(), cause);
    }
  }

  /** Opens a file that is to be continued. */
  private static FileChannel open(Path target) throws UnreadableFileException {
    try {
      return FileChannel.open(
          target, StandardOpenOption.CREATE, StandardOpenOption.READ, StandardOpenOption.WRITE);
    } catch (IOException e) {
      throw new UnreadableFileException(e);
    }
  }

  /** Adds the next bytes that such a file has to its checksum. */
  private static void checksum(FileChannel channel, long bytes, CRC32C crc) throws IOException {
    try {
      SnapshotFileReader.checksum(channel, bytes, crc);
    } catch (ClosedChannelException interrupted) {
      throw interrupted;
    } catch (IOException e) {
      throw new UnreadableFileException(e);
    }
  }

  /** The members of a shard's group as another member has them. */
  public MembershipFile members(int shard, String serverId) throws IOException {
    return new MembershipFile(logFile(shard, serverId, DataFiles.GroupLog.MEMBERS));
  }

  /** The entry that another member's log of a shard begins with; null without one. */
  public @Nullable TermIndex firstEntry(int shard, String serverId) throws IOException {
    return GroupLogs.firstEntry(logFile(shard, serverId, DataFiles.GroupLog.FIRST_SEGMENT));
  }

  private byte[] logFile(int shard, String serverId, String name) throws IOException {
    ByteArrayOutputStream out = new ByteArrayOutputStream();
    try (StallTimeout stall = new StallTimeout(stallTimeout)) {
      int _ =
          peers.read(
              address(serverId, ""),
              shard,
              "",
              name,
              0,
              bytes -> {
                stall.progress();
                byte[] chunk = new byte[bytes.remaining()];
                bytes.get(chunk);
                out.write(chunk);
              });
    }
    return out.toByteArray();
  }

  private String address(String serverId, String fallback) throws IOException {
    String known = addressOf.apply(serverId);
    String address = known == null ? peers.addressOf(serverId) : known;
    if (address != null) {
      return address;
    }
    if (fallback.isEmpty()) {
      throw new IOException("the address of server %s is unknown".formatted(serverId));
    }
    return fallback;
  }

  @Override
  public void close() {
    threads.shutdownNow();
    catalogThread.shutdownNow();
  }
}
