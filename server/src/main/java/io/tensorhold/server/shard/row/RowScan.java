package io.tensorhold.server.shard.row;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.update.RowUpdate;
import io.tensorhold.server.store.RowLayout;
import io.tensorhold.server.store.RowReads;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * Scan of a table by ascending key, a few rows at a time: of the existing rows, or of those that
 * the log has changed since some index, tombstones included.
 *
 * <p>It contains every row that existed when it began, in its state at the time of the visit. For
 * this it merges the keys on disk with those that are not flushed, a {@link KeyWindow} at a time.
 * It neither loads nor evicts rows.
 *
 * <p>Every row of a version still has its key among the live rows and tombstones, so a scan of a
 * version visits those, and replaces what has changed since by what was kept.
 *
 * <p>It reads the disk without the shard's lock, since that takes long where many rows were
 * deleted. What it has read is current for all rows that are not cached, unless a flush has ended
 * meanwhile. Then it looks up the keys that it has found, since what a flush has added up to the
 * end of the window was among the window's keys, or is newer than the scan; or else it reads again.
 */
public final class RowScan implements AutoCloseable {
  private static final int MAX_BYTES = 4 << 20;

  /** In place of a log index: the existing rows, including changes of the overlay. */
  static final long EVER = -1;

  /** In place of a log index: all logged rows and tombstones. */
  static final long STORED = -2;

  /** In place of a log index: the same without the rows that a fork inherits. */
  static final long OWN = -3;

  private final ShardRows rows;
  private final ParameterRecord table;
  private final int rowBytes;
  private final int most;
  private final long ofVersion;
  private final long since;
  private final long version;
  private final RowUpdate update;
  private final List<RowKeys> sources = new ArrayList<>();
  private long from;

  /** The last key up to which all sources know their unflushed rows. */
  private long covered;

  /** {@link #changesOfDisk} when the sources read what they have of it. */
  private int changesOfStored;

  private boolean ended;
  private long sortedKeys;
  private long visitedRows;
  private final long[] keys = new long[RowReads.MOST];
  private final @Nullable MemorySegment[] storedRows = new MemorySegment[RowReads.MOST];
  private final MemorySegment page;

  /**
   * A scan from a key on.
   *
   * @param ofVersion version that is scanned; 0 for the present state
   * @param since log index after which the rows were updated, {@link #STORED} or {@link #EVER}
   */
  RowScan(ShardRows rows, ParameterRecord table, long ofVersion, long from, long since) {
    this.rows = rows;
    this.table = table;
    this.ofVersion = ofVersion;
    this.since = since;
    this.rowBytes = table.rowBytes();
    this.most = Math.clamp(MAX_BYTES / rowBytes, 1, RowReads.MOST);
    this.from = from;
    synchronized (rows.lock) {
      rows.lock.requireOpen();
      this.version = rows.indexOf(table, ofVersion);
      if (since >= 0) {
        rows.requireTombstones(table, since);
      }
      sources.add(new RowKeys(rows.store, table.id(), rows.caches.of(table)));
      if (since < 0 && since != OWN) {
        for (ParameterRecord parent : rows.caches.inherited.sources(table)) {
          sources.add(new RowKeys(rows.store, parent.id(), rows.caches.of(parent)));
        }
      }
      takeUnflushed();
    }
    this.update = new RowUpdate(Kernels.best());
    this.page = OffHeap.allocate((long) most * rowBytes);
  }

  /** Of all sources at one moment: the rows of a deleted parent move to its fork. */
  private void takeUnflushed() {
    List<RowCache> layers = List.of(layers());
    List<RowCache> overlay = layers.subList(0, layers.size() - 1);
    long unflushed = sources.stream().filter(RowKeys::hasUnflushed).count();
    int share = KeyWindow.OF_SCAN / (int) Math.max(1, unflushed);
    covered = Long.MAX_VALUE;
    for (RowKeys source : sources) {
      KeyWindow window =
          source.takeUnflushed(
              from, share, source.equals(sources.getFirst()) ? overlay : List.of());
      covered = Math.min(covered, window.last());
      sortedKeys += window.keys().length;
    }
  }

  private RowCache[] layers() {
    return since == EVER && ofVersion == 0
        ? rows.layers(table)
        : new RowCache[] {rows.caches.of(table)};
  }

  /**
   * Advances to the next rows.
   *
   * @return their number; 0 at the end
   * @throws Refusal UNAVAILABLE if the replica was closed; CHANGES_GONE if tombstones were removed
   *     that belong to the scan; VERSION_UNKNOWN if the version was deleted; MODEL_UNKNOWN if the
   *     table was dropped
   * @throws io.tensorhold.server.store.StoreException if a row can't be read or is damaged
   */
  public int next() {
    int count = 0;
    while (count == 0 && !ended) {
      count = nextPage();
    }
    return count;
  }

