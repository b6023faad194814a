package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.store.KeptRows;
import io.tensorhold.server.store.RowLayout;
import io.tensorhold.server.store.RowReads;
import io.tensorhold.server.store.ShardStore;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.TreeMap;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import java.util.stream.Stream;

/**
 * Rows of sealed versions, by copy-on-write. Runs under the shard's lock.
 *
 * <p>A row that changes for the first time since the latest seal is kept as it was, under the log
 * index of that seal. Every row has the index of its last update, which says all that is needed: a
 * live row was kept for the latest seal if its own index is higher, and a kept row is what the
 * versions sealed from its own index up to its seal have. So sealing copies nothing, and there is
 * no list of kept rows.
 *
 * <p>A version has the live row if that has not changed since, else the row kept for its own or the
 * next later seal. A row that is newer than the seal did not exist then. Tombstones stay as long as
 * there are older versions, so a key without a row or tombstone had none in any version.
 *
 * <p>Kept rows never change. They stay in memory until a flush has written them, in one atomic step
 * with the rows that replaced them ({@link RowFlush}).
 */
final class VersionedRows {
  /** Rows kept for one seal. */
  private record Layer(long table, long seal) {
    private static final Comparator<Layer> ORDER =
        ((Comparator<Layer>) (a, b) -> Long.compareUnsigned(a.table, b.table))
            .thenComparingLong(Layer::seal);
  }

  private final ShardMetadata metadata;
  private final KeptRows stored;
  private final RowReads reads;
  private final LongSupplier budget;
  private final BooleanSupplier losesDamaged;

  /** Rows that were kept since the last flush began, and those that it is writing. */
  private TreeMap<Layer, RowCache> kept = new TreeMap<>(Layer.ORDER);

  private TreeMap<Layer, RowCache> flushing = new TreeMap<>(Layer.ORDER);

  private final RowMemory total = new RowMemory();

  /** Memory of the rows that a flush is writing. */
  private long flushingBytes;

  /** Whether there may be kept rows of a table on disk. */
  private final Map<Long, Boolean> onDisk = new HashMap<>();

  final VersionSweeps sweeps;

  VersionedRows(
      ShardStore store, ShardMetadata metadata, LongSupplier budget, BooleanSupplier losesDamaged) {
    this.metadata = metadata;
    this.stored = store.keptRows();
    this.reads = store.rowReads(losesDamaged);
    this.budget = budget;
    this.losesDamaged = losesDamaged;
    this.sweeps = new VersionSweeps(metadata, stored);
  }

  /** Keeps a row for the latest seal of its model, before its first change since. */
  void keep(ParameterRecord table, long key, long latestSeal, MemorySegment memory, long row) {
    if (RowLayout.absent(memory, row) || RowLayout.logIndex(memory, row) > latestSeal) {
      return;
    }
    boolean[] known = {false};
    if (RowLayout.lost(memory, row)) { // whose index is lost, too: it may have been kept before
      find(table, latestSeal, new long[] {key}, 1, (i, found, at) -> known[0] = true);
    }
    RowCache rows =
        kept.computeIfAbsent(
            new Layer(table.id(), latestSeal),
            layer -> new RowCache(table.rowBytes(), budget.getAsLong(), total));
    if (!known[0] && rows.find(key) == RowCache.ABSENT) {
      rows.append(key, memory, row);
    }
  }

  /**
   * Reads rows as they were when a version was sealed, without loading them into the cache. Lost
   * rows are passed on as such: a log entry that copies one to a fork must not fail.
   */
  void read(
      RowCache live,
      ParameterRecord table,
      long seal,
      long[] keys,
      int from,
      int to,
      RowCachePool.RowVisitor visitor) {
    for (int chunk = from; chunk < to; chunk += RowReads.MOST) {
      int end = Math.min(to, chunk + RowReads.MOST);
      readChunk(live, table, keys, chunk, end, new ThenRows(table, seal, keys, visitor));
    }
  }

  private void readChunk(
      RowCache live, ParameterRecord table, long[] keys, int from, int to, ThenRows rows) {
    long[] missed = new long[to - from];
    int[] missedAt = new int[to - from];
    int misses = 0;
    for (int i = from; i < to; i++) {
      int slot = live.find(keys[i]);
      if (slot == RowCache.ABSENT) {
        missed[misses] = keys[i];
        missedAt[misses++] = i;
      } else {
        rows.add(i, live.page(slot), live.offset(slot));
      }
    }
    if (misses > 0 && live.onDisk) {
      reads.read(table.id(), missed, misses, table.rowBytes());
    }
    for (int m = 0; m < misses; m++) {
      if (live.onDisk && reads.found(m)) {
        rows.add(missedAt[m], reads.memory(), reads.offset(m));
      } else {
        rows.visitor.absent(missedAt[m]);
      }
    }
    rows.findChanged();
  }

