package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.RowKey;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.metadata.ShardLock;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.update.RowUpdate;
import io.tensorhold.server.store.RowLayout;
import io.tensorhold.server.store.RowReads;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import java.util.stream.IntStream;

/**
 * Read-through, write-back caches of a shard's tables within one memory budget. Runs under the
 * shard's lock.
 *
 * <p>A table takes pages as long as the budget allows, then evicts its own clean rows. A table with
 * less than half of an equal share takes a page from the largest one. The budget is exceeded only
 * while dirty rows take nearly all of it: the owner of the shard flushes before that, and the pages
 * are freed when the flush has ended.
 *
 * <p>A row on disk may be ahead of the applied index, because a flush does not freeze rows ({@link
 * RowFlush}). Such a row is marked when it is read, and skips log entries up to its own index.
 */
final class RowCachePool {
  /** Rows looked up together: those found are used before the others can evict them. */
  private static final int CHUNK = RowReads.MOST;

  /**
   * A layer of kept rows takes the heap of two blocks, and all layers a quarter of what those do.
   */
  private static final int BLOCKS_FOR_A_LAYER = 8;

  private final ShardStore store;
  private final ShardMetadata metadata;
  private final LongSupplier budget;
  private final LongSupplier mostBlocks;
  final RowReads reads;
  final VersionedRows versions;
  final InheritedRows inherited;
  private final TreeMap<Long, RowCache> caches = new TreeMap<>(Long::compareUnsigned);
  private final RowMemory total = new RowMemory();
  private final long[] missed = new long[CHUNK];
  private final int[] missedAt = new int[CHUNK];
  private int[] slots = new int[CHUNK];
  private MemorySegment parents = OffHeap.allocate(0);
  private long lookups;

  /** Flushes that have ended: until the next one does, rows that are not cached are as on disk. */
  private volatile int flushes;

  /** {@link #flushes} when the largest table had no page to spare: only a flush gives it one. */
  private int searchedInVain = -1;

  private long misses;

  RowCachePool(
      ShardStore store,
      ShardMetadata metadata,
      LongSupplier budget,
      LongSupplier mostBlocks,
      BooleanSupplier losesDamaged,
      RowUpdate update) {
    this.store = store;
    this.metadata = metadata;
    this.budget = budget;
    this.mostBlocks = mostBlocks;
    this.reads = store.rowReads(losesDamaged);
    this.versions = new VersionedRows(store, metadata, budget, losesDamaged);
    this.inherited = new InheritedRows(metadata, versions, update, this::of);
  }

  /** The cache of a table. */
  RowCache of(ParameterRecord table) {
    RowCache cache = caches.get(table.id());
    if (cache == null) {
      boolean onDisk = store.liveRows().any(table.id());
      cache = new RowCache(table.rowBytes(), budget.getAsLong(), total);
      cache.onDisk = onDisk;
      caches.put(table.id(), cache);
    }
    return cache;
  }

  /** Changes a cached row, the i-th of those that a command names. */
  interface RowChange {
    /**
     * Changes a row.
     *
     * @param inherited whether it is a copy of a parent's, which is dropped unless it becomes dirty
     */
    void change(RowCache cache, int slot, int i, boolean inherited);
  }

  /**
   * Loads and changes rows; cached ones first, so that the others can't evict them.
   *
   * @param replaces whether the change replaces whole rows, which are then not read from disk.
   *     Should a row be ahead there during a replay, the log makes it again from here
   */
  void update(ParameterRecord table, long[] keys, boolean replaces, RowChange change) {
    RowCache cache = of(table);
    for (int from = 0; from < keys.length; from += CHUNK) {
      int to = Math.min(keys.length, from + CHUNK);
      find(cache, keys, from, to, cache.rowBytes());
      int count = 0;
      for (int i = from; i < to; i++) {
        if (slots[i] == RowCache.ABSENT) {
          missed[count] = keys[i];
          missedAt[count++] = i;
        } else {
          cache.use(slots[i]);
          change.change(cache, slots[i], i, false);
        }
      }
      boolean read = !replaces && readMissed(table, cache, count);
      BitSet fromParents = replaces ? new BitSet() : inherit(table, count, read);
      for (int m = 0; m < count; m++) {
        int slot = insert(cache, missed[m]);
        if (read && reads.found(m)) {
          copyRead(m, cache, slot);
        } else if (fromParents.get(m)) {
          long at = (long) m * cache.rowBytes();
          MemorySegment.copy(parents, at, cache.page(slot), cache.offset(slot), cache.rowBytes());
        } else {
          RowLayout.remove(cache.page(slot), cache.offset(slot));
        }
        change.change(cache, slot, missedAt[m], fromParents.get(m));
        if (untouched(cache.page(slot), cache.offset(slot))
            || (fromParents.get(m) && !cache.dirty(slot))) {
          cache.remove(slot);
        }
      }
    }
  }

