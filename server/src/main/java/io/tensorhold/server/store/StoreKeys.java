package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.RowKey;
import java.nio.ByteBuffer;
import java.util.Arrays;

/**
 * The keys of a shard's database, sorted by the default (bytewise) comparator. On disk: do not
 * change.
 *
 * <pre>
 * 'B'  u64 parameter  u32 block  u64 version   a block (BlockLayout); version 0 is the live head,
 *                                              sealed versions follow as their complement, newest first
 * 'M'  u8 kind                                 state of the shard: kind 1 = {@link #STATE}
 * 'P'  u64 parameter                           a parameter's specification
 * 'R'  u64 table  u64 key                      a table's row (RowLayout); the key's sign bit is
 *                                              flipped, so that rows lie in the order of signed keys
 * 'S'  u64 table  u64 key  u64 seal            the row as it was when the log entry with this index
 *                                              sealed a version; the key as under 'R'
 * 'V'  u64 parameter  u32 block  u64 version   says that a block is kept for a version, so that nobody
 *                                              reads blocks to know which are: u8 1, or 0 if it had never
 *                                              been written and there is none
 * 'L', 'Q', 'T'  zeros                         padding: only ever deleted
 * </pre>
 *
 * Numbers are big-endian.
 */
final class StoreKeys {
  static final int BLOCK_BYTES = 21;
  static final byte BLOCK = 'B';
  static final int ROW_BYTES = 17;
  static final byte ROW = 'R';
  static final int KEPT_ROW_BYTES = 25;
  static final byte KEPT_ROW = 'S';
  static final byte[] STATE = {'M', 1};
  static final byte[] PARAMETERS_FROM = {'P'};
  static final byte[] PARAMETERS_TO = {'P' + 1};

  static final byte KEPT = 'V';
  static final byte[] KEPT_FROM = {KEPT};
  static final byte[] KEPT_TO = {KEPT + 1};

  static final byte[] PADDING_AFTER_BLOCKS = padding('L');
  static final byte[] PADDING_BEFORE_ROWS = padding('Q');
  static final byte[] PADDING_AFTER_ROWS = padding('T');

  private StoreKeys() {}

  /**
   * An unused key whose tombstone fills a data block of RocksDB, and so ends it.
   *
   * <p>A shard that opens reads its own records in every file, and the key that follows them. If
   * they shared a checksum with blocks or rows, damage of those would lose the whole shard. Files
   * of their own would multiply the compactions.
   */
  private static byte[] padding(char kind) {
    return Arrays.copyOf(new byte[] {(byte) kind}, RocksDbResources.DATA_BLOCK_BYTES);
  }

  static byte[] block(BlockKey key) {
    return block(BLOCK, key);
  }

  /** The first key behind a block's. */
  static byte[] after(BlockKey key) {
    return Arrays.copyOf(block(key), BLOCK_BYTES + 1);
  }

  /** The key that says that a block is kept. */
  static byte[] kept(BlockKey key) {
    return block(KEPT, key);
  }

  private static byte[] block(byte kind, BlockKey key) {
    return ByteBuffer.allocate(BLOCK_BYTES)
        .put(kind)
        .putLong(key.parameter())
        .putInt(key.block())
        .putLong(key.order())
        .array();
  }

  /** The block of a key of either kind. */
  static BlockKey blockKey(byte[] key) {
    ByteBuffer bytes = ByteBuffer.wrap(key, 1, BLOCK_BYTES - 1);
    long parameter = bytes.getLong();
    int block = bytes.getInt();
    long order = bytes.getLong();
    return new BlockKey(parameter, block, order == 0 ? 0 : ~order);
  }

  static byte[] firstBlock(long parameter) {
    return first(BLOCK, parameter);
  }

  static byte[] parameter(long parameter) {
    return ByteBuffer.allocate(9).put((byte) 'P').putLong(parameter).array();
  }

  static long parameterId(byte[] key) {
    return ByteBuffer.wrap(key, 1, 8).getLong();
  }

  /** Puts a row's key at the buffer's position. */
  static void putRow(ByteBuffer target, long table, long key) {
    target.put(ROW).putLong(table).putLong(key ^ Long.MIN_VALUE);
  }

  /** Puts the key of a row that is kept for versions at the buffer's position. */
  static void putKeptRow(ByteBuffer target, long table, long key, long seal) {
    target.put(KEPT_ROW).putLong(table).putLong(key ^ Long.MIN_VALUE).putLong(seal);
  }

  static byte[] keptRow(long table, long key, long seal) {
    ByteBuffer bytes = ByteBuffer.allocate(KEPT_ROW_BYTES);
    putKeptRow(bytes, table, key, seal);
    return bytes.array();
  }

  /** The index of the seal in the key of a kept row. */
  static long seal(byte[] key) {
    return ByteBuffer.wrap(key).getLong(ROW_BYTES);
  }

  static byte[] row(long table, long key) {
    ByteBuffer bytes = ByteBuffer.allocate(ROW_BYTES);
    putRow(bytes, table, key);
    return bytes.array();
  }

  /** The table and key of a row, live or kept. */
  static RowKey rowKey(byte[] key) {
    ByteBuffer bytes = ByteBuffer.wrap(key, 1, ROW_BYTES - 1);
    return new RowKey(bytes.getLong(), bytes.getLong() ^ Long.MIN_VALUE);
  }

  /** The first key past the rows of a table. */
  static byte[] rowsEnd(long table) {
    return end(ROW, table);
  }

  static byte[] firstRow(long table) {
    return first(ROW, table);
  }

  /** The first key past the kept rows of a table. */
  static byte[] keptRowsEnd(long table) {
    return end(KEPT_ROW, table);
  }

  static byte[] firstKeptRow(long table) {
    return first(KEPT_ROW, table);
  }

  /** The first key past those of a kind and a parameter. */
  static byte[] end(byte kind, long table) {
    return table == -1 ? new byte[] {(byte) (kind + 1)} : first(kind, table + 1);
  }

  /** A bound below all keys of a kind and a parameter. */
  static byte[] first(byte kind, long table) {
    return ByteBuffer.allocate(9).put(kind).putLong(table).array();
  }
}
