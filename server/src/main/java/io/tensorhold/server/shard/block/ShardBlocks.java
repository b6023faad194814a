package io.tensorhold.server.shard.block;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.BlockPushValidator;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.update.BlockUpdate;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.Objects;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Blocks of a shard's tensors: the live ones, and those preserved for sealed versions. Runs under
 * the shard's lock.
 *
 * <p>Both kinds are cached and stored alike, under keys that differ only in the version. A block
 * that no push has reached is read from the first parent of a fork that has it, and is zero
 * otherwise.
 */
public final class ShardBlocks {
  private final ShardStore store;
  private final ShardMetadata metadata;
  private final BlockCache cache;
  private final VersionedBlocks versions;
  private final BlockUpdate update;

  /**
   * The blocks of a store.
   *
   * @param budget of the cache in bytes
   * @param mostBlocks of the cache
   * @param losesDamaged see {@link BlockCache}
   */
  public ShardBlocks(
      ShardStore store,
      ShardMetadata metadata,
      LongSupplier budget,
      LongSupplier mostBlocks,
      Kernels kernels,
      BooleanSupplier losesDamaged) {
    this.store = store;
    this.metadata = metadata;
    this.cache = new BlockCache(store, budget, mostBlocks, losesDamaged);
    this.versions = new VersionedBlocks(store, metadata, cache);
    this.update = new BlockUpdate(kernels);
  }

  /** Sealed versions of the blocks. */
  public VersionedBlocks versions() {
    return versions;
  }

  public BlockCache cache() {
    return cache;
  }

  /** Applies pushes; not thread-safe. */
  public BlockUpdate update() {
    return update;
  }

  /** Applies a push of the log. The outcome is DAMAGED if some of its blocks were lost. */
  public Outcome push(long index, BlockPush push, @Nullable StepPart step) {
    Outcome rejection = metadata.rejection(push, step);
    if (rejection != null) {
      return rejection;
    }
    if (!BlockPushValidator.isValid(push, metadata.parameters::get)
        || !push.parts().stream()
            .allMatch(part -> update.takes(part.hyper(), parameter(part.parameter())))) {
      return Outcome.INVALID;
    }
    BlockPush rest = step == null ? push : (BlockPush) metadata.steps.remaining(step, push);
    boolean whole = true;
    long offset = 0;
    for (int i = 0; i < rest.parts().size(); i++) {
      whole &= update(index, rest, i, offset);
      offset += rest.parts().get(i).payloadBytes();
    }
    metadata.applied(push, step);
    return !whole
        ? Outcome.DAMAGED
        : rest.parts().isEmpty() && !push.parts().isEmpty() ? Outcome.DUPLICATE : Outcome.APPLIED;
  }

  /** Updates a block; false if it was lost. */
  private boolean update(long index, BlockPush push, int i, long offset) {
    Part part = push.parts().get(i);
    ParameterRecord parameter = parameter(part.parameter());
    BlockKey key = new BlockKey(part.parameter(), part.block());
    if (push.operation() == Operation.ASSIGN && assignsSame(index, push, i, offset)) {
      return true;
    }
    BlockBuffer block = writable(index, key, parameter, push.replaces(part, parameter));
    if (block != null && block.lost()) {
      return false;
    }
    if (block != null) {
      update.apply(block.memory(), parameter, push, i, offset, index);
      BlockLayout.setLogIndex(block.memory(), index);
    }
    return true;
  }

  private ParameterRecord parameter(long id) {
    return Objects.requireNonNull(metadata.parameters.get(id));
  }

  /**
   * The live block for changing by a log entry; null if it contains the entry already.
   *
   * @param replaces whether the entry replaces the whole block, which may then have been lost
   */
  private @Nullable BlockBuffer writable(
      long index, BlockKey key, ParameterRecord parameter, boolean replaces) {
    if (!versions.preserve(index, key, parameter)) {
      return null;
    }
    BlockBuffer block = cache.writable(key, parameter);
    if (block == null) {
      block = initial(parameter, key.block()).forked();
      cache.addDirty(key, block);
    }
    if (replaces && block.lost()) {
      block = parameter.zeroBlock(key.block());
      cache.put(key, block);
    }
    return index > block.floor ? block : null;
  }

  /**
   * A live block for reading, retained for the caller.
   *
   * @throws StoreException if it can't be read, is damaged or was lost
   */
  public BlockBuffer read(ParameterRecord parameter, int block) {
    BlockKey key = new BlockKey(parameter.id(), block);
    return orInitial(key, parameter, cache.load(key, parameter));
  }

