package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.Map;
import java.util.NavigableMap;
import org.jspecify.annotations.Nullable;
import org.rocksdb.RocksDBException;
import org.rocksdb.SstFileWriter;

/**
 * Content of a flush. A null value is a deletion.
 *
 * @param blocks their memory does not change until they are written
 * @param state new state record, outside the heap
 * @param parameters new parameter records, by id
 * @param rows of tables; null if there are none
 * @param kept keys of blocks that are preserved for versions from now on, and whether they had been
 *     written
 */
public record FlushBatch(
    NavigableMap<BlockKey, @Nullable MemorySegment> blocks,
    MemorySegment state,
    NavigableMap<Long, byte @Nullable []> parameters,
    @Nullable Rows rows,
    NavigableMap<BlockKey, @Nullable Boolean> kept) {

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

  /** Writes the blocks, whose keys come first. */
  void blocksTo(SstFileWriter writer) throws RocksDBException {
    for (Map.Entry<BlockKey, @Nullable MemorySegment> block : blocks.entrySet()) {
      byte[] key = StoreKeys.block(block.getKey());
      MemorySegment memory = block.getValue();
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
    if (rows != null && rows.next()) {
      writer.delete(StoreKeys.PADDING_BEFORE_ROWS);
      put(writer, rows);
      if (!kept.isEmpty()) {
        writer.delete(StoreKeys.PADDING_AFTER_ROWS);
      }
    }
    for (var one : kept.entrySet()) {
      Boolean written = one.getValue();
      byte[] value = written == null ? null : new byte[] {(byte) (written ? 1 : 0)};
      put(writer, StoreKeys.kept(one.getKey()), value);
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
