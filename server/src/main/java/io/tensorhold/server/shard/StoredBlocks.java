package io.tensorhold.server.shard;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.shard.block.BlocksInMemory;
import io.tensorhold.server.shard.block.ShardBlocks;
import io.tensorhold.server.shard.command.ParameterRecord;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.Map;
import java.util.NavigableMap;
import java.util.TreeMap;

/**
 * A cursor over the blocks that a replica stores of a parameter, live or preserved for versions.
 * Its time depends on their number, not on the parameter's size, and it holds a page of them.
 *
 * <p>The keys on disk can't be read without the blocks, which takes seconds for gigabytes: pushes
 * and pulls continue meanwhile. Memory is searched first, so that a block which was stored at the
 * start is found though it is flushed and evicted. Not thread-safe.
 */
public final class StoredBlocks {
  /** What {@link #block} returns at the end. */
  public static final int END = Integer.MAX_VALUE;

  private final ShardState state;
  private final ShardBlocks blocks;
  private final ParameterRecord parameter;
  private final int pageBlocks;
  private final BlocksInMemory inMemory;
  private final TreeMap<BlockKey, Boolean> page = new TreeMap<>();

  /** Blocks before this one have been in a page, and so have this many of those in memory. */
  private int next;

  private int passed;

  /** Live blocks on disk from {@link #next} on, which has no others before {@link #diskEnd}. */
  private final Deque<BlockKey> onDisk = new ArrayDeque<>();

  private int diskEnd;

  StoredBlocks(ShardState state, ShardBlocks blocks, ParameterRecord parameter, int pageBlocks) {
    this.state = state;
    this.blocks = blocks;
    this.parameter = parameter;
    this.pageBlocks = pageBlocks;
    this.inMemory = new BlocksInMemory(parameter);
    for (boolean more = true; more; ) {
      synchronized (state) {
        state.requireOpen();
        more = inMemory.step(blocks.cache());
      }
    }
  }

  /** Index of the next block that is stored; {@link #END} if there is none. */
  public int block() {
    while (page.isEmpty() && next < parameter.blocks()) {
      fill();
    }
    return page.isEmpty() ? END : page.firstKey().block();
  }

  /**
   * Moves past that block.
   *
   * @param keys receives its keys, with false for a version that was sealed before it was written
   */
  public void take(Map<BlockKey, Boolean> keys) {
    int block = block();
    while (!page.isEmpty() && page.firstKey().block() == block) {
      Map.Entry<BlockKey, Boolean> first = page.pollFirstEntry();
      keys.put(first.getKey(), first.getValue());
    }
  }

  /** The keys of all further blocks. */
  public NavigableMap<BlockKey, Boolean> rest() {
    NavigableMap<BlockKey, Boolean> all = new TreeMap<>();
    while (block() != END) {
      take(all);
    }
    return all;
  }

  /** Reads the next page, which ends where the first of the three sources has filled one. */
  private void fill() {
    if (diskEnd == next) {
      onDisk.addAll(blocks.onDisk(parameter, next, pageBlocks));
      diskEnd = onDisk.size() < pageBlocks ? parameter.blocks() : onDisk.getLast().block() + 1;
    }
    int end = diskEnd;
    if (inMemory.count() - passed > pageBlocks) {
      end = Math.min(end, inMemory.block(passed + pageBlocks));
    }
    synchronized (state) {
      state.requireOpen();
      end = blocks.versions().addPreserved(parameter, next, end, pageBlocks, page);
      for (; !onDisk.isEmpty() && onDisk.getFirst().block() < end; onDisk.removeFirst()) {
        page.put(onDisk.getFirst(), true);
      }
    }
    for (; passed < inMemory.count() && inMemory.block(passed) < end; passed++) {
      page.put(new BlockKey(parameter.id(), inMemory.block(passed)), true);
    }
    next = end;
  }
}
