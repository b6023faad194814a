package io.tensorhold.server.store;

import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.function.LongSupplier;
import org.rocksdb.LiveFileMetaData;

/**
 * Decides when a database is rewritten to free the former values of its blocks and rows, and those
 * that are deleted. For one thread.
 *
 * <p>RocksDB compacts after eight flushes, each of which may hold a whole model. A disk can be full
 * before that, and then gets no more flushes. So where space is short, the live data is measured by
 * a scan, and rewritten if that frees a fifth of the files and fits the disk.
 */
final class OverwrittenData {
  /** Space is short below so many times the database: flushes go on while it is rewritten. */
  private static final int HEADROOM = 3;

  private static final int LEAST_SHARE = 5;
  private static final long LEAST_BYTES = 4 << 20;

  /** A measurement holds until the files have grown by one part in so many. */
  private static final int GROWTH_SHARE = 8;

  private static final long RETRY_NANOS = TimeUnit.SECONDS.toNanos(30);
  private static final long PATIENCE_NANOS = TimeUnit.MINUTES.toNanos(2);

  private final LongSupplier scan;
  private final LongSupplier usable;
  private long measuredFiles;
  private long garbage;
  private boolean hasDeleted;
  private boolean fitted = true;
  private volatile long wanted;
  private volatile long wantedAt;
  private long notBefore = System.nanoTime();

  /**
   * Of a database.
   *
   * @param scan measures its live bytes
   * @param usable free bytes of its disk, with the reserve
   */
  OverwrittenData(LongSupplier scan, LongSupplier usable) {
    this.scan = scan;
    this.usable = usable;
  }

  /**
   * Whether space is short, and enough may be deleted or overwritten: files of one level below 0
   * don't overlap.
   *
   * @param spare free bytes beyond the reserve
   */
  boolean isSuspected(List<LiveFileMetaData> files, long spare) {
    long all = bytes(files);
    if (all < measuredFiles) { // by RocksDB's own compaction, or a deletion
      measuredFiles = 0;
    }
    long before = wanted;
    wanted = Math.min(before, all + all / 8);
    int lowest = Math.max(1, files.stream().mapToInt(LiveFileMetaData::level).max().orElse(0));
    long above = bytes(files.stream().filter(file -> file.level() < lowest).toList());
    return spare < HEADROOM * all
        && (hasDeleted || isMuch(above, all))
        && files.stream().noneMatch(LiveFileMetaData::beingCompacted)
        && System.nanoTime() - notBefore >= 0;
  }

  /** Whether the files are to be rewritten now; it may read all of them. */
  boolean isWorthRewriting(List<LiveFileMetaData> files) {
    long all = bytes(files);
    if (all > measuredFiles + measuredFiles / GROWTH_SHARE) {
      garbage = all - scan.getAsLong();
      measuredFiles = all;
    }
    if (!isMuch(garbage, all)) {
      hasDeleted = false;
      return false;
    }
    long live = all - garbage;
    boolean fits = live + live / 32 < usable.getAsLong();
    if (fits || fitted) {
      wantedAt = System.nanoTime();
    }
    fitted = fits;
    wanted = live + live / 8;
    return fits;
  }

  /**
   * Free bytes that writes have to leave for a rewrite, or the next one; any thread may ask. None
   * after a while: if purging the logs has not made that space, refusing writes makes none.
   */
  long wantedSpace() {
    return System.nanoTime() - wantedAt < PATIENCE_NANOS ? wanted : 0;
  }

  /** Has the files measured anew: their sizes don't tell how much their tombstones hide. */
  void deleted() {
    hasDeleted = true;
    measuredFiles = 0;
  }

  /** Notes that the files were rewritten. */
  void freed() {
    hasDeleted = false;
    measuredFiles = 0;
  }

  /** Notes that the scan or the rewrite has failed. */
  void failed() {
    notBefore = System.nanoTime() + RETRY_NANOS;
  }

  private static boolean isMuch(long part, long all) {
    return part >= Math.max(LEAST_BYTES, all / LEAST_SHARE);
  }

  private static long bytes(List<LiveFileMetaData> files) {
    return files.stream().mapToLong(LiveFileMetaData::size).sum();
  }
}
