package io.tensorhold.server.shard;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.shard.block.BlockCache;
import io.tensorhold.server.shard.block.BlocksInMemory;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.row.ShardRows;
import io.tensorhold.server.store.ShardStore;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * Incremental scan of the storage that a model's parameters use on one replica, in short steps
 * between which pushes and pulls continue. It first records the blocks in memory, then those on
 * disk, so that a block that is flushed or evicted meanwhile is found at least once, and counted
 * once.
 */
public final class StorageUsageScan {
  /** Limits of one step on disk: number of blocks, and their size, which has to be read. */
  private static final int STEP_BLOCKS = 1024;

  private static final long STEP_BYTES = 16 << 20;

  private final ShardState state;
  private final BlockCache cache;
  private final ShardRows rows;
  private final ShardStore store;
  private final List<Long> ids;
  private final Map<Long, Counted> parameters = new HashMap<>();
  private final Deque<ParameterRecord> tables = new ArrayDeque<>();
  private int nextId;
  private @Nullable Counted current;
  private @Nullable BlockKey last;
  private boolean storedCounted;
  private long blocks;
  private long memoryBytes;
  private long storedBytes;
  private long weightBytes;
  private long stateBytes;

  /** A parameter, and the number of its blocks in memory that the scan of the disk has passed. */
  private static final class Counted {
    private final ParameterRecord record;
    private final BlocksInMemory inMemory;
    private int passed;

    Counted(ParameterRecord record) {
      this.record = record;
      this.inMemory = new BlocksInMemory(record);
    }
  }

  /** A scan of parameters, by ids in ascending unsigned order. */
  StorageUsageScan(
      ShardState state, BlockCache cache, ShardRows rows, ShardStore store, List<Long> ids) {
    this.state = state;
    this.cache = cache;
    this.rows = rows;
    this.store = store;
    this.ids = ids;
  }

  /**
   * Continues the scan; false at its end.
   *
   * @throws io.tensorhold.server.base.Refusal UNAVAILABLE if the replica was closed
   */
  public boolean step() {
    if (current != null || nextId < ids.size()) {
      synchronized (state) {
        state.requireOpen();
        countInMemory();
      }
      return true;
    }
    if (!tables.isEmpty()) {
      storedBytes += store.liveRows().bytes(tables.remove().id());
      return true;
    }
    if (!storedCounted) {
      storedCounted = !countStored();
      if (storedCounted) {
        parameters.values().forEach(parameter -> pass(parameter, Integer.MAX_VALUE));
      }
    }
    return !storedCounted;
  }

  private void countInMemory() {
    Counted parameter = current;
    if (parameter == null) {
      ParameterRecord record = state.parameter(ids.get(nextId++));
      if (record == null) {
        return;
      }
      parameter = new Counted(record);
      parameters.put(record.id(), parameter);
      if (record.isTable()) {
        tables.add(record);
        memoryBytes += rows.bytes(record.id());
      }
    }
    current = parameter.inMemory.step(cache) ? parameter : null;
    for (int i = 0; current == null && i < parameter.inMemory.count(); i++) {
      memoryBytes += parameter.record.blockBytes(parameter.inMemory.block(i));
    }
  }

  /** Counts some of the blocks on disk; false if there are no more. */
  private boolean countStored() {
    if (parameters.isEmpty()) {
      return false;
    }
    long before = storedBytes;
    int[] visited = {0};
    BlockKey after = last == null ? new BlockKey(ids.getFirst(), 0) : last;
    return store
        .blocks()
        .forEach(
            after,
            last != null,
            ids.getLast(),
            key -> {
              Counted parameter = parameters.get(key.parameter());
              if (parameter != null) {
                storedBytes += parameter.record.blockBytes(key.block());
                if (last == null || !last.sameBlock(key)) {
                  pass(parameter, key.block());
                  count(parameter.record, key.block());
                }
              }
              last = key;
              return ++visited[0] < STEP_BLOCKS && storedBytes - before < STEP_BYTES;
            });
  }

  /** Counts the blocks in memory that are not on disk, up to one that is. */
  private void pass(Counted parameter, int stored) {
    BlocksInMemory inMemory = parameter.inMemory;
    for (; parameter.passed < inMemory.count(); parameter.passed++) {
      int block = inMemory.block(parameter.passed);
      if (block > stored) {
        return;
      }
      if (block < stored) {
        count(parameter.record, block);
      }
    }
  }

  private void count(ParameterRecord parameter, int block) {
    blocks++;
    weightBytes += parameter.weightBytes(block);
    stateBytes += parameter.stateBytes(block);
  }

  /** Usage that was counted so far. */
  public StorageUsage figures() {
    return new StorageUsage(blocks, memoryBytes, storedBytes, weightBytes, stateBytes);
  }
}