  /** The same as it was in a version. */
  public BlockBuffer read(ParameterRecord parameter, int block, long version) {
    BlockKey key = new BlockKey(parameter.id(), block);
    var _ = metadata.versions.require(key.parameter(), version);
    return orInitial(key, parameter, versions.load(key, parameter, version));
  }

  /**
   * The write that gave a block its weights. It identifies them, since an entry is applied under
   * one lock, and a seal is the last command of its entry.
   *
   * @param parameter that stores the block; 0 if none does
   */
  public record LastWrite(long parameter, long logIndex) {}

  /** The last write of a block in a version; 0: of the live one. */
  public LastWrite lastWrite(ParameterRecord parameter, int block, long version) {
    LastWrite write = ownWrite(parameter, block, version);
    for (ForkParent parent : parameter.parents()) {
      ParameterRecord source = source(parent);
      if (write == null && source != null) {
        write = ownWrite(source, block, parent.version());
      }
    }
    return write == null ? new LastWrite(0, 0) : write;
  }

  private @Nullable LastWrite ownWrite(ParameterRecord parameter, int block, long version) {
    BlockKey key = new BlockKey(parameter.id(), block);
    BlockBuffer own =
        version == 0 ? cache.load(key, parameter) : versions.load(key, parameter, version);
    if (own == null) {
      return null;
    }
    long logIndex = BlockLayout.logIndex(own.memory());
    own.release();
    return new LastWrite(parameter.id(), logIndex);
  }

  /** The parameter of a parent; null if it or its version was deleted. */
  private @Nullable ParameterRecord source(ForkParent parent) {
    ParameterRecord source = metadata.parameters.get(parent.parameter());
    return source == null || metadata.versions.get(source.id(), parent.version()) == null
        ? null
        : source;
  }

  private BlockBuffer orInitial(
      BlockKey key, ParameterRecord parameter, @Nullable BlockBuffer written) {
    BlockBuffer block = written == null ? initial(parameter, key.block()) : written;
    if (block.lost()) {
      block.release();
      throw new StoreException(
          "block %s was damaged on disk in %s, and no other server had a copy: write it whole again"
              .formatted(key, store));
    }
    return block;
  }

  /** A block that no push has reached, retained for the caller. */
  private BlockBuffer initial(ParameterRecord parameter, int block) {
    for (ForkParent parent : parameter.parents()) {
      BlockBuffer inherited = inherited(parent, parameter, block);
      if (inherited != null) {
        return inherited;
      }
    }
    return parameter.zeroBlock(block);
  }

  /** The block of a parent, retained for the caller; null if it has none or was deleted. */
  private @Nullable BlockBuffer inherited(ForkParent parent, ParameterRecord parameter, int block) {
    ParameterRecord source = source(parent);
    if (source == null) {
      return null;
    }
    BlockBuffer inherited =
        versions.load(new BlockKey(source.id(), block), source, parent.version());
    boolean alike = !parent.weightsOnly() && source.pastWeights() == parameter.pastWeights();
    if (inherited == null || alike || inherited.lost()) {
      return inherited;
    }
    BlockBuffer own = parameter.zeroBlock(block);
    BlockLayout.weights(own.memory()).copyFrom(BlockLayout.weights(inherited.memory()));
    if (!parent.weightsOnly()) {
      copyState(inherited.memory(), own.memory(), parameter.pastWeights());
    }
    inherited.release();
    return own;
  }

  /**
   * Copies steps and optimizer slots to a block that has another number of past weights. Those all
   * become the present ones, so that no step before the fork is compensated for.
   */
  private static void copyState(MemorySegment from, MemorySegment to, int pastWeights) {
    MemorySegment weights = BlockLayout.weights(from);
    long slots = BlockLayout.stateOffset(to);
    long past = to.byteSize() - pastWeights * weights.byteSize();
    BlockLayout.setLogIndex(to, BlockLayout.logIndex(from));
    BlockLayout.setStep(to, BlockLayout.step(from));
    MemorySegment.copy(from, slots, to, slots, past - slots);
    for (int i = 0; i < pastWeights; i++) {
      to.asSlice(past + i * weights.byteSize()).copyFrom(weights);
    }
  }

