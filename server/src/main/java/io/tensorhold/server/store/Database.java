package io.tensorhold.server.store;

import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import org.jspecify.annotations.Nullable;
import org.rocksdb.AbstractEventListener;
import org.rocksdb.BackgroundErrorReason;
import org.rocksdb.Options;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;
import org.rocksdb.Status;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Thread-safe handle of a store's RocksDB database.
 *
 * <p>A call into a closed RocksDB ends the process. So every use takes a read lock and closing
 * takes the write lock; a later use is refused as UNAVAILABLE.
 *
 * <p>RocksDB keeps a background error, and refuses writes, until {@code DB::Resume()} is called,
 * which its Java API lacks. {@link #resume} reopens the database instead.
 */
final class Database implements AutoCloseable {
  /** Operation on the open database. */
  interface Use<T extends @Nullable Object> {
    T with(RocksDB database) throws RocksDBException;
  }

  private static final Logger log = LoggerFactory.getLogger(Database.class);

  /** Records errors of the flushes and compactions that the database runs on its own. */
  private final class Errors extends AbstractEventListener {
    Errors() {
      super(EnabledEventCallback.ON_BACKGROUND_ERROR);
    }

    @Override
    public void onBackgroundError(BackgroundErrorReason reason, Status error) {
      log.warn("{} of the database in {} failed: {}", reason, directory, error.getState());
      if (error.getCode() == Status.Code.Corruption) {
        corruption = new RocksDBException(error);
      } else if (StoreException.saysUnreadable(String.valueOf(error.getState()))) {
        unreadable.set(new RocksDBException(error));
      } else if (reason == BackgroundErrorReason.COMPACTION
          && StoreException.saysNoSpace(String.valueOf(error.getState()))) {
        starvedAt = System.nanoTime();
      }
      failed = true;
    }
  }

  private final Path directory;
  private final StagedFiles staged;
  private final Options options;
  private final Errors errors = new Errors();
  private final DiskFaults faults;
  private final ReadWriteLock lock = new ReentrantReadWriteLock();
  private final Set<StoreScan> scans = ConcurrentHashMap.newKeySet();
  private volatile @Nullable RocksDB open;
  private ManifestEnd end = new ManifestEnd(-1);
  private volatile boolean closed;
  private volatile boolean failed;
  private volatile @Nullable RocksDBException corruption;
  private final AtomicReference<@Nullable RocksDBException> unreadable = new AtomicReference<>();
  private volatile boolean damaged;

  /** When a compaction last filled the disk; null if they may run. */
  private volatile @Nullable Long starvedAt;

  Database(Path directory, Path staging, Options options, DiskFaults faults)
      throws RocksDBException {
    this.directory = directory;
    this.options = options;
    this.faults = faults;
    options.setListeners(List.of(errors));
    this.staged = new StagedFiles(directory, staging);
    StagedFiles.Opening opening = () -> RocksDB.open(options, directory.toString());
    try {
      this.open = staged.open(opening);
    } catch (RocksDBException failure) {
      if (!StoreException.saysNoSpace(String.valueOf(failure.getMessage()))) {
        throw failure;
      }
      try {
        Leftovers.delete(directory, staging, options);
      } catch (RocksDBException | IOException e) {
        failure.addSuppressed(e);
        throw failure;
      }
      this.open = staged.open(opening);
    }
    options.setCreateIfMissing(false); // if its files are lost, no empty one takes its place
  }

  /**
   * Runs a read.
   *
   * @throws Refusal UNAVAILABLE if the database was closed
   */
  <T extends @Nullable Object> T read(Use<T> use) throws RocksDBException {
    Lock reading = lock.readLock();
    reading.lock();
    try {
      RocksDB database = open;
      if (database == null) {
        throw new Refusal(
            Reason.UNAVAILABLE, "the database in %s is closed: try again".formatted(directory));
      }
      return use.with(database);
    } finally {
      reading.unlock();
    }
  }

  /**
   * Opens the database if the disk has refused to let it be opened again. Until then reads are
   * refused, too.
   *
   * @throws Refusal UNAVAILABLE if it was closed
   */
  void requireOpen() throws RocksDBException {
    if (!isOpen() && !closed) {
      resume();
    }
    read(database -> null);
  }

  /** Whether it can be read. */
  boolean isOpen() {
    lock.readLock().lock();
    try {
      return open != null;
    } finally {
      lock.readLock().unlock();
    }
  }

  /** Whether the disk has refused to let it be opened again; does not wait. */
  boolean needsOpening() {
    return open == null && failed && !closed;
  }

  /** Whether it keeps an error that {@link #resume} clears. */
  boolean hasFailed() {
    return failed;
  }

  /** Notes a failure that may come of an error which no listener has heard of. */
  void markFailed() {
    failed = true;
  }

  /** Runs a write; if it fails, {@link #resume} is needed. */
  void write(Use<@Nullable Void> use) throws RocksDBException {
    boolean written = false;
    try {
      faults.beforeWrite();
      read(use);
      written = true;
    } catch (IOException injected) {
      throw new RocksDBException(injected.getMessage());
    } finally {
      if (!written) {
        failed = true;
      }
    }
  }

  /**
   * Returns and clears the damage, or the unreadable part, that a compaction has found since the
   * last call; null if none. A damaged database is not compacted any more after it is reopened:
   * each attempt would fail at the same place.
   */
  @Nullable RocksDBException takeCorruption() {
    RocksDBException found = closed ? null : corruption;
    if (found != null) {
      damaged = true;
      corruption = null;
    }
    return found != null ? found : unreadable.getAndSet(null);
  }

  /**
   * Whether a compaction has filled the disk, at least so long ago. RocksDB's own are off from the
   * next {@link #resume} on: each would take the space of logs and flushes again.
   */
  boolean starvedFor(Duration least) {
    Long since = starvedAt;
    return since != null && System.nanoTime() - since >= least.toNanos();
  }

  /** Has the next {@link #resume} begin the compactions that had no space. */
  void compactAgain() {
    if (starvedAt != null) {
      starvedAt = null;
      failed = true;
    }
  }

  /**
   * Clears the error that the database keeps, if a write or a background job has failed. If the
   * disk refuses that too, reads continue on a read-only database.
   */
  void resume() throws RocksDBException {
    if (!failed) {
      return;
    }
    try {
      faults.beforeResume();
    } catch (IOException injected) {
      throw new RocksDBException(injected.getMessage());
    }
    lockForClosing();
    try {
      if (!closed) {
        reopen();
      }
    } finally {
      lock.writeLock().unlock();
    }
  }

  /** Takes the write lock; merges of files, which may take long, end early for it. */
  private void lockForClosing() {
    lock.readLock().lock();
    try {
      if (open != null) {
        open.cancelAllBackgroundWork(false);
      }
    } finally {
      lock.readLock().unlock();
    }
    lock.writeLock().lock();
  }

  private void reopen() throws RocksDBException {
    if (open != null) {
      end = ManifestEnd.of(open);
      if (endsEarly()) {
        throw ManifestEnd.early(); // the open one knows all files, and serves reads for a backup
      }
    }
    closeOpen();
    options.setDisableAutoCompactions(damaged || starvedAt != null);
    failed = false; // before it is open: its compactions may fail at once
    try {
      open = staged.open(this::openForWriting);
    } catch (RocksDBException e) {
      failed = true;
      open = staged.open(this::openForReading);
      throw e;
    }
  }

  private boolean endsEarly() {
    try (RocksDB stored = RocksDB.openReadOnly(options, directory.toString())) {
      return !end.isReachedBy(stored);
    } catch (RocksDBException reportedWhenItIsOpened) {
      return false;
    }
  }

  private RocksDB openForWriting() throws RocksDBException {
    openForReading().close();
    return RocksDB.open(options, directory.toString());
  }

  private RocksDB openForReading() throws RocksDBException {
    RocksDB stored = RocksDB.openReadOnly(options, directory.toString());
    if (!end.isReachedBy(stored)) {
      stored.close();
      throw ManifestEnd.early();
    }
    return stored;
  }

  private void closeOpen() {
    if (open != null) {
      scans.forEach(StoreScan::close);
      open.close();
      open = null;
    }
  }

  /** A scan of the present content; it is closed with the database at the latest. */
  StoreScan scan(ShardStore store) throws RocksDBException {
    return read(
        database -> {
          StoreScan scan = new StoreScan(store, database::newIterator, scans::remove);
          scans.add(scan);
          return scan;
        });
  }

  @Override
  public void close() {
    lockForClosing();
    try {
      closed = true;
      closeOpen();
      errors.close();
    } finally {
      lock.writeLock().unlock();
    }
  }
}
