package io.tensorhold.server.shard.block;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.BlockKeys;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Read-through, write-back cache of a shard's blocks within a memory budget. Runs under the shard's
 * lock.
 *
 * <p>Clean blocks equal those on disk and are evicted in LRU order. Dirty ones stay until a flush
 * has written them. So the budget is exceeded only while dirty blocks and those that readers
 * reference take all of it, and the owner of the shard flushes before that: see {@link #pressure}.
 */
public final class BlockCache {
  private final ShardStore store;
  private final LongSupplier budget;
  private final LongSupplier mostBlocks;
  private final BooleanSupplier losesDamaged;
  private final LinkedHashMap<BlockKey, BlockBuffer> clean = new LinkedHashMap<>(16, 0.75f, true);
  private Map<BlockKey, BlockBuffer> dirty = new HashMap<>();
  private @Nullable Map<BlockKey, BlockBuffer> flushing;
  private final Set<BlockKey> removedWhileFlushing = new HashSet<>();

  /** Preserved blocks that the next flush deletes, and those that the current one does. */
  private List<BlockKeys> deletions = new ArrayList<>();

  private List<BlockKeys> flushingDeletions = List.of();

  /** Number of keys in {@link #deletions}. */
  private long deleted;

  private long cleanBytes;
  private long dirtyBytes;
  private long flushingBytes;

  /**
   * A cache over a store.
   *
   * @param budget in bytes, which may change; memory above it is freed when the next block is added
   * @param mostBlocks limit of their number: each takes some heap, however small it is
   * @param losesDamaged whether a block that is damaged on disk counts as lost from now on;
   *     otherwise reading it fails
   */
  BlockCache(
      ShardStore store,
      LongSupplier budget,
      LongSupplier mostBlocks,
      BooleanSupplier losesDamaged) {
    this.store = store;
    this.budget = budget;
    this.mostBlocks = mostBlocks;
    this.losesDamaged = losesDamaged;
  }

  /** A block, if it is in memory. */
  @Nullable BlockBuffer get(BlockKey key) {
    BlockBuffer block = dirty.get(key);
    if (block == null && isFlushing(key)) {
      block = flushing.get(key);
    }
    return block != null ? block : clean.get(key);
  }

  /**
   * A block from memory or disk, retained for the caller; null if there is none.
   *
   * @throws StoreException if it can't be read or is damaged
   */
  @Nullable BlockBuffer load(BlockKey key, ParameterRecord parameter) {
    BlockBuffer block = get(key);
    if (block != null) {
      return block.retain();
    }
    block = read(key, parameter);
    if (block == null) {
      return null;
    }
    if (block.lost() && block.floor < 0) { // disk has no record of the loss yet
      addDirty(key, block);
      return block.retain();
    }
    evict(block.bytes());
    if (bytes() + block.bytes() > budget.getAsLong()) {
      return block;
    }
    clean.put(key, block);
    cleanBytes += block.bytes();
    return block.retain();
  }

  private @Nullable BlockBuffer read(BlockKey key, ParameterRecord parameter) {
    try {
      MemorySegment memory = store.read(key, parameter.blockBytes(key.block()));
      return memory == null ? null : BlockBuffer.stored(memory);
    } catch (StoreException e) {
      if (!isLoss(e)) {
        throw e;
      }
      return parameter.lostBlock(key.block());
    }
  }

  private boolean isLoss(StoreException failure) {
    return failure.damagedForGood() && losesDamaged.getAsBoolean();
  }

  /** Adds a block that is not on disk yet. */
  void addDirty(BlockKey key, BlockBuffer block) {
    evict(block.bytes());
    dirty.put(key, block);
    dirtyBytes += block.bytes();
  }

  /** A block for changing, which is dirty from now on; null if there is none. */
  @Nullable BlockBuffer writable(BlockKey key, ParameterRecord parameter) {
    BlockBuffer block = dirty.get(key);
    if (block != null) {
      block = block.exclusive();
      dirty.put(key, block);
      return block;
    }
    if (isFlushing(key)) {
      block = flushing.get(key).copy();
    } else {
      block = clean.remove(key);
      if (block != null) {
        cleanBytes -= block.bytes();
        block = block.exclusive();
      } else {
        block = read(key, parameter);
      }
    }
    if (block != null) {
      addDirty(key, block);
    }
    return block;
  }

  /** Replaces or adds a block, and takes over the caller's reference. */
  void put(BlockKey key, BlockBuffer block) {
    remove(key);
    addDirty(key, block);
  }

  /** Removes a block from memory; one that is being flushed is freed after the flush. */
  private void remove(BlockKey key) {
    if (isFlushing(key)) {
      removedWhileFlushing.add(key);
    }
    BlockBuffer block = dirty.remove(key);
    if (block != null) {
      dirtyBytes -= block.bytes();
      block.release();
    }
    block = clean.remove(key);
    if (block != null) {
      cleanBytes -= block.bytes();
      block.release();
    }
  }

  /** Deletes blocks that nobody loads any more from memory, and from disk with the next flush. */
  void delete(BlockKeys keys) {
    keys.forEach(this::remove);
    deleteOnDisk(keys);
  }

  private void deleteOnDisk(BlockKeys keys) {
    if (keys.size() > 0) {
      deletions.add(keys);
      deleted += keys.size();
    }
  }

  /**
   * Deletes all blocks of the parameters with ids from first to last from memory. Those on disk go
   * after the next flush.
   */
  void drop(long first, long last) {
    List<BlockKey> inMemory = new ArrayList<>();
    forEachInMemory(
        key -> {
          if (IdRanges.between(first, key.parameter(), last)) {
            inMemory.add(key);
          }
        });
    inMemory.forEach(this::remove);
  }

  /**
   * Moves all dirty blocks into a flush. They stay readable; an update in the meantime goes to a
   * copy.
   *
   * @return what to write
   */
  public NavigableMap<BlockKey, MemorySegment> beginFlush() {
    if (flushing != null) {
      throw new IllegalStateException("a flush of this shard is in progress");
    }
    flushing = dirty;
    flushingBytes = dirtyBytes;
    dirty = new HashMap<>();
    dirtyBytes = 0;
    flushingDeletions = deletions;
    deletions = new ArrayList<>();
    deleted = 0;
    TreeMap<BlockKey, MemorySegment> writes = new TreeMap<>();
    flushing.forEach((key, block) -> writes.put(key, block.memory()));
    return writes;
  }

  /** What the flush that has begun is to delete. */
  public List<BlockKeys> flushingDeletions() {
    return flushingDeletions;
  }

  /** Ends a flush: its blocks are clean, or dirty again if the disk failed. */
  void endFlush(boolean written) {
    Map<BlockKey, BlockBuffer> ended = flushing;
    if (ended == null) {
      throw new IllegalStateException("no flush of this shard is in progress");
    }
    flushing = null;
    flushingBytes = 0;
    for (Map.Entry<BlockKey, BlockBuffer> entry : ended.entrySet()) {
      BlockBuffer block = entry.getValue();
      if (dirty.containsKey(entry.getKey()) || removedWhileFlushing.contains(entry.getKey())) {
        block.release();
      } else if (written) {
        clean.put(entry.getKey(), block);
        cleanBytes += block.bytes();
      } else {
        dirty.put(entry.getKey(), block);
        dirtyBytes += block.bytes();
      }
    }
    removedWhileFlushing.clear();
    if (!written) {
      flushingDeletions.forEach(this::deleteOnDisk);
    }
    flushingDeletions = List.of();
    evict(0);
  }

  private boolean isFlushing(BlockKey key) {
    return flushing != null && flushing.containsKey(key) && !removedWhileFlushing.contains(key);
  }

  void forEachInMemory(Consumer<BlockKey> consumer) {
    dirty.keySet().forEach(consumer);
    if (flushing != null) {
      flushing.keySet().stream()
          .filter(key -> !dirty.containsKey(key) && isFlushing(key))
          .forEach(consumer);
    }
    clean.keySet().forEach(consumer);
  }

  /** Evicts clean blocks that are above the budget. */
  public void shrink() {
    evict(0);
  }

  private void evict(long neededBytes) {
    Iterator<BlockBuffer> eldest = clean.values().iterator();
    long allowed = budget.getAsLong();
    long most = mostBlocks.getAsLong();
    while ((bytes() + neededBytes > allowed || size() >= most) && eldest.hasNext()) {
      BlockBuffer block = eldest.next();
      if (!block.shared()) {
        eldest.remove();
        cleanBytes -= block.bytes();
        block.release();
      }
    }
  }

  /** Number of blocks in memory; some may count twice during a flush. */
  int size() {
    return dirty.size() + clean.size() + (flushing == null ? 0 : flushing.size());
  }

  public long bytes() {
    return cleanBytes + dirtyBytes + flushingBytes;
  }

  public long unflushedBytes() {
    return dirtyBytes + flushingBytes;
  }

  /** How urgently the dirty and deleted blocks should be flushed. */
  public FlushPressure pressure() {
    long allowed = budget.getAsLong();
    long most = mostBlocks.getAsLong();
    if (dirtyBytes > allowed / 2
        || unflushedBytes() > allowed - allowed / 4
        || size() - clean.size() + deleted > most) {
      return FlushPressure.NOW;
    }
    return dirtyBytes > allowed / 4 || dirty.size() + deleted > most / 2
        ? FlushPressure.SOON
        : FlushPressure.NONE;
  }

  /** Frees all blocks; those that are being flushed after the flush. */
  public void clear() {
    dirty.values().forEach(BlockBuffer::release);
    clean.values().forEach(BlockBuffer::release);
    clean.clear();
    dirty.clear();
    cleanBytes = 0;
    dirtyBytes = 0;
    if (flushing != null) {
      removedWhileFlushing.addAll(flushing.keySet());
    }
  }
}
