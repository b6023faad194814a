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
  private final MemorySegment[] storedRows = new MemorySegment[RowReads.MOST];
  private int stored;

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

  /** Reads the first {@code most} rows on disk from a key on; needs no lock. */
  void readStored(long from, int most) {
    stored = 0;
    store
        .liveRows()
        .forEach(
            table,
            from,
            (key, row) -> {
              storedKeys[stored] = key;
              storedRows[stored++] = row;
              return stored < most;
            });
  }

  /** The same without the rows: a page of each of a fork's parents would fill the heap. */
  void readStoredKeys(long from, int most) {
    stored = 0;
    store
        .liveRows()
        .forEachKey(
            table,
            from,
            key -> {
              storedKeys[stored++] = key;
              return stored < most;
            });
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