  /**
   * Copies those missed rows that a fork inherits, and returns their positions. Of what a parent
   * has evicted it gets the tombstone, if there is a parent behind: that goes on to hide its row,
   * in the fork and in its versions, when the nearer parent is deleted.
   */
  private BitSet inherit(ParameterRecord table, int count, boolean read) {
    BitSet found = new BitSet();
    if (table.parents().isEmpty()) {
      return found;
    }
    int[] positions = IntStream.range(0, count).filter(m -> !(read && reads.found(m))).toArray();
    long[] keys = Arrays.stream(positions).mapToLong(m -> missed[m]).toArray();
    int rowBytes = table.rowBytes();
    parents = OffHeap.atLeast((long) CHUNK * rowBytes, parents);
    inherited.find(
        table,
        keys,
        keys.length,
        table.parents().size() > 1,
        (i, memory, row) -> {
          long bytes = Math.min(rowBytes, memory.byteSize() - row);
          MemorySegment.copy(memory, row, parents, (long) positions[i] * rowBytes, bytes);
          found.set(positions[i]);
        });
    return found;
  }

  /** Whether a row did not exist, and still does not. */
  private static boolean untouched(MemorySegment page, long row) {
    return RowLayout.absent(page, row) && RowLayout.logIndex(page, row) == 0;
  }

  /** Receives rows; the i-th of those that were looked up. */
  interface RowVisitor {
    /** The row's memory is valid during the call. */
    void row(int i, MemorySegment memory, long row);

    void absent(int i);
  }

  /**
   * Looks up rows in several layers, newest first, and then on disk. Rows that are read from disk
   * are added to the last layer, which is the table's cache; those that a fork inherits, to its
   * parent's.
   */
  void lookUp(
      ParameterRecord table, RowCache[] layers, long[] keys, int from, int to, RowVisitor visitor) {
    for (int chunk = from; chunk < to; chunk += CHUNK) {
      int end = Math.min(to, chunk + CHUNK);
      find(layers[0], keys, chunk, end, RowLayout.HEADER_BYTES + table.rowWeightBytes());
      int count = 0;
      for (int i = chunk; i < end; i++) {
        RowCache layer = layers[0];
        int slot = slots[i];
        for (int next = 1; next < layers.length && slot == RowCache.ABSENT; next++) {
          layer = layers[next];
          slot = layer.find(keys[i]);
        }
        if (slot == RowCache.ABSENT) {
          missed[count] = keys[i];
          missedAt[count++] = i;
        } else {
          layer.use(slot);
          visitor.row(i, layer.page(slot), layer.offset(slot));
        }
      }
      RowCache cache = layers[layers.length - 1];
      boolean read = readMissed(table, cache, count);
      int absent = 0;
      for (int m = 0; m < count; m++) {
        if (read && reads.found(m)) {
          visitor.row(missedAt[m], reads.memory(), reads.offset(m));
          copyRead(m, cache, insert(cache, missed[m]));
        } else {
          missedAt[absent++] = missedAt[m];
        }
      }
      inherited.pass(table, keys, missedAt, absent, this::load, visitor);
    }
  }

  /** Has the cache of a table hold its live rows of up to a chunk of keys. */
  private void load(ParameterRecord table, long[] keys) {
    RowCache cache = of(table);
    int count = 0;
    for (long key : keys) {
      int slot = cache.find(key);
      if (slot == RowCache.ABSENT) {
        missed[count++] = key;
      } else {
        cache.use(slot);
      }
    }
    if (readMissed(table, cache, count)) {
      for (int m = 0; m < count; m++) {
        if (reads.found(m)) {
          copyRead(m, cache, insert(cache, missed[m]));
        }
      }
    }
  }

  /** Finds the slots of some rows, and prefetches the first bytes of each. */
  private void find(RowCache cache, long[] keys, int from, int to, int bytes) {
    if (slots.length < to) {
      slots = new int[Math.max(to, 2 * slots.length)];
    }
    lookups += to - from;
    cache.find(keys, from, to, slots);
    cache.touch(slots, from, to, bytes);
  }

  /** Reads the missed rows from disk; false if there can't be any. */
  private boolean readMissed(ParameterRecord table, RowCache cache, int count) {
    if (count == 0 || !cache.onDisk) {
      return false;
    }
    misses += count;
    reads.read(table.id(), missed, count, table.rowBytes());
    return true;
  }

  /** Copies a row that was read from disk to its slot. */
  private void copyRead(int m, RowCache cache, int slot) {
    MemorySegment page = cache.page(slot);
    long row = cache.offset(slot);
    MemorySegment.copy(reads.memory(), reads.offset(m), page, row, cache.rowBytes());
    if (RowLayout.logIndex(page, row) > metadata.index) {
      cache.markAhead(slot);
    }
  }

