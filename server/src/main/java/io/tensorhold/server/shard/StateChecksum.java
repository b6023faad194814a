package io.tensorhold.server.shard;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.RowKey;
import io.tensorhold.server.shard.block.ShardBlocks;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.metadata.VersionTable;
import io.tensorhold.server.shard.row.ShardRows;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RowLayout;
import io.tensorhold.server.store.StoreScan;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.HashMap;
import java.util.Map;
import java.util.NavigableMap;
import java.util.NavigableSet;
import java.util.function.Function;

/**
 * Checksum of the whole replicated state: the sum, modulo 2⁶⁴, of the first eight bytes of the
 * SHA-256 of every block, live or preserved for a version (its key, and its bytes without the
 * checksum field), of every row, parameter record and of the state record. As a sum, it does not
 * depend on their order.
 *
 * <p>It is the same for a shard's memory and for its database after a flush.
 */
public final class StateChecksum implements StoreScan.Visitor {
  private final MessageDigest digest = sha256();
  private long sum;
  private long index = -1;
  private VersionTable versions = new VersionTable();
  private final Map<Long, NavigableSet<Long>> seals = new HashMap<>();

  /** The checksum of a shard's memory and disk; {@code stored} gives a parameter's blocks. */
  static long of(
      ShardMetadata metadata,
      ShardBlocks blocks,
      ShardRows rows,
      Function<ParameterRecord, NavigableMap<BlockKey, Boolean>> stored) {
    StateChecksum checksum = new StateChecksum();
    checksum.add(metadata.toBytes());
    for (ParameterRecord parameter : metadata.parameters.all()) {
      checksum.add(parameter.toBytes());
      if (parameter.isTable()) {
        rows.forEach(parameter, checksum::row);
        rows.forEachKept(
            parameter,
            (key, seal, row) -> {
              checksum.sealedRow(new RowKey(parameter.id(), key), seal, row);
              return true;
            });
      }
      for (Map.Entry<BlockKey, Boolean> one : stored.apply(parameter).entrySet()) {
        if (one.getKey().version() != 0) {
          checksum.kept(one.getKey(), one.getValue());
        }
        BlockBuffer block = blocks.load(one.getKey());
        if (block != null) {
          checksum.block(one.getKey(), block.memory());
          block.release();
        }
      }
    }
    return checksum.value();
  }

  /** The checksum of everything added so far. */
  public long value() {
    return sum;
  }

  @Override
  public void block(BlockKey key, MemorySegment memory) {
    key(key);
    digest.update(memory.asSlice(0, 32).asByteBuffer());
    digest.update(memory.asSlice(BlockLayout.HEADER_BYTES).asByteBuffer());
    addDigest();
  }

  /** Adds a key; it includes the version only for preserved blocks. */
  private void key(BlockKey key) {
    ByteBuffer bytes = ByteBuffer.allocate(20).putLong(key.parameter()).putInt(key.block());
    digest.update((key.version() == 0 ? bytes : bytes.putLong(key.version())).flip());
  }

  @Override
  public void kept(BlockKey key, boolean written) {
    key(key);
    digest.update((byte) (written ? 1 : 0));
    addDigest();
  }

  /** Log index of the state record; −1 if there was none. */
  public long index() {
    return index;
  }

  /** Accepts a row that is kept for versions, unless all of them were deleted. */
  @Override
  public void keptRow(RowKey key, long seal, MemorySegment row) {
    if (ShardRows.isRead(seals.computeIfAbsent(key.table(), versions::seals), seal, row)) {
      sealedRow(key, seal, row);
    }
  }

  private void sealedRow(RowKey key, long seal, MemorySegment row) {
    digest.update(ByteBuffer.allocate(8).putLong(seal).flip());
    row(key, row);
  }

  @Override
  public void row(RowKey key, MemorySegment memory) {
    digest.update(ByteBuffer.allocate(16).putLong(key.table()).putLong(key.key()).flip());
    digest.update(memory.asSlice(0, 12).asByteBuffer());
    if (RowLayout.live(memory, 0)) {
      digest.update(memory.asSlice(RowLayout.HEADER_BYTES).asByteBuffer());
    }
    addDigest();
  }

  @Override
  public void state(MemorySegment record) {
    try (ShardMetadata metadata = new ShardMetadata()) {
      metadata.read(record);
      index = metadata.index;
      versions = metadata.versions;
    }
    digest.update(record.asByteBuffer());
    addDigest();
  }

  /** Accepts a record in any supported format; the checksum is that of the present one. */
  @Override
  public void parameter(byte[] record) {
    add(ParameterRecord.of(record).toBytes());
  }

  private void add(byte[] record) {
    digest.update(record);
    addDigest();
  }

  private void addDigest() {
    sum += ByteBuffer.wrap(digest.digest()).getLong();
  }

  private static MessageDigest sha256() {
    try {
      return MessageDigest.getInstance("SHA-256");
    } catch (NoSuchAlgorithmException e) {
      throw new AssertionError(e);
    }
  }
}
