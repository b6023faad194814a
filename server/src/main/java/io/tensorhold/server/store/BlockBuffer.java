package io.tensorhold.server.store;

import io.tensorhold.server.base.OffHeap;
import java.lang.foreign.MemorySegment;
import java.util.concurrent.atomic.AtomicInteger;
import org.jspecify.annotations.Nullable;

/**
 * Reference-counted buffer of one block, weights and optimizer state together, in the layout of
 * {@link BlockLayout}.
 *
 * <p>References belong to the cache, to readers whose response is being sent, and to a flush. They
 * are added under the shard's lock only. The cache changes a buffer only while it has the sole
 * reference, and a copy otherwise, so that nobody sees a partial update. The last {@link #release}
 * frees the memory.
 */
public final class BlockBuffer {
  private final MemorySegment memory;
  private final AtomicInteger references = new AtomicInteger(1);
  private volatile @Nullable Integer weightsChecksum;

  /** Log index of the block when it was read from disk: a replay skips entries up to it. */
  public final long floor;

  /** A buffer that takes over memory from {@link OffHeap}. */
  public BlockBuffer(MemorySegment memory, long floor) {
    this.memory = memory;
    this.floor = floor;
  }

  /** A block that was read from disk. */
  public static BlockBuffer stored(MemorySegment memory) {
    return new BlockBuffer(memory, BlockLayout.logIndex(memory));
  }

  /** Whether the block was lost: it has no values until it is written whole. */
  public boolean lost() {
    return BlockLayout.lost(memory);
  }

  /** The bytes of the block. */
  public MemorySegment memory() {
    return memory;
  }

  /** The bytes with an up-to-date checksum, as they are written to disk. */
  public MemorySegment sealed() {
    BlockLayout.seal(memory);
    return memory;
  }

  /** CRC-32C of the weights, computed once for all readers. */
  public int weightsChecksum() {
    Integer known = weightsChecksum;
    if (known == null) {
      known = BlockLayout.checksumOf(BlockLayout.weights(memory));
      weightsChecksum = known;
    }
    return known;
  }

  /** Adds a reference. */
  public BlockBuffer retain() {
    references.incrementAndGet();
    return this;
  }

  /** Whether there are other references than the caller's. */
  public boolean shared() {
    return references.get() > 1;
  }

  /** A buffer for changing, in place of the caller's reference: this one, or a copy if shared. */
  public BlockBuffer exclusive() {
    if (shared()) {
      BlockBuffer copy = copy();
      release();
      return copy;
    }
    weightsChecksum = null;
    return this;
  }

  public BlockBuffer copy() {
    return copy(floor);
  }

  private BlockBuffer copy(long floorOfCopy) {
    MemorySegment copy = OffHeap.allocate(memory.byteSize());
    copy.copyFrom(memory);
    return new BlockBuffer(copy, floorOfCopy);
  }

  /** A buffer for a fork's own block, in place of the caller's reference to its parent's block. */
  public BlockBuffer forked() {
    if (floor < 0 && !shared()) { // it was made for the caller
      weightsChecksum = null;
      return this;
    }
    BlockBuffer own = copy(-1);
    release();
    return own;
  }

  public long bytes() {
    return memory.byteSize();
  }

  /** Drops a reference; the caller must not access the memory afterwards. */
  public void release() {
    int left = references.decrementAndGet();
    if (left == 0) {
      OffHeap.free(memory);
    } else if (left < 0) {
      throw new IllegalStateException("a block buffer was released twice");
    }
  }
}