  /** Passes on rows that are as they were at a seal, and finds what was kept of the others. */
  private final class ThenRows {
    private final ParameterRecord table;
    private final long seal;
    private final long[] keys;
    private final RowCachePool.RowVisitor visitor;
    private final BitSet changed = new BitSet();
    private final BitSet lost = new BitSet();

    ThenRows(ParameterRecord table, long seal, long[] keys, RowCachePool.RowVisitor visitor) {
      this.table = table;
      this.seal = seal;
      this.keys = keys;
      this.visitor = visitor;
    }

    void add(int i, MemorySegment memory, long row) {
      lost.set(i, RowLayout.lost(memory, row));
      if (!lost.get(i) && RowLayout.logIndex(memory, row) <= seal) {
        visitor.row(i, memory, row);
      } else {
        changed.set(i);
      }
    }

    void findChanged() {
      int[] positions = changed.stream().toArray();
      long[] wanted = Arrays.stream(positions).mapToLong(i -> keys[i]).toArray();
      find(
          table,
          seal,
          wanted,
          wanted.length,
          (i, memory, row) -> {
            changed.clear(positions[i]);
            visitor.row(positions[i], memory, row);
          });
      for (int i : changed.stream().toArray()) {
        if (lost.get(i)) {
          visitor.row(i, RowLayout.lostHeader(), 0);
        } else {
          visitor.absent(i);
        }
      }
    }
  }

  /** Receives a kept row of the i-th key, whose memory is valid during the call. */
  interface Visitor {
    void row(int i, MemorySegment memory, long row);
  }

  /**
   * Finds the rows that a seal has of keys whose live rows have changed since. Keys that have none
   * are left out.
   *
   * @param keys ascending up to {@code count}
   */
  void find(ParameterRecord table, long seal, long[] keys, int count, Visitor visitor) {
    if (count == 0) {
      return;
    }
    boolean[] found = new boolean[count];
    if (isOnDisk(table.id())) {
      int[] next = {0};
      stored.find(
          table.id(),
          keys,
          count,
          seal,
          key -> isInMemory(table.id(), key, seal),
          losesDamaged,
          (key, keptFor, row) -> {
            while (keys[next[0]] != key) {
              next[0]++;
            }
            found[next[0]] = true;
            visitIfThen(seal, next[0], row, 0, visitor);
            return true;
          });
    }
    for (RowCache layer : layers(table.id(), seal)) {
      for (int i = 0; i < count; i++) {
        int slot = found[i] ? RowCache.ABSENT : layer.find(keys[i]);
        if (slot != RowCache.ABSENT) {
          found[i] = true;
          visitIfThen(seal, i, layer.page(slot), layer.offset(slot), visitor);
        }
      }
    }
  }

  private boolean isInMemory(long table, long key, long seal) {
    for (RowCache layer : layers(table, seal)) {
      int slot = layer.find(key);
      if (slot != RowCache.ABSENT) {
        return KeptRows.isOf(seal, layer.page(slot), layer.offset(slot));
      }
    }
    return false;
  }

  private static void visitIfThen(
      long seal, int i, MemorySegment memory, long row, Visitor visitor) {
    if (RowLayout.logIndex(memory, row) <= seal) {
      visitor.row(i, memory, row);
    }
  }

  /** Layers in memory from a seal on; a row is in the first one that it was kept for. */
  private List<RowCache> layers(long table, long seal) {
    Layer from = new Layer(table, seal);
    Layer to = new Layer(table, Long.MAX_VALUE);
    List<RowCache> layers = new ArrayList<>(flushing.subMap(from, to).values());
    layers.addAll(kept.subMap(from, to).values());
    return layers;
  }

  private boolean isOnDisk(long table) {
    return onDisk.computeIfAbsent(table, stored::any);
  }

  NavigableSet<Long> seals(long table) {
    return metadata.versions.seals(table);
  }

  /** Whether any version has a kept row; the others are garbage. */
  static boolean isRead(NavigableSet<Long> seals, long keptFor, MemorySegment memory, long row) {
    Long first = seals.ceiling(RowLayout.logIndex(memory, row));
    return first != null && first <= keptFor;
  }