  /**
   * Whether a part assigns the weights that a block has, where a change would make another copy:
   * the block is inherited from a parent, or the latest version reads it.
   */
  private boolean assignsSame(long index, BlockPush push, int i, long offset) {
    Part part = push.parts().get(i);
    ParameterRecord parameter = parameter(part.parameter());
    BlockKey key = new BlockKey(part.parameter(), part.block());
    boolean whole = part.assignsWhole(push.operation(), parameter.codec());
    boolean sealed = versions.comparesLive(key);
    if (!sealed && (!whole || parameter.parents().isEmpty())) {
      return false;
    }
    BlockBuffer own = cache.load(key, parameter);
    BlockBuffer block = own == null ? initial(parameter, key.block()) : own;
    try {
      if (block.lost() || !(sealed || own == null)) {
        return false;
      }
      if (whole) {
        MemorySegment weights = push.payload().asSlice(offset, part.payloadBytes());
        return BlockLayout.weights(block.memory()).mismatch(weights) < 0;
      }
      BlockBuffer changed = block.copy();
      update.apply(changed.memory(), parameter, push, i, offset, index);
      // Not the whole header: a flush may be writing the checksum.
      boolean same = BlockLayout.same(changed.memory(), block.memory());
      changed.release();
      return same;
    } finally {
      block.release();
    }
  }

  /**
   * Copies blocks that a fork's parameter reads from one of its parents: the live ones, and those
   * of its own versions. Blocks of nearer parents stay where they are. With the last one, the fork
   * no longer depends on the parent; a table has no blocks, and its rows were copied before.
   */
  public Outcome take(Command.Take take) {
    ParameterRecord parameter = metadata.parameters.get(take.parameter());
    ForkParent parent = parameter == null ? null : parameter.parent(take.version());
    if (parameter == null || parent == null) {
      return Outcome.DUPLICATE;
    }
    if (take.from() < 0) {
      return Outcome.INVALID;
    }
    int end = Math.min(take.to(), parameter.blocks());
    for (int block = take.from(); block < end; block++) {
      BlockKey live = new BlockKey(parameter.id(), block);
      BlockBuffer own = cache.load(live, parameter);
      if (own == null) {
        copyInherited(live, parameter, parent);
      } else {
        own.release();
      }
    }
    for (BlockKey unwritten : versions.unwritten(parameter.id(), take.from(), end)) {
      if (copyInherited(unwritten, parameter, parent)) {
        versions.add(unwritten, true);
      }
    }
    if (end == parameter.blocks()) {
      metadata.parameters.replace(parameter.without(parent));
    }
    return Outcome.APPLIED;
  }

  /** Copies a block that a parameter reads from a parent; false if it reads none from there. */
  private boolean copyInherited(BlockKey key, ParameterRecord parameter, ForkParent from) {
    for (ForkParent parent : parameter.parents()) {
      BlockBuffer inherited = inherited(parent, parameter, key.block());
      if (inherited != null && parent.equals(from)) {
        cache.addDirty(key, inherited.forked());
        return true;
      }
      if (inherited != null) {
        inherited.release();
        return false;
      }
    }
    return false;
  }

  /** A stored block for computing checksums, retained for the caller; null if there is none. */
  public @Nullable BlockBuffer load(BlockKey key) {
    ParameterRecord parameter = metadata.parameters.get(key.parameter());
    return parameter == null ? null : cache.load(key, parameter);
  }

  /** Writes a whole block of a checkpoint. */
  public Outcome put(long index, Command.Put put) {
    ParameterRecord parameter = metadata.parameters.get(put.parameter());
    if (parameter == null
        || put.block() < 0
        || put.block() >= parameter.blocks()
        || put.bytes().byteSize() != parameter.blockBytes(put.block())
        || BlockLayout.fault(put.bytes()) != null) {
      return Outcome.INVALID;
    }
    BlockKey key = new BlockKey(put.parameter(), put.block());
    long floor = -1;
    boolean same = false;
    BlockBuffer before = cache.load(key, parameter);
    if (before != null) {
      floor = before.floor;
      same = versions.comparesLive(key) && BlockLayout.same(before.memory(), put.bytes());
      before.release();
    }
    if (index > floor && !same) {
      versions.preserve(index, key, parameter);
      MemorySegment memory = OffHeap.allocate(put.bytes().byteSize());
      memory.copyFrom(put.bytes());
      BlockLayout.setLogIndex(memory, index);
      cache.put(key, new BlockBuffer(memory, floor));
    }
    return Outcome.APPLIED;
  }

  /** Deletes all blocks of the parameters with ids from first to last. */
  public void drop(long first, long last) {
    versions.drop(first, last);
    cache.drop(first, last);
  }

  /**
   * The first live blocks of a parameter on disk from an index on, with those that the next flush
   * deletes. Reads them, without the shard's lock.
   */
  public List<BlockKey> onDisk(ParameterRecord parameter, int from, int most) {
    return store.blocks().live(parameter.id(), from, parameter.blocks(), most);
  }

  public void endFlush(boolean written) {
    cache.endFlush(written);
    versions.endFlush(written);
  }

  /** Frees the memory; blocks that are being flushed after the flush. */
  public void close() {
    cache.clear();
    update.close();
  }
}
