package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.NavigableSet;
import java.util.function.Predicate;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/** Which blocks a shard's database has. */
public final class BlockList {
  private final ShardStore store;
  private final Database database;

  BlockList(ShardStore store, Database database) {
    this.store = store;
    this.database = database;
  }

  /**
   * Keys of the first live blocks in a range of a parameter's blocks, {@code most} at most. It
   * takes as long as reading the blocks, so it is not to be called under the lock of a shard.
   *
   * <p>Where their list is damaged for good, they are looked for one by one.
   */
  public List<BlockKey> live(long parameter, int from, int to, int most) {
    List<BlockKey> found = new ArrayList<>();
    try {
      forEach(
          new BlockKey(parameter, from),
          false,
          parameter,
          key -> {
            if (key.block() < to && key.version() == 0) {
              found.add(key);
            }
            return key.block() < to && found.size() < most;
          });
    } catch (StoreException e) {
      if (!e.damagedForGood()) {
        throw e;
      }
      int block = found.isEmpty() ? from : found.getLast().block() + 1;
      for (; block < to && found.size() < most; block++) { // the list ends at the damage
        BlockKey key = new BlockKey(parameter, block);
        if (exists(key)) {
          found.add(key);
        }
      }
    }
    return found;
  }

  /** Whether there is a block, damaged or not. */
  private boolean exists(BlockKey key) {
    ByteBuffer first = ByteBuffer.allocateDirect(1);
    try (ReadOptions read = new ReadOptions().setFillCache(false)) {
      ByteBuffer keyBytes = ShardStore.direct(StoreKeys.block(key));
      return database.read(rocks -> rocks.get(read, keyBytes, first)) != RocksDB.NOT_FOUND;
    } catch (RocksDBException damaged) {
      return true;
    }
  }

  /**
   * Calls back with the keys of blocks in order, until the visitor returns false.
   *
   * @param from first key
   * @param behind whether to begin after that key instead
   * @param lastParameter last parameter whose blocks are visited
   * @return false at the end
   */
  public boolean forEach(
      BlockKey from, boolean behind, long lastParameter, Predicate<BlockKey> visitor) {
    boolean[] stopped = {false};
    store.forEach(
        behind ? StoreKeys.after(from) : StoreKeys.block(from),
        blocksEnd(lastParameter),
        "blocks",
        at -> {
          stopped[0] = !visitor.test(StoreKeys.blockKey(at.key()));
          return !stopped[0];
        });
    return stopped[0];
  }

  private static byte[] blocksEnd(long parameter) {
    return parameter == -1 ? StoreKeys.STATE : StoreKeys.firstBlock(parameter + 1);
  }

  /** Whether the database has no blocks from the first to the last of these. */
  boolean none(NavigableSet<BlockKey> blocks) {
    BlockKey last = blocks.last();
    boolean[] empty = {true};
    try {
      forEach(
          blocks.first(),
          false,
          last.parameter(),
          key -> {
            empty[0] = key.compareTo(last) > 0;
            return false;
          });
      return empty[0];
    } catch (StoreException e) {
      if (!e.isOfOnlyCopy()) {
        throw e;
      }
      return false; // there may be some
    }
  }
}
