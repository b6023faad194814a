package io.tensorhold.server.store;

import io.tensorhold.server.base.Refusal;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/**
 * When the files of a {@link ShardStore} are rewritten beyond what RocksDB does by itself: to keep
 * up with flushes, and to free what is deleted or overwritten. Thread-safe.
 */
public final class Compactions {
  /** Only an attempt tells how much space a compaction needs, and that fills the disk again. */
  private static final Duration STARVED_PAUSE = Duration.ofMinutes(10);

  private final ShardStore store;
  private final Path directory;
  private final Database database;
  private final DeletedRanges deleted;
  private final DamagedFiles damagedFiles;
  private final OverwrittenData overwritten;

  /** Whether something was deleted since a failed compaction was last begun again. */
  private volatile boolean freed;

  /**
   * Whether something may have been deleted since a full disk last had the files measured, as by an
   * earlier process.
   */
  private final AtomicBoolean unmeasured = new AtomicBoolean(true);

  private volatile boolean reclaiming;

  Compactions(
      ShardStore store,
      Path directory,
      Database database,
      DeletedRanges deleted,
      DamagedFiles damagedFiles) {
    this.store = store;
    this.directory = directory;
    this.database = database;
    this.deleted = deleted;
    this.damagedFiles = damagedFiles;
    this.overwritten = new OverwrittenData(this::liveBytes, directory.toFile()::getUsableSpace);
  }

  /** Notes that parameters, or the blocks or rows of versions, were deleted. */
  void noteFreed() {
    freed = true;
    unmeasured.set(true);
  }

  private void resumeUnlessFlushing() throws RocksDBException {
    store.resumeUnlessFlushing(() -> freed = false);
  }

  /** Merges what flushes have written if RocksDB is behind with it, or if much is deleted. */
  public void mergeFlushes() {
    try {
      long usable = directory.toFile().getUsableSpace();
      if (compactsLessNow() || (database.starvedFor(Duration.ZERO) && mayFitNow(usable))) {
        database.compactAgain();
        resumeUnlessFlushing();
      }
      long most = database.starvedFor(Duration.ZERO) ? usable / 2 : Long.MAX_VALUE;
      database.read(
          rocks -> {
            Set<String> damaged = damagedFiles.names();
            if (damaged.isEmpty()) {
              deleted.compact(rocks);
            }
            FlushMerge.run(rocks, damaged, most);
            if (damaged.isEmpty() && usable > SmallFiles.MOST_BYTES) {
              SmallFiles.join(rocks);
            }
            return null;
          });
    } catch (RocksDBException | Refusal | StoreException e) {
      // The files are as they were, and the next flush tries again. Damage is told to the database.
    }
  }

  /** Whether a compaction that has filled the disk is worth another attempt. */
  private boolean mayFitNow(long usable) {
    return usable > store.bytes() || database.starvedFor(STARVED_PAUSE);
  }

  /**
   * Frees overwritten data if space is short; on the thread of {@link #mergeFlushes}. Deleted data
   * counts only on a full disk: a job that keeps its last versions would have it scanned at each
   * seal.
   *
   * @param spare free bytes beyond the reserve
   */
  public void reclaim(long spare) {
    try {
      if (spare <= 0 && unmeasured.getAndSet(false) && mayHaveTombstones()) {
        overwritten.deleted();
      }
      List<LiveFileMetaData> files = store.files();
      reclaiming = damagedFiles.names().isEmpty() && overwritten.isSuspected(files, spare);
      if (reclaiming && overwritten.isWorthRewriting(files)) {
        resumeUnlessFlushing();
        database.read(
            rocks -> {
              FlushMerge.rewrite(rocks, files);
              return null;
            });
        overwritten.freed();
      }
    } catch (RocksDBException | Refusal | StoreException e) {
      overwritten.failed(); // as of a merge; RocksDB may also have begun to compact these files
    } finally {
      reclaiming = false;
    }
  }

  private boolean mayHaveTombstones() {
    try {
      return database.read(RocksDB::getPropertiesOfAllTables).values().stream()
          .anyMatch(file -> file.getNumDeletions() > 0 || file.getNumRangeDeletions() > 0);
    } catch (RocksDBException | Refusal | StoreException unknown) {
      return true;
    }
  }

  /** Free bytes that writes have to leave for {@link #reclaim}. */
  public long wantedSpace() {
    return overwritten.wantedSpace();
  }

  private long liveBytes() {
    try (StoreScan all = store.scan()) {
      return all.measure();
    }
  }

  /**
   * Whether a compaction has failed that may have copied what is deleted by now. A full disk gets
   * no flush that would begin it again.
   */
  private boolean compactsLessNow() {
    return freed && (database.hasFailed() || database.starvedFor(Duration.ZERO));
  }

  /** Notes that the disk is full; returns whether {@link #mergeFlushes} may free space now. */
  public boolean wantSpace() {
    return deleted.wantSpace() || compactsLessNow() || database.starvedFor(STARVED_PAUSE);
  }

  /**
   * Whether flushes come faster than {@link #mergeFlushes} merges their files, or take the space
   * that {@link #reclaim} needs.
   */
  public boolean outrunsMerges() {
    try {
      return reclaiming || database.read(rocks -> FlushMerge.isBehind(rocks, damagedFiles.names()));
    } catch (RocksDBException | Refusal closed) {
      return false;
    }
  }
}