  /** Refuses to use a row that was lost. */
  static void requireIntact(ParameterRecord table, long key, MemorySegment memory, long row) {
    if (RowLayout.lost(memory, row)) {
      throw lost(table, key);
    }
  }

  static StoreException lost(ParameterRecord table, long key) {
    return new StoreException(
        "row %s was damaged on disk, and no other server had a copy: assign it again"
            .formatted(new RowKey(table.id(), key)));
  }

  /** A slot for a new row, for which others may be evicted. */
  private int insert(RowCache cache, long key) {
    if (cache.full()) {
      grow(cache);
    }
    return cache.insert(key);
  }

  private void grow(RowCache cache) {
    long allowed = budget.getAsLong();
    if (bytes() + cache.growthBytes() <= allowed) {
      cache.addPage();
      return;
    }
    if (searchedInVain != flushes
        && cache.bytes() + cache.growthBytes() < allowed / caches.size() / 2) {
      RowCache largest = cache;
      for (RowCache other : caches.values()) {
        largest = other.bytes() > largest.bytes() ? other : largest;
      }
      while (bytes() + cache.growthBytes() > allowed && largest.dropPage()) {
        // The largest gives up pages until there is enough memory.
      }
      if (bytes() + cache.growthBytes() <= allowed) {
        cache.addPage();
        return;
      }
      searchedInVain = largest.pages() > 0 ? flushes : searchedInVain;
    }
    if (!cache.evictsQuickly() || !cache.evict()) {
      cache.addPage();
    }
  }

  /** Frees memory above the budget, as far as rows are clean. */
  void shrink() {
    long allowed = budget.getAsLong();
    List<RowCache> bySize = new ArrayList<>(caches.values());
    bySize.sort((a, b) -> Long.compare(b.bytes(), a.bytes()));
    for (RowCache cache : bySize) {
      while (bytes() > allowed && cache.pages() > 1 && cache.dropPage()) {
        // Page by page.
      }
    }
    for (RowCache cache : bySize) { // many small tables, each of one page
      if (bytes() > allowed) {
        cache.dropPage();
      }
    }
  }

  RowFlush beginFlush(ShardLock lock) {
    versions.sweeps.beginFlush();
    return new RowFlush(lock, caches, versions);
  }

  /** Changes when rows may have been evicted that a reader of the disk has missed. */
  int flushes() {
    return flushes;
  }

  @SuppressWarnings("NonAtomicVolatileUpdate") // under the shard's lock
  void endFlush(RowFlush flush, boolean written) {
    flush.end(written);
    flushes++;
    if (written) {
      shrink();
    }
  }

  long bytes() {
    return versions.bytes() + total.bytes;
  }

  /** Memory of one table. */
  long bytes(long table) {
    RowCache cache = caches.get(table);
    return cache == null ? 0 : cache.bytes();
  }

  /** The same with the rows that are kept for its versions. */
  long bytesWithKept(long table) {
    return bytes(table) + versions.bytes(table);
  }

  long unflushedBytes() {
    return versions.bytes() + total.dirtyBytes + total.flushingBytes;
  }

  /** How urgently the dirty rows should be flushed. */
  FlushPressure pressure() {
    long allowed = budget.getAsLong();
    long dirty = versions.dirtyBytes() + total.dirtyBytes;
    long mostLayers = mostBlocks.getAsLong() / BLOCKS_FOR_A_LAYER;
    if (dirty > allowed / 2
        || unflushedBytes() > allowed - allowed / 4
        || versions.layerCount() > mostLayers) {
      return FlushPressure.NOW;
    }
    boolean soon =
        dirty > 3 * (allowed / 8) || versions.layerCount() > mostLayers / 2 || versions.wantSweep();
    return soon ? FlushPressure.SOON : FlushPressure.NONE;
  }

  /** Number of rows that were read or updated since the start. */
  long lookups() {
    return lookups;
  }

  /** Number of lookups that read from disk. */
  long misses() {
    return misses;
  }

  /** Removes the tables with ids from first to last. */
  void drop(long first, long last) {
    for (Map.Entry<Long, RowCache> entry : List.copyOf(caches.entrySet())) {
      if (IdRanges.between(first, entry.getKey(), last)) {
        entry.getValue().close();
        caches.remove(entry.getKey());
      }
    }
    versions.drop(first, last);
  }

  void close() {
    caches.values().forEach(RowCache::close);
    caches.clear();
    versions.close();
    inherited.close();
    OffHeap.free(parents);
    parents = OffHeap.allocate(0);
    reads.close();
  }
}