  /** As {@link #next}, but visits no more than {@link #most} rows, and may skip them all. */
  public int nextPage() {
    while (!ended) {
      int changes = changesOfDisk();
      if (changes != changesOfStored) {
        sources.forEach(RowKeys::forgetStored);
        changesOfStored = changes;
      }
      // Parents first: the rows of a deleted one go only when the fork's copies are on disk.
      sources
          .subList(1, sources.size())
          .reversed()
          .forEach(parent -> parent.readStoredKeys(from, most));
      sources.getFirst().readStored(from, most);
      synchronized (rows.lock) {
        rows.lock.requireOpen();
        if (changes != changesOfDisk()) {
          if (sources.size() > 1 || from > covered) {
            continue;
          }
          sources.getFirst().keepOnlyKeys();
        }
        if (since >= 0) {
          rows.requireTombstones(table, since);
        }
        var _ = rows.indexOf(table, ofVersion);
        if (from > covered) {
          takeUnflushed();
        }
        int candidates = candidates();
        while (candidates > 0 && keys[candidates - 1] > covered) {
          candidates--;
        }
        visitedRows += candidates;
        long last = candidates < most ? covered : keys[candidates - 1];
        ended = last == Long.MAX_VALUE;
        if (!ended) {
          from = last + 1;
        }
        return take(candidates);
      }
    }
    return 0;
  }

  /** A flush frees a deleted parent's rows before it ends, but after it has stored the fork's. */
  private int changesOfDisk() {
    return rows.caches.flushes() + rows.store.frees();
  }

  /**
   * Whether it has visited half as many rows as it has sorted dirty keys, under the shard's lock.
   * Scans that begin anew sooner spend most of their time on that.
   */
  public boolean isAmortized() {
    return 2 * visitedRows >= sortedKeys;
  }

  /** The key up to which the pages so far have visited all rows; at the end, the largest long. */
  public long visited() {
    return ended ? Long.MAX_VALUE : from - 1;
  }

  /** The next keys of rows of the table, and of those that it may inherit. */
  private int candidates() {
    int count = 0;
    for (RowKeys source : sources) {
      int more = source.merge(from, most);
      if (source.equals(sources.getFirst())) {
        System.arraycopy(source.keys, 0, keys, 0, more);
        System.arraycopy(source.rows, 0, storedRows, 0, more);
        count = more;
      } else {
        count = unite(count, source.keys, more);
      }
    }
    return count;
  }

  /** Adds keys that a parent has, and takes the first ones of all. */
  private int unite(int own, long[] others, int ofOthers) {
    long[] ownKeys = Arrays.copyOf(keys, own);
    MemorySegment[] ownRows = Arrays.copyOf(storedRows, own);
    int count = 0;
    int at = 0;
    int other = 0;
    while (count < most && (at < own || other < ofOthers)) {
      if (other == ofOthers || (at < own && ownKeys[at] <= others[other])) {
        other += other < ofOthers && ownKeys[at] == others[other] ? 1 : 0;
        storedRows[count] = ownRows[at];
        keys[count++] = ownKeys[at++];
      } else {
        storedRows[count] = null;
        keys[count++] = others[other++];
      }
    }
    return count;
  }

  /** Copies those candidates that belong to the scan, from the newest layer that has them. */
  private int take(int candidates) {
    RowCache[] layers = layers();
    RowReads reads = rows.caches.reads;
    long[] missed = new long[candidates];
    int misses = 0;
    for (int i = 0; i < candidates; i++) {
      if (storedRows[i] == null && !copy(layers, i, 0)) { // it was flushed since the scan began
        missed[misses++] = keys[i];
      }
    }
    if (misses > 0) {
      reads.read(table.id(), missed, misses, rowBytes);
    }
    int miss = 0;
    for (int i = 0; i < candidates; i++) {
      long to = (long) i * rowBytes;
      if (copy(layers, i, to)) {
        continue;
      }
      MemorySegment row = storedRows[i];
      if (row != null) {
        MemorySegment.copy(row, 0, page, to, row.byteSize());
      } else if (reads.found(miss++)) {
        MemorySegment.copy(reads.memory(), reads.offset(miss - 1), page, to, rowBytes);
      } else {
        RowLayout.remove(page, to);
      }
    }
    if (ofVersion != 0) {
      takeKept(candidates);
    }
    if (sources.size() > 1) {
      takeInherited(candidates);
    }
    return selectWanted(candidates);
  }

