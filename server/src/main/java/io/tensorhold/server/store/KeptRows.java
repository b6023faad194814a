package io.tensorhold.server.store;

import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.BooleanSupplier;
import java.util.function.LongPredicate;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDBException;
import org.rocksdb.RocksIterator;
import org.rocksdb.Slice;
import org.rocksdb.Status;

/**
 * Rows on disk that are kept for sealed versions, in the order of tables, keys and seals.
 * Thread-safe.
 */
public final class KeptRows {
  /** Limits of a page. While one is read, the database can't be opened again after a failure. */
  private static final int PAGE_ROWS = 16_384;

  private static final long PAGE_BYTES = 4 << 20;

  /** Steps to the next key that cost about as much as a search for it. */
  private static final int STEPS = 8;

  /** Tombstones that cost about as much as an iterator for a single key. */
  private static final int TOMBSTONES = 64;

  private final ShardStore store;
  private final Database database;

  KeptRows(ShardStore store, Database database) {
    this.store = store;
    this.database = database;
  }

  /** Visitor of kept rows. */
  public interface Visitor {
    /** Visits a row and returns whether to continue; the bytes belong to the visitor. */
    boolean visit(long key, long seal, MemorySegment row);
  }

  /** Whether a table may have a kept row; see {@link ShardStore#mayHave}. */
  public boolean any(long table) {
    return store.mayHave(StoreKeys.firstKeptRow(table), StoreKeys.keptRowsEnd(table));
  }

  /** Calls back with the kept rows of a table, in order, until the visitor returns false. */
  public void forEach(long table, Visitor visitor) {
    byte[] from = StoreKeys.firstKeptRow(table);
    while (from != null) {
      from = page(table, from, at -> visit(at, visitor));
    }
  }

  /** Visits a page of rows; returns where the next begins, or null at the end or the visitor's. */
  private byte @Nullable [] page(long table, byte[] from, Predicate<RocksIterator> visitor) {
    byte[][] next = {null};
    scan(
        table,
        at -> {
          long bytes = 0;
          int rows = 0;
          for (at.seek(from); at.isValid() && visitor.test(at); at.next()) {
            bytes += at.value().length;
            if (++rows == PAGE_ROWS || bytes > PAGE_BYTES) {
              byte[] key = at.key();
              next[0] = Arrays.copyOf(key, key.length + 1);
              return;
            }
          }
        });
    return next[0];
  }

  /**
   * Calls back with the row that is kept for a seal or else for the next later one, for each key
   * that has one, in order.
   *
   * @param keys ascending up to {@code count}
   * @param inMemory whether the caller has the seal's row of a key, so that damage does not matter
   * @param losesDamaged whether a key that may lie in a damaged part gets a lost row; otherwise
   *     this fails
   */
  public void find(
      long table,
      long[] keys,
      int count,
      long seal,
      LongPredicate inMemory,
      BooleanSupplier losesDamaged,
      Visitor visitor) {
    int[] next = {0};
    int step = count;
    try (KeptRowSalvage salvage = new KeptRowSalvage(store)) {
      while (next[0] < count) {
        int end = Math.min(count, next[0] + step);
        try {
          find(table, keys, next, end, seal, visitor);
          next[0] = end;
        } catch (StoreException e) {
          if (!e.damagedForGood()) {
            throw e;
          }
          if (step == 1) {
            long key = keys[end - 1];
            if (!inMemory.test(key)) {
              MemorySegment row = salvage.find(table, key, seal);
              if (row == null && !losesDamaged.getAsBoolean()) {
                throw e;
              }
              boolean _ = visitor.visit(key, seal, row == null ? RowLayout.lostHeader() : row);
            }
            next[0] = end;
          }
          step = 1; // the damage may lie between the keys
        }
      }
    }
  }