  /** Calls back with every kept row of a table that a version has, in no order. */
  void forEach(ParameterRecord table, KeptRows.Visitor visitor) {
    NavigableSet<Long> seals = metadata.versions.seals(table.id());
    stored.forEach(
        table.id(),
        (key, seal, row) -> {
          Layer layer = new Layer(table.id(), seal);
          return contains(kept, layer, key)
              || contains(flushing, layer, key)
              || !isRead(seals, seal, row, 0)
              || visitor.visit(key, seal, row);
        });
    forEachInMemory(
        table, (key, seal, row) -> !isRead(seals, seal, row, 0) || visitor.visit(key, seal, row));
  }

  /** Calls back with every kept row of a table that is not on disk yet. */
  void forEachInMemory(ParameterRecord table, KeptRows.Visitor visitor) {
    for (Map<Layer, RowCache> layers : List.of(kept, flushing)) {
      layers.forEach(
          (layer, rows) -> {
            if (layer.table == table.id()) {
              rows.forEachKey(
                  key -> {
                    int slot = rows.find(key);
                    MemorySegment row = rows.page(slot).asSlice(rows.offset(slot), rows.rowBytes());
                    var _ = visitor.visit(key, layer.seal, row);
                  });
            }
          });
    }
  }

  /** Whether a flush would let rows of deleted versions be freed. */
  boolean wantSweep() {
    return sweeps.anyUnswept(table -> isOnDisk(table) || !layers(table, 0).isEmpty());
  }

  private static boolean contains(Map<Layer, RowCache> layers, Layer layer, long key) {
    RowCache rows = layers.get(layer);
    return rows != null && rows.find(key) != RowCache.ABSENT;
  }

  /**
   * Freezes the rows kept so far for a flush, which has copied all live rows: what replaced a kept
   * row is then never on disk without it.
   */
  List<RowFlush.Part> beginFlush() {
    flushing = kept;
    flushingBytes = total.bytes;
    kept = new TreeMap<>(Layer.ORDER);
    TreeMap<Long, List<RowFlush.Layer>> tables = new TreeMap<>(Long::compareUnsigned);
    flushing.forEach(
        (layer, rows) ->
            tables
                .computeIfAbsent(layer.table, id -> new ArrayList<>())
                .add(new RowFlush.Layer(layer.seal, rows)));
    List<RowFlush.Part> parts = new ArrayList<>();
    tables.forEach((table, layers) -> parts.add(new RowFlush.Part(table, layers)));
    return parts;
  }

  void endFlush(boolean written) {
    sweeps.endFlush(written);
    TreeMap<Layer, RowCache> ended = flushing;
    flushing = new TreeMap<>(Layer.ORDER);
    flushingBytes = 0;
    ended.forEach(
        (layer, rows) -> {
          RowCache newer = written ? null : kept.get(layer);
          if (written) {
            onDisk.put(layer.table, true);
            rows.close();
          } else {
            if (newer != null) {
              newer.forEachKey(
                  key ->
                      rows.append(key, newer.page(newer.find(key)), newer.offset(newer.find(key))));
            }
            RowCache replaced = kept.put(layer, rows);
            if (replaced != null) {
              replaced.close();
            }
          }
        });
  }

  /** Pairs of a table and a seal with rows that no flush is writing yet. */
  int layerCount() {
    return kept.size();
  }

  /** Memory of the rows that no flush is writing yet. */
  long dirtyBytes() {
    return total.bytes - flushingBytes;
  }

  long bytes() {
    return total.bytes;
  }

  /** Memory of one table's kept rows. */
  long bytes(long table) {
    Layer first = new Layer(table, Long.MIN_VALUE);
    Layer last = new Layer(table, Long.MAX_VALUE);
    return Stream.of(kept, flushing)
        .flatMap(layers -> layers.subMap(first, true, last, true).values().stream())
        .mapToLong(RowCache::bytes)
        .sum();
  }

  void drop(long first, long last) {
    onDisk.keySet().removeIf(table -> IdRanges.between(first, table, last));
    for (Map<Layer, RowCache> layers : List.of(kept, flushing)) {
      layers
          .entrySet()
          .removeIf(
              layer -> {
                boolean dropped = IdRanges.between(first, layer.getKey().table, last);
                if (dropped) {
                  layer.getValue().close();
                }
                return dropped;
              });
    }
    flushingBytes = flushing.values().stream().mapToLong(RowCache::bytes).sum();
  }

  void close() {
    drop(0, -1);
    reads.close();
  }
}
