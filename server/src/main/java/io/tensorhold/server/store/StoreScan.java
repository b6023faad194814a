package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.RowKey;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.function.Consumer;
import java.util.function.Function;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDBException;
import org.rocksdb.RocksIterator;

/**
 * Scan of a snapshot of a database, in the order of its keys, while flushes continue. Every value
 * is read from disk and verified, so that damage is found in data that nobody reads.
 *
 * <p>Files that the database deletes meanwhile stay on disk until the scan is closed.
 */
public final class StoreScan implements AutoCloseable {
  private static final int READ_AHEAD_BYTES = 2 << 20;

  /** Visitor of the values of a database. */
  public interface Visitor {
    /** Visits a block; the bytes belong to the visitor. */
    void block(BlockKey key, MemorySegment block);

    /** Takes that a block is kept for a version, or had never been written when it was sealed. */
    void kept(BlockKey key, boolean written);

    /** Visits a table's row; the bytes belong to the visitor. */
    void row(RowKey key, MemorySegment row);

    /** Visits a row that is kept for versions; the bytes belong to the visitor. */
    void keptRow(RowKey key, long seal, MemorySegment row);

    /** Visits the record of the shard's state, before all rows; valid during the call. */
    void state(MemorySegment record);

    /** Visits a parameter record. */
    void parameter(byte[] record);
  }

  private final ShardStore store;
  private final ReadOptions options =
      new ReadOptions().setFillCache(false).setReadaheadSize(READ_AHEAD_BYTES);
  private final RocksIterator at;
  private final Consumer<StoreScan> onClose;
  private boolean closed;

  StoreScan(
      ShardStore store, Function<ReadOptions, RocksIterator> open, Consumer<StoreScan> onClose) {
    this.store = store;
    this.onClose = onClose;
    at = open.apply(options);
    at.seekToFirst();
  }

  /**
   * Passes the next value to the visitor.
   *
   * @return its size; −1 at the end
   * @throws StoreException if it can't be read or is damaged, or the database was closed
   */
  public synchronized long step(Visitor visitor) {
    if (hasEnded()) {
      return -1;
    }
    byte[] key = at.key();
    if (Arrays.equals(key, StoreKeys.STATE)) {
      return stepState(visitor);
    }
    byte[] value = at.value();
    switch (key[0]) {
      case StoreKeys.BLOCK -> {
        MemorySegment block = MemorySegment.ofArray(value);
        String fault = BlockLayout.fault(block);
        if (fault != null) {
          throw store.damaged(StoreKeys.blockKey(key), fault);
        }
        visitor.block(StoreKeys.blockKey(key), block);
      }
      case StoreKeys.ROW -> visitor.row(StoreKeys.rowKey(key), store.checkedRow(key, value));
      case StoreKeys.KEPT_ROW ->
          visitor.keptRow(StoreKeys.rowKey(key), StoreKeys.seal(key), store.checkedRow(key, value));
      case StoreKeys.KEPT -> visitor.kept(StoreKeys.blockKey(key), value[0] != 0);
      default -> visitor.parameter(value);
    }
    at.next();
    return value.length;
  }

  /** Reads all that is left, and returns about the bytes that it takes in table files. */
  long measure() {
    long all = 0;
    byte[] first = new byte[1];
    while (true) {
      synchronized (this) { // not around the loop: closing the database would wait for it
        if (hasEnded()) {
          return all;
        }
        all += (long) Long.BYTES + at.key(first) + at.value(first);
        at.next();
      }
    }
  }

  private boolean hasEnded() {
    if (closed) {
      throw new StoreException("the database was closed", null, false, false);
    }
    if (at.isValid()) {
      return false;
    }
    try {
      at.status();
    } catch (RocksDBException e) {
      throw store.failure("can't read all of " + store, e);
    }
    return true;
  }

  /** The state record may not fit the heap. */
  private long stepState(Visitor visitor) {
    MemorySegment record = OffHeap.allocate(at.value(new byte[1]));
    try {
      var _ = at.value(record.asByteBuffer());
      visitor.state(record);
    } finally {
      OffHeap.free(record);
    }
    at.next();
    return record.byteSize();
  }

  @Override
  public synchronized void close() {
    if (!closed) {
      closed = true;
      at.close();
      options.close();
      onClose.accept(this);
    }
  }
}
