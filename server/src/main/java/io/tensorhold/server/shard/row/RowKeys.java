package io.tensorhold.server.shard.row;

import io.tensorhold.server.store.RowReads;
import io.tensorhold.server.store.ShardStore;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * Keys of a table's rows in ascending order, for a scan: of the rows on disk, and of those that
 * were not flushed when their window was taken, which a flush may move to disk behind its position.
 */
final class RowKeys {
  private final ShardStore store;
  private final long table;
  private final RowCache cache;
  private long[] unflushed = {};
  private final long[] storedKeys = new long[RowReads.MOST];
  private final @Nullable MemorySegment[] storedRows = new MemorySegment[RowReads.MOST];
  private int stored;

  /** Whether the disk has no rows behind those. */
  private boolean storedEnded;

  /** The keys of the last {@link #merge}. */
  final long[] keys = new long[RowReads.MOST];

  /** The row on disk of each of {@link #keys}; null if there was none, or it was not read. */
  final @Nullable MemorySegment[] rows = new MemorySegment[RowReads.MOST];

  /** The keys of a table, with the cache of its logged rows. */
  RowKeys(ShardStore store, long table, RowCache cache) {
    this.store = store;
    this.table = table;
    this.cache = cache;
  }

  boolean hasUnflushed() {
    return cache.unflushedRows() > 0;
  }

  /** Takes the next unflushed keys, with all of an overlay's layers; under the shard's lock. */
  KeyWindow takeUnflushed(long from, int most, List<RowCache> overlay) {
    long all = cache.unflushedRows() + overlay.stream().mapToLong(RowCache::rows).sum();
    KeyWindow.Builder lowest = new KeyWindow.Builder(from, Math.min(most, all));
    cache.forEachUnflushedKey(lowest);
    overlay.forEach(layer -> layer.forEachKey(lowest));
    KeyWindow window = lowest.build();
    unflushed = window.keys();
    return window;
  }

  /** Drops what was read from disk, which a flush has changed. */
  void forgetStored() {
    stored = 0;
    storedEnded = false;
  }

  /** Drops the rows that were read from disk, which a flush may have changed. */
  void keepOnlyKeys() {
    Arrays.fill(storedRows, null);
  }

  /** Has the first {@code most} rows on disk from a key on, which only rises; needs no lock. */
  void readStored(long from, int most) {
    if (needsMore(from, most)) {
      store.liveRows().forEach(table, unread(from), (key, row) -> add(key, row) < most);
      storedEnded |= stored < most;
    }
  }

  /** The same without the rows: a page of each of a fork's parents would fill the heap. */
  void readStoredKeys(long from, int most) {
    if (needsMore(from, most)) {
      store.liveRows().forEachKey(table, unread(from), key -> add(key, null) < most);
      storedEnded |= stored < most;
    }
  }

  /** Keeps what was read from a key on: reading it again would pass the same deleted rows. */
  private boolean needsMore(long from, int most) {
    int found = Arrays.binarySearch(storedKeys, 0, stored, from);
    int visited = found < 0 ? -found - 1 : found;
    stored -= visited;
    System.arraycopy(storedKeys, visited, storedKeys, 0, stored);
    System.arraycopy(storedRows, visited, storedRows, 0, stored);
    return stored < most && !storedEnded;
  }

  private long unread(long from) {
    return stored == 0 ? from : storedKeys[stored - 1] + 1;
  }

  private int add(long key, @Nullable MemorySegment row) {
    storedKeys[stored] = key;
    storedRows[stored] = row;
    storedEnded = key == Long.MAX_VALUE;
    return ++stored;
  }

  /**
   * Merges the rows of {@link #readStored} with the unflushed ones: the first {@code most} keys
   * from one on.
   *
   * @return their number
   */
  int merge(long from, int most) {
    int found = Arrays.binarySearch(unflushed, from);
    int next = found < 0 ? -found - 1 : found;
    int count = 0;
    int onDisk = 0;
    while (count < most && (onDisk < stored || next < unflushed.length)) {
      boolean both = onDisk < stored && next < unflushed.length;
      boolean disk = next == unflushed.length || (both && storedKeys[onDisk] <= unflushed[next]);
      if (disk && both && storedKeys[onDisk] == unflushed[next]) {
        next++;
      }
      rows[count] = disk ? storedRows[onDisk] : null;
      keys[count++] = disk ? storedKeys[onDisk++] : unflushed[next++];
    }
    return count;
  }
}
