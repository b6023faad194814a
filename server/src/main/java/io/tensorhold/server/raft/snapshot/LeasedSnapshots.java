package io.tensorhold.server.raft.snapshot;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.LongSupplier;
import org.apache.ratis.server.protocol.TermIndex;

/**
 * The snapshots of one replica that other servers download: directories of hard links, so that one
 * takes milliseconds to make, and space only for files that the database drops meanwhile.
 *
 * <p>Each is held by a lease that every read renews. While it is held, the log after it is not
 * purged, so that the server which downloads it can continue from there. One that has been read to
 * its end gives way if a later one is needed. Thread-safe.
 */
public final class LeasedSnapshots {
  /** More would pin more of the disk; a third server is told to try again. */
  static final int LIMIT = 2;

  /** Long enough for a downloading server to be restarted and continue. */
  static final Duration LEASE = Duration.ofSeconds(60);

  /** Writes a snapshot of the replica as it is now into a directory that does not exist yet. */
  public interface Maker {
    TermIndex writeTo(Path directory) throws IOException;
  }

  private static final class Held {
    final Path directory;
    final TermIndex at;

    /** By name, in order. */
    final Map<String, ReplicaSnapshot.File> files;

    volatile long renewed;

    /** The files that were not read to their end since it was opened last. */
    final Set<String> unread = ConcurrentHashMap.newKeySet();

    Held(Path directory, TermIndex at, Map<String, ReplicaSnapshot.File> files, long now) {
      this.files = files;
      this.directory = directory;
      this.at = at;
      this.renewed = now;
    }

    String id() {
      return String.valueOf(directory.getFileName());
    }
  }

  private final DataFiles.Replica files;
  private final Maker maker;
  private final LongSupplier nanoTime;

  /** Held while a snapshot is made, which waits for a flush. */
  private final ReentrantLock lock = new ReentrantLock();

  private final List<Held> snapshots = new ArrayList<>();

  /** See {@link #heldIndex}, which must not wait for a snapshot that is being made. */
  private volatile long heldIndex = Long.MAX_VALUE;

  public LeasedSnapshots(DataFiles.Replica files, Maker maker, LongSupplier nanoTime) {
    this.files = files;
    this.maker = maker;
    this.nanoTime = nanoTime;
  }

  /** Deletes what an earlier process left. */
  public void clear() throws IOException {
    lock.lock();
    try {
      snapshots.clear();
      updateHeldIndex();
      FileUtil.delete(files.transfer());
    } finally {
      lock.unlock();
    }
  }

  /**
   * Finds or makes a snapshot that holds the log up to an index: the one that the other server has
   * begun to download, else a new one, so that little of the log is left to follow; or the latest
   * if there can be no more.
   *
   * @param begun id of a snapshot that was partly downloaded, or ""
   * @throws Refusal UNAVAILABLE if the replica has not reached the index, LIMIT if there are too
   *     many
   */
  public ReplicaSnapshot open(long minIndex, String begun) throws IOException {
    lock.lock();
    try {
      return find(minIndex, begun);
    } finally {
      lock.unlock();
    }
  }

  private ReplicaSnapshot find(long minIndex, String begun) throws IOException {
    deleteExpired();
    boolean full = snapshots.size() >= LIMIT;
    for (Held held : snapshots.reversed()) {
      if (held.at.getIndex() >= minIndex && (full || held.id().equals(begun))) {
        return renew(held);
      }
    }
    Optional<Held> delivered = snapshots.stream().filter(held -> held.unread.isEmpty()).findFirst();
    if (full && delivered.isPresent()) {
      delete(delivered.get());
    } else if (full) {
      throw new Refusal(
          Reason.LIMIT,
          "snapshots of a replica: value=%d limit=%d; try again in %d s"
              .formatted(snapshots.size() + 1, LIMIT, LEASE.toSeconds()));
    }
    Files.createDirectories(files.transfer());
    heldIndex = -1;
    try {
      return make(minIndex);
    } finally {
      updateHeldIndex();
    }
  }