  /**
   * Finds the keys from {@code next[0]} up to {@code end}, and advances it past each one found.
   *
   * <p>Until a compaction, each row of a deleted version is a tombstone that an iterator has to
   * pass. Where many lie between the keys, each key gets an iterator that ends with it.
   */
  private void find(long table, long[] keys, int[] next, int end, long seal, Visitor visitor) {
    boolean whole =
        scan(
            behind(table, keys[end - 1]),
            end - next[0] > 1 ? TOMBSTONES : 0,
            at -> {
              at.seek(StoreKeys.keptRow(table, keys[next[0]], seal));
              for (int i = next[0]; i < end && at.isValid(); i++) {
                advance(at, StoreKeys.keptRow(table, keys[i], seal));
                if (at.isValid() && StoreKeys.rowKey(at.key()).key() == keys[i]) {
                  boolean _ = visit(at, visitor);
                  next[0] = i + 1;
                }
              }
            });
    for (int i = next[0]; !whole && i < end; i++) {
      next[0] = i;
      find(table, keys, next, i + 1, seal, visitor);
    }
  }

  /** Whether a row that is kept for a seal or a later one is known to be that seal's. */
  public static boolean isOf(long seal, MemorySegment memory, long row) {
    return !RowLayout.lost(memory, row) && RowLayout.logIndex(memory, row) <= seal;
  }

  /** Follows the kept rows of a key. */
  private static byte[] behind(long table, long key) {
    return StoreKeys.keptRow(table, key, -1);
  }

  /** A deletion of those kept rows of a table that a visitor accepts. */
  public Deletion deletion(long table, Visitor garbage) {
    return new Deletion(table, garbage);
  }

  /** A deletion in steps; for one thread. */
  public final class Deletion {
    private final long table;
    private final Visitor garbage;
    private byte[] from;
    private boolean deleted;

    private Deletion(long table, Visitor garbage) {
      this.table = table;
      this.garbage = garbage;
      this.from = StoreKeys.firstKeptRow(table);
    }

    /** Visits some rows, and deletes those that were accepted; false at the end. */
    public boolean step() {
      List<byte[]> accepted = new ArrayList<>();
      byte[] next =
          page(
              table,
              from,
              at -> {
                if (visit(at, garbage)) {
                  accepted.add(at.key());
                }
                return true;
              });
      if (!accepted.isEmpty()) {
        store.delete(accepted);
        deleted = true;
      }
      if (next != null) {
        from = next; // only now: a step that fails can be repeated
      } else if (deleted) {
        store.compactions().noteFreed(); // not before: a compaction would copy the rest
      }
      return next != null;
    }
  }

  private static void advance(RocksIterator at, byte[] key) {
    for (int step = 0; at.isValid() && Arrays.compareUnsigned(at.key(), key) < 0; step++) {
      if (step < STEPS) {
        at.next();
      } else {
        at.seek(key);
      }
    }
  }

  private boolean visit(RocksIterator at, Visitor visitor) {
    byte[] key = at.key();
    return visitor.visit(
        StoreKeys.rowKey(key).key(), StoreKeys.seal(key), store.checkedRow(key, at.value()));
  }

  private interface Use {
    void of(RocksIterator at);
  }

  private void scan(long table, Use use) {
    boolean _ = scan(StoreKeys.keptRowsEnd(table), 0, use);
  }

  /** False if the iterator has ended early, at more than so many tombstones in a row; 0: any. */
  private boolean scan(byte[] bound, int tombstones, Use use) {
    try (Slice end = new Slice(bound);
        ReadOptions read = new ReadOptions().setIterateUpperBound(end).setFillCache(false)) {
      read.setMaxSkippableInternalKeys(tombstones);
      return database.read(
          rocks -> {
            try (RocksIterator at = rocks.newIterator(read)) {
              use.of(at);
              at.status();
              return true;
            } catch (RocksDBException e) {
              Status why = e.getStatus();
              if (tombstones == 0 || why == null || why.getCode() != Status.Code.Incomplete) {
                throw e;
              }
              return false;
            }
          });
    } catch (RocksDBException e) {
      throw store.failure("can't read rows of versions in " + store, e);
    }
  }
}
