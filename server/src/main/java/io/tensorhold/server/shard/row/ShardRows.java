package io.tensorhold.server.shard.row;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RowKey;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.shard.metadata.ShardLock;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.update.RowUpdate;
import io.tensorhold.server.store.KeptRows;
import io.tensorhold.server.store.RowLayout;
import io.tensorhold.server.store.ShardStore;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.NavigableSet;
import java.util.function.BiConsumer;
import java.util.function.BooleanSupplier;
import java.util.function.IntConsumer;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Rows of a shard's tables.
 *
 * <p>Methods for readers ({@link #read}, the scans and figures) take the shard's lock; all others
 * run under it.
 *
 * <p>What sealed versions have of rows that changed since is in {@link VersionedRows}.
 */
public final class ShardRows {
  final ShardLock lock;
  final ShardStore store;
  private final ShardMetadata metadata;
  final RowCachePool caches;
  private final RowOverlay overlay;
  private final RowUpdate update;
  private final RowCommands commands;

  /**
   * The rows of a store.
   *
   * @param budget of the caches in bytes
   * @param mostBlocks that the heap can index for the shard
   * @param losesDamaged whether a row that is damaged on disk counts as lost from now on; otherwise
   *     reading it fails
   */
  public ShardRows(
      ShardLock lock,
      ShardStore store,
      ShardMetadata metadata,
      LongSupplier budget,
      LongSupplier mostBlocks,
      Kernels kernels,
      BooleanSupplier losesDamaged) {
    this.lock = lock;
    this.store = store;
    this.metadata = metadata;
    this.update = new RowUpdate(kernels);
    this.caches = new RowCachePool(store, metadata, budget, mostBlocks, losesDamaged, update);
    this.commands = new RowCommands(metadata, caches, update);
    this.overlay = new RowOverlay(caches, () -> budget.getAsLong() / 2, update);
  }

  /** Rows that pushes to CHECKPOINTED models have changed since the last checkpoint. */
  public RowOverlay overlay() {
    return overlay;
  }

  /** Applies commands of the log; under the shard's lock. */
  public RowCommands commands() {
    return commands;
  }

  /** Where to look up rows of a table, newest first, before disk. */
  RowCache[] layers(ParameterRecord table) {
    return overlay.over(caches.of(table), table.id());
  }

  /**
   * Reads rows as they are now, including changes of the overlay, or as they were in a version.
   *
   * @param version 0: as they are now
   * @param keys of the rows, from {@code from} up to {@code to}
   * @param codec of the result
   * @param out receives the rows one after another, from {@code at} on
   * @param absent receives the positions of rows that no push has reached, which are left out; if
   *     it is null, they are read as their initializer defines them
   * @return the number of bytes written
   * @throws io.tensorhold.server.store.StoreException if a row can't be read or is damaged
   * @throws Refusal VERSION_UNKNOWN if the version does not exist; MODEL_UNKNOWN if the table was
   *     dropped
   */
  public long read(
      ParameterRecord table,
      long version,
      long[] keys,
      int from,
      int to,
      Codec codec,
      MemorySegment out,
      long at,
      @Nullable IntConsumer absent) {
    synchronized (lock) {
      lock.requireOpen();
      RowReader reader = new RowReader(update, table, keys, from, codec, out, at, absent);
      if (version == 0) {
        metadata.requireNotDropped(table.id());
        caches.lookUp(table, layers(table), keys, from, to, reader);
      } else {
        long seal = metadata.versions.require(table.id(), version).index();
        int[] absentAt = new int[to - from];
        int[] count = {0};
        caches.versions.read(
            caches.of(table),
            table,
            seal,
            keys,
            from,
            to,
            new RowCachePool.RowVisitor() {
              @Override
              public void row(int i, MemorySegment memory, long row) {
                reader.row(i, memory, row);
              }

              @Override
              public void absent(int i) {
                absentAt[count[0]++] = i;
              }
            });
        Arrays.sort(absentAt, 0, count[0]);
        caches.inherited.pass(table, keys, absentAt, count[0], InheritedRows.Loader.NONE, reader);
      }
      return reader.finish(to - from);
    }
  }

  /** Reads rows as they are now. */
  public long read(
      ParameterRecord table,
      long[] keys,
      int from,
      int to,
      Codec codec,
      MemorySegment out,
      long at,
      @Nullable IntConsumer absent) {
    return read(table, 0, keys, from, to, codec, out, at, absent);
  }

  /** A scan of the existing rows of a table by ascending key; the caller closes it. */
  public RowScan scan(ParameterRecord table, long from) {
    return scan(table, 0, from);
  }

  /**
   * The same in a version.
   *
   * @throws Refusal VERSION_UNKNOWN if the version does not exist
   */
  public RowScan scan(ParameterRecord table, long version, long from) {
    return new RowScan(this, table, version, from, RowScan.EVER);
  }

  /**
   * A scan of the rows and tombstones that a table itself had in a version, without those that it
   * inherited. It fails at a lost row; the caller closes it.
   */
  public RowScan scanOwn(ParameterRecord table, long version, long from) {
    return new RowScan(this, table, version, from, RowScan.OWN);
  }

  /**
   * A scan of the rows that log entries after an index have updated or evicted, as they are now or
   * were in a version; the caller closes it.
   *
   * @throws Refusal CHANGES_GONE if tombstones after that index were removed, or the index is not
   *     one of this log; VERSION_UNKNOWN if the version does not exist
   */
  public RowScan changes(ParameterRecord table, long version, long from, long since) {
    return new RowScan(this, table, version, from, since);
  }

  /** A scan of all logged rows and tombstones; the caller closes it. */
  public RowScan scanStored(ParameterRecord table) {
    return new RowScan(this, table, 0, Long.MIN_VALUE, RowScan.STORED);
  }

  /** Log index of the state that a scan shows: the last one, or that of a version's seal. */
  long indexOf(ParameterRecord table, long version) {
    if (version != 0) {
      return metadata.versions.require(table.id(), version).index();
    }
    metadata.requireNotDropped(table.id());
    return metadata.index;
  }

  /** Refuses a list of changes from which evictions would be missing. */
  void requireTombstones(ParameterRecord table, long since) {
    long removed = metadata.expiry.removedTombstones(table.id());
    if (since < removed || since > metadata.index) {
      throw new Refusal(
              Reason.CHANGES_GONE,
              "changes since a version can't be told whole, take all rows again: value=%d allowed=%d..%d"
                  .formatted(since, removed, metadata.index))
          .with("value", since);
    }
  }

  /** Tombstones of a table up to this log index can be removed. */
  public long lastRemovable(ParameterRecord table) {
    synchronized (lock) {
      lock.requireOpen();
      return RowCommands.lastRemovable(metadata, table);
    }
  }

  /** The last log index known to be at least as old as a time; −1 if there is none. */
  public long updatedBefore(long unixMillis) {
    synchronized (lock) {
      lock.requireOpen();
      return metadata.expiry.clock.before(unixMillis);
    }
  }

  /** Unix time in milliseconds according to the log; {@link Long#MIN_VALUE} if it has none. */
  public long logTime() {
    synchronized (lock) {
      lock.requireOpen();
      return metadata.expiry.clock.now();
    }
  }

  /** Number of rows that were read or updated since the start. */
  public long rowsRead() {
    synchronized (lock) {
      return caches.lookups();
    }
  }

  /** Number of rows among them that were not in memory, and read from disk. */
  public long rowsFromDisk() {
    synchronized (lock) {
      return caches.misses();
    }
  }

  /** Calls back with every logged row of a table, whose memory is valid during the call. */
  public void forEach(ParameterRecord table, BiConsumer<RowKey, MemorySegment> consumer) {
    RowCache cache = caches.of(table);
    cache.forEachKey(
        key -> {
          int slot = cache.find(key);
          MemorySegment row = cache.page(slot).asSlice(cache.offset(slot), cache.rowBytes());
          if (!RowLayout.absent(row, 0)) {
            consumer.accept(new RowKey(table.id(), key), row);
          }
        });
    store
        .liveRows()
        .forEach(
            table.id(),
            (key, row) -> {
              if (cache.find(key) == RowCache.ABSENT) {
                consumer.accept(new RowKey(table.id(), key), row);
              }
              return true;
            });
  }

  /** Notes that a version of the model with these parameters was deleted. */
  public void versionDeleted(long first, long last) {
    caches.versions.sweeps.deleted(first, last);
  }

  /** The next deletion of rows that no version has any more; null if none can begin. */
  public @Nullable VersionSweep nextSweep() {
    synchronized (lock) {
      lock.requireOpen();
      return caches.versions.sweeps.next();
    }
  }

  /** Lets sweeps that have failed go on without a flush, which a full disk does not get. */
  public void retrySweeps() {
    synchronized (lock) {
      caches.versions.sweeps.retry();
    }
  }

  /** Whether {@link #nextSweep} has one. */
  public boolean hasSweep() {
    synchronized (lock) {
      return caches.versions.sweeps.anyReady();
    }
  }

  /** Whether one of the versions with these seals has a row that is kept for a seal. */
  public static boolean isRead(NavigableSet<Long> seals, long keptFor, MemorySegment row) {
    return VersionedRows.isRead(seals, keptFor, row, 0);
  }

  /**
   * Calls back with every row that is stored for a table, tombstones included: with {@link
   * Long#MAX_VALUE} as the seal if it is live. Reads the disk without the shard's lock.
   */
  public void forEachOwn(ParameterRecord table, KeptRows.Visitor visitor) {
    try (RowScan scan = new RowScan(this, table, 0, Long.MIN_VALUE, RowScan.OWN)) {
      for (int count = scan.next(); count > 0; count = scan.next()) {
        for (int i = 0; i < count; i++) {
          visitor.visit(scan.key(i), Long.MAX_VALUE, scan.row(i));
        }
      }
    }
    Map<Long, RowIndex> inMemory = new HashMap<>(); // by seal: a flush may put these on disk, too
    try {
      synchronized (lock) {
        lock.requireOpen();
        caches.versions.forEachInMemory(
            table,
            (key, seal, row) -> {
              inMemory.computeIfAbsent(seal, _ -> new RowIndex()).put(key, 0);
              return visitor.visit(key, seal, row);
            });
      }
      store
          .keptRows()
          .forEach(
              table.id(),
              (key, seal, row) -> {
                RowIndex seen = inMemory.get(seal);
                return (seen != null && seen.find(key) != RowIndex.ABSENT)
                    || visitor.visit(key, seal, row);
              });
    } finally {
      inMemory.values().forEach(RowIndex::close);
    }
  }

  /** Calls back with every kept row of a table that a version has. */
  public void forEachKept(ParameterRecord table, KeptRows.Visitor visitor) {
    caches.versions.forEach(table, visitor);
  }

  /** Removes tables; see {@link RowCachePool#drop}. */
  public void drop(long first, long last) {
    caches.drop(first, last);
  }

  public RowFlush beginFlush() {
    return caches.beginFlush(lock);
  }

  public void endFlush(RowFlush flush, boolean written) {
    caches.endFlush(flush, written);
  }

  /** Frees memory above the budget. */
  public void shrink() {
    caches.shrink();
  }

  public FlushPressure pressure() {
    return caches.pressure();
  }

  /** Memory of the rows, of the overlay and of the counted keys. */
  public long bytes() {
    return caches.bytes() + overlay.bytes() + metadata.expiry.bytes();
  }

  /** Memory of one table. */
  public long bytes(long table) {
    return caches.bytes(table);
  }

  /** The same with the rows that are kept for its versions. */
  public long bytesWithKept(long table) {
    return caches.bytesWithKept(table);
  }

  public long unflushedBytes() {
    return caches.unflushedBytes();
  }

  public void close() {
    caches.close();
    overlay.clear();
    update.close();
  }
}