  private ReplicaSnapshot make(long minIndex) throws IOException {
    Path fresh = files.newTransfer();
    FileUtil.delete(fresh);
    try {
      return keep(fresh, maker.writeTo(fresh), minIndex);
    } finally {
      FileUtil.delete(fresh); // its links would keep files that compactions have replaced
    }
  }

  private ReplicaSnapshot keep(Path fresh, TermIndex at, long minIndex) throws IOException {
    if (at.getIndex() < minIndex) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "this replica has reached index %d; index %d is asked for"
              .formatted(at.getIndex(), minIndex));
    }
    for (Held held : snapshots) {
      if (held.at.getIndex() == at.getIndex()) {
        return renew(held);
      }
    }
    Map<String, ReplicaSnapshot.File> listed = list(fresh);
    Path directory = files.transfer(at.getIndex());
    FileUtil.delete(directory);
    Files.move(fresh, directory);
    Held made = new Held(directory, at, listed, nanoTime.getAsLong());
    snapshots.add(made);
    return renew(made);
  }

  private ReplicaSnapshot renew(Held held) {
    held.renewed = nanoTime.getAsLong();
    held.unread.addAll(held.files.keySet());
    return new ReplicaSnapshot(
        held.id(), held.at.getTerm(), held.at.getIndex(), List.copyOf(held.files.values()));
  }

  private static Map<String, ReplicaSnapshot.File> list(Path directory) throws IOException {
    Map<String, ReplicaSnapshot.File> files = new LinkedHashMap<>();
    for (Path file : FileUtil.list(directory)) {
      String name = String.valueOf(file.getFileName());
      files.put(name, new ReplicaSnapshot.File(name, Files.size(file)));
    }
    return files;
  }

  /**
   * Opens a file of a snapshot.
   *
   * @throws Refusal UNAVAILABLE if the snapshot is gone, REQUEST_INVALID if it has no such file
   */
  public SnapshotFileReader read(String id, String name, long offset) throws IOException {
    lock.lock();
    try {
      return reader(id, name, offset);
    } finally {
      lock.unlock();
    }
  }

  private SnapshotFileReader reader(String id, String name, long offset) throws IOException {
    for (Held held : snapshots) {
      if (held.id().equals(id)) {
        ReplicaSnapshot.File file = held.files.get(name);
        if (file != null && offset >= 0 && offset <= file.bytes()) {
          return new SnapshotFileReader(
                  held.directory.resolve(name), offset, () -> held.renewed = nanoTime.getAsLong())
              .atEnd(() -> held.unread.remove(name));
        }
        throw new Refusal(
            Reason.REQUEST_INVALID, "snapshot %s has no byte %d of %s".formatted(id, offset, name));
      }
    }
    throw new Refusal(Reason.UNAVAILABLE, "the snapshot %s is gone: open another".formatted(id));
  }

  /** Deletes snapshots whose leases have expired, unless one is being made now. */
  public void expire() throws IOException {
    if (lock.tryLock()) {
      try {
        deleteExpired();
      } finally {
        lock.unlock();
      }
    }
  }

  private void deleteExpired() throws IOException {
    long oldest = nanoTime.getAsLong() - LEASE.toNanos();
    for (Held held : List.copyOf(snapshots)) {
      if (held.renewed - oldest < 0) {
        delete(held);
      }
    }
  }

  private void delete(Held held) throws IOException {
    snapshots.remove(held);
    updateHeldIndex();
    FileUtil.delete(held.directory);
  }

  private void updateHeldIndex() {
    heldIndex =
        snapshots.stream().mapToLong(held -> held.at.getIndex()).min().orElse(Long.MAX_VALUE);
  }

  /**
   * The log after this index must be kept: −1 while a snapshot is being made, and {@link
   * Long#MAX_VALUE} if there is none.
   */
  public long heldIndex() {
    return heldIndex;
  }
}
