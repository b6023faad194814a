package io.tensorhold.server.store;

import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.function.LongPredicate;
import org.rocksdb.Range;
import org.rocksdb.RocksDBException;
import org.rocksdb.SizeApproximationFlag;
import org.rocksdb.Slice;

/** The rows of tables that the last flush has left on disk; {@link KeptRows} are older ones. */
public final class LiveRows {
  private final ShardStore store;
  private final Database database;

  LiveRows(ShardStore store, Database database) {
    this.store = store;
    this.database = database;
  }

  /** Whether a table may have a row; see {@link ShardStore#mayHave}. */
  public boolean any(long table) {
    return store.mayHave(StoreKeys.row(table, Long.MIN_VALUE), StoreKeys.rowsEnd(table));
  }

  /**
   * Calls back with the rows of a table, in the order of their keys, until the visitor returns
   * false. Tombstones are included, as a header without values.
   */
  public void forEach(long table, Visitor consumer) {
    forEach(table, Long.MIN_VALUE, consumer);
  }

  /** The same, from a key on. */
  public void forEach(long table, long from, Visitor consumer) {
    store.forEach(
        StoreKeys.row(table, from),
        StoreKeys.rowsEnd(table),
        "the rows of a table",
        at -> {
          byte[] key = at.key();
          return consumer.visit(StoreKeys.rowKey(key).key(), store.checkedRow(key, at.value()));
        });
  }

  /** The same with their keys alone. */
  public void forEachKey(long table, long from, LongPredicate visitor) {
    store.forEach(
        StoreKeys.row(table, from),
        StoreKeys.rowsEnd(table),
        "the rows of a table",
        at -> visitor.test(StoreKeys.rowKey(at.key()).key()));
  }

  /** Size of a table's rows in the table files, as RocksDB estimates it. */
  public long bytes(long table) {
    return bytes(StoreKeys.firstRow(table), StoreKeys.rowsEnd(table));
  }

  /** The same with the rows that are kept for its versions. */
  public long bytesWithKept(long table) {
    return bytes(table) + bytes(StoreKeys.firstKeptRow(table), StoreKeys.keptRowsEnd(table));
  }

  private long bytes(byte[] first, byte[] end) {
    try (Slice from = new Slice(first);
        Slice to = new Slice(end)) {
      List<Range> rows = List.of(new Range(from, to));
      return database.read(
          rocks -> rocks.getApproximateSizes(rows, SizeApproximationFlag.INCLUDE_FILES)[0]);
    } catch (RocksDBException e) {
      throw store.failure("can't measure the rows of a table in " + store, e);
    }
  }

  /** Visitor of stored rows. */
  public interface Visitor {
    /** Visits a row and returns whether to continue; the bytes belong to the visitor. */
    boolean visit(long key, MemorySegment row);
  }
}