  /** Replaces the rows that have changed since the version was sealed. */
  private void takeKept(int candidates) {
    long[] changed = new long[candidates];
    int[] positions = new int[candidates];
    int count = 0;
    for (int i = 0; i < candidates; i++) {
      long row = (long) i * rowBytes;
      if (RowLayout.lost(page, row) || RowLayout.logIndex(page, row) > version) {
        positions[count] = i;
        changed[count++] = keys[i];
        if (!RowLayout.lost(page, row)) {
          RowLayout.remove(page, row);
        }
      }
    }
    rows.caches.versions.find(
        table, version, changed, count, (i, memory, row) -> take(memory, row, positions[i]));
  }

  private void takeInherited(int candidates) {
    int[] positions =
        IntStream.range(0, candidates)
            .filter(i -> RowLayout.absent(page, (long) i * rowBytes))
            .toArray();
    long[] wanted = Arrays.stream(positions).mapToLong(i -> keys[i]).toArray();
    rows.caches.inherited.find(
        table, wanted, wanted.length, (i, memory, row) -> take(memory, row, positions[i]));
  }

  private void take(MemorySegment memory, long row, int i) {
    long bytes = Math.min(rowBytes, memory.byteSize() - row);
    MemorySegment.copy(memory, row, page, (long) i * rowBytes, bytes);
  }

  /** Moves the rows that belong to the scan to the beginning, and returns their number. */
  private int selectWanted(int candidates) {
    int count = 0;
    for (int i = 0; i < candidates; i++) {
      long row = (long) i * rowBytes;
      if (since >= EVER || ofVersion != 0) {
        RowCachePool.requireIntact(table, keys[i], page, row);
      }
      if (wanted(row)) {
        if (count < i) {
          MemorySegment.copy(page, row, page, (long) count * rowBytes, rowBytes);
        }
        keys[count++] = keys[i];
      }
    }
    return count;
  }

  private boolean wanted(long row) {
    return since == EVER
        ? RowLayout.live(page, row)
        : !RowLayout.absent(page, row)
            && !RowLayout.lost(page, row)
            && RowLayout.logIndex(page, row) > since;
  }

  private boolean copy(RowCache[] layers, int i, long to) {
    for (RowCache layer : layers) {
      int slot = layer.find(keys[i]);
      if (slot != RowCache.ABSENT) {
        MemorySegment.copy(layer.page(slot), layer.offset(slot), page, to, rowBytes);
        return true;
      }
    }
    return false;
  }

  /** Maximum number of rows of one {@link #next}. */
  public int most() {
    return most;
  }

  /** Key of the i-th row of the last {@link #next}. */
  public long key(int i) {
    return keys[i];
  }

  /** The i-th row of the last {@link #next} as it is stored, valid until the next one. */
  MemorySegment row(int i) {
    return page.asSlice((long) i * rowBytes, evicted(i) ? RowLayout.HEADER_BYTES : rowBytes);
  }

  /** Whether the i-th row of the last {@link #next} is a tombstone. */
  public boolean evicted(int i) {
    return RowLayout.evicted(page, (long) i * rowBytes);
  }

  /** Log index of the last update of the i-th row of the last {@link #next}. */
  public long logIndex(int i) {
    return RowLayout.logIndex(page, (long) i * rowBytes);
  }

  /** Number of optimizer steps of the i-th row of the last {@link #next}. */
  public long steps(int i) {
    return RowLayout.step(page, (long) i * rowBytes);
  }

  /** The L2 norm of the weights of the i-th row of the last {@link #next}. */
  public double norm(int i, RowHistograms sums) {
    return sums.norm(page, (long) i * rowBytes);
  }

  /** Log index up to which the scan contains all changes; it may contain later ones. */
  public long version() {
    return version;
  }

  /** Writes the weights of the i-th row of the last {@link #next}, encoded by a codec. */
  public void weights(int i, Codec codec, MemorySegment out, long at) {
    update.read(table, page, (long) i * rowBytes, codec, out, at);
  }

  /**
   * Writes steps, weights and optimizer state of the i-th row of the last {@link #next}, as a
   * RESTORE takes them.
   */
  public void whole(int i, MemorySegment out, long at) {
    long row = (long) i * rowBytes;
    out.set(RowUpdate.STEPS, at, (int) RowLayout.step(page, row));
    long bytes = (long) rowBytes - RowLayout.HEADER_BYTES;
    MemorySegment.copy(
        page, row + RowLayout.HEADER_BYTES, out, at + RowUpdate.STEPS.byteSize(), bytes);
  }

  /** Adds the i-th row of the last {@link #next} to histograms. */
  public void sum(int i, RowHistograms sums) {
    sums.add(page, (long) i * rowBytes);
  }

  @Override
  public void close() {
    OffHeap.free(page);
    update.close();
  }
}
