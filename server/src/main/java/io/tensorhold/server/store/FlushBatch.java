package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.BlockKeys;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.Iterator;
import java.util.List;
import java.util.NavigableMap;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;
import org.rocksdb.RocksDBException;
import org.rocksdb.SstFileWriter;

/**
 * Content of a flush.
 *
 * @param blocks their memory does not change until they are written
 * @param state new state record, outside the heap
 * @param parameters new parameter records, by id; null is a deletion
 * @param rows of tables; null if there are none
 * @param kept keys of blocks that are preserved for versions from now on, and whether they had been
 *     written
 * @param unkept keys of blocks that were preserved, and are deleted unless the flush has them again
 */
public record FlushBatch(
    NavigableMap<BlockKey, MemorySegment> blocks,
    MemorySegment state,
    NavigableMap<Long, byte @Nullable []> parameters,
    @Nullable Rows rows,
    NavigableMap<BlockKey, Boolean> kept,
    List<BlockKeys> unkept) {

  /** A flush of nothing but blocks. */
  public FlushBatch(NavigableMap<BlockKey, MemorySegment> blocks, MemorySegment state) {
    this(blocks, state, new TreeMap<>(), null, new TreeMap<>(), List.of());
  }

  /**
   * Cursor over the rows of a flush: first the live ones, in the order of their tables (unsigned)
   * and keys, then those that are kept for versions, in the order of tables, keys and seals.
   */
  public interface Rows {
    /** In place of a seal: the row is live. */
    long LIVE = -1;

    /** Advances to the next row; false at the end. */
    boolean next();

    /** Table of the current row. */
    long table();

    /** Key of the current row. */
    long key();

    /** Log index of the seal that the current row is kept for; {@link #LIVE} if for none. */
    long seal();

    /** Bytes of the current row, which do not change until {@link #next}. */
    MemorySegment row();
  }

  /** The keys of the blocks that it writes or deletes, in order. */
  Iterator<BlockKey> blockKeys() {
    return new MergedKeys(blocks.keySet(), unkept);
  }

  /** Writes the blocks, whose keys come first. */
  void blocksTo(SstFileWriter writer) throws RocksDBException {
    for (Iterator<BlockKey> keys = blockKeys(); keys.hasNext(); ) {
      BlockKey block = keys.next();
      byte[] key = StoreKeys.block(block);
      MemorySegment memory = blocks.get(block);
      if (memory == null) {
        writer.delete(key);
      } else {
        BlockLayout.seal(memory);
        writer.put(ShardStore.direct(key), memory.asByteBuffer());
      }
    }
  }

  /** Writes everything except the blocks. */
  void restTo(SstFileWriter writer) throws RocksDBException {
    writer.put(ShardStore.direct(StoreKeys.STATE), state.asByteBuffer());
    for (var parameter : parameters.entrySet()) {
      put(writer, StoreKeys.parameter(parameter.getKey()), parameter.getValue());
    }
    Iterator<BlockKey> keptKeys = new MergedKeys(kept.keySet(), unkept);
    if (rows != null && rows.next()) {
      writer.delete(StoreKeys.PADDING_BEFORE_ROWS);
      put(writer, rows);
      if (keptKeys.hasNext()) {
        writer.delete(StoreKeys.PADDING_AFTER_ROWS);
      }
    }
    while (keptKeys.hasNext()) {
      BlockKey key = keptKeys.next();
      Boolean written = kept.get(key);
      byte[] value = written == null ? null : new byte[] {(byte) (written ? 1 : 0)};
      put(writer, StoreKeys.kept(key), value);
    }
  }

  private static void put(SstFileWriter writer, byte[] key, byte @Nullable [] value)
      throws RocksDBException {
    if (value == null) {
      writer.delete(key);
    } else {
      writer.put(key, value);
    }
  }

  /** Writes the current row and all that follow. */
  private static void put(SstFileWriter writer, Rows rows) throws RocksDBException {
    ByteBuffer key = ByteBuffer.allocateDirect(StoreKeys.KEPT_ROW_BYTES);
    do {
      if (RowLayout.absent(rows.row(), 0)) {
        writer.delete(StoreKeys.row(rows.table(), rows.key()));
        continue;
      }
      if (rows.seal() == Rows.LIVE) {
        StoreKeys.putRow(key.clear(), rows.table(), rows.key());
      } else {
        StoreKeys.putKeptRow(key.clear(), rows.table(), rows.key(), rows.seal());
      }
      writer.put(key.flip(), RowLayout.seal(rows.row()).asByteBuffer());
    } while (rows.next());
  }
}
