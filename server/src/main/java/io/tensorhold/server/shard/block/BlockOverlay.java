package io.tensorhold.server.shard.block;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.StoreException;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.LongSupplier;
import org.jspecify.annotations.Nullable;

/**
 * Blocks of CHECKPOINTED models that were changed since the last checkpoint. Runs under the shard's
 * lock.
 */
public final class BlockOverlay {
  private final ShardBlocks logged;
  private final LongSupplier limit;
  private final LongSupplier mostBlocks;
  private final Map<BlockKey, BlockBuffer> blocks = new HashMap<>();
  private long bytes;

  /**
   * An empty overlay.
   *
   * @param logged the blocks as the log has them
   * @param limit of its size in bytes, which may change
   * @param mostBlocks number at which it is full: each takes some heap, however small it is
   */
  public BlockOverlay(ShardBlocks logged, LongSupplier limit, LongSupplier mostBlocks) {
    this.logged = logged;
    this.limit = limit;
    this.mostBlocks = mostBlocks;
  }

  public @Nullable BlockBuffer get(BlockKey key) {
    return blocks.get(key);
  }

  /**
   * Applies a push: all of it or, if a block can't be read, nothing, since it is sent again.
   *
   * @param index counts the pushes, for stochastic rounding
   * @throws Refusal LIMIT if the overlay would become too large. An empty one takes any push, since
   *     no checkpoint could make more room
   */
  public void apply(BlockPush push, Map<Long, ParameterRecord> parameters, long index) {
    if (!blocks.isEmpty()) {
      requireSpace(push, parameters);
    }
    boolean updates = push.received().isEmpty();
    Set<BlockKey> lost = new HashSet<>();
    for (Part part : push.parts()) {
      BlockKey key = new BlockKey(part.parameter(), part.block());
      ParameterRecord parameter = parameters.get(part.parameter());
      try {
        var _ = updates ? writable(key, parameter) : load(key, parameter);
      } catch (StoreException e) {
        if (!e.damagedForGood() || !push.replaces(part, parameter)) {
          throw e;
        }
        lost.add(key);
      }
    }
    for (BlockKey key : lost) { // only now: a push that fails must leave no zeros in their place
      add(key, parameters.get(key.parameter()).zeroBlock(key.block()));
    }
    long offset = 0;
    for (int i = 0; i < push.parts().size(); i++) {
      Part part = push.parts().get(i);
      ParameterRecord parameter = parameters.get(part.parameter());
      BlockKey key = new BlockKey(part.parameter(), part.block());
      if (updates) {
        logged.update().apply(writable(key, parameter).memory(), parameter, push, i, offset, index);
        offset += part.payloadBytes();
      } else {
        replace(key, parameter, push.received().get(i));
      }
    }
  }

  private void requireSpace(BlockPush push, Map<Long, ParameterRecord> parameters) {
    long needed = bytes;
    for (Part part : push.parts()) {
      if (!blocks.containsKey(new BlockKey(part.parameter(), part.block()))) {
        needed += parameters.get(part.parameter()).blockBytes(part.block());
      }
    }
    long allowed = limit.getAsLong();
    if (needed > allowed) {
      throw Refusal.limit(
          "overlay",
          needed,
          allowed,
          "the blocks changed since the last checkpoint take %d bytes, limit=%d: checkpoint the model, or give the server more memory");
    }
    long most = mostBlocks.getAsLong();
    if (needed > bytes && blocks.size() >= most) {
      throw Refusal.limit(
          "overlay",
          blocks.size(),
          most,
          "%d blocks have changed since the last checkpoint, limit=%d: checkpoint the model, or give the server more heap");
    }
  }

  /** Replaces a block by one with new weights, which continues its steps. */
  private void replace(BlockKey key, ParameterRecord parameter, BlockBuffer received) {
    BlockBuffer before = load(key, parameter);
    BlockLayout.setLogIndex(received.memory(), BlockLayout.logIndex(before.memory()));
    BlockLayout.setStep(received.memory(), BlockLayout.step(before.memory()));
    blocks.put(key, received.retain());
    before.release();
  }

  private BlockBuffer writable(BlockKey key, ParameterRecord parameter) {
    BlockBuffer block = load(key, parameter).exclusive();
    blocks.put(key, block);
    return block;
  }

  /** The block as it is here; at first that is the log's own, which others may reference. */
  private BlockBuffer load(BlockKey key, ParameterRecord parameter) {
    BlockBuffer block = blocks.get(key);
    if (block == null) {
      block = logged.read(parameter, key.block());
      add(key, block);
    }
    return block;
  }

  private void add(BlockKey key, BlockBuffer block) {
    bytes += block.bytes();
    blocks.put(key, block);
  }

  /** Blocks of the parameters from first to last, retained for the caller, in order. */
  public NavigableMap<BlockKey, BlockBuffer> retain(long first, long last) {
    TreeMap<BlockKey, BlockBuffer> retained = new TreeMap<>();
    blocks.forEach(
        (key, block) -> {
          if (IdRanges.between(first, key.parameter(), last)) {
            retained.put(key, block.retain());
          }
        });
    return retained;
  }

  /** Removes blocks that the log contains now, unless a push has changed them since. */
  public void logged(Map<BlockKey, BlockBuffer> checkpointed) {
    checkpointed.forEach(
        (key, block) -> {
          if (blocks.remove(key, block)) {
            free(block);
          }
        });
  }

  public void drop(long first, long last) {
    blocks
        .entrySet()
        .removeIf(
            entry -> {
              boolean dropped = IdRanges.between(first, entry.getKey().parameter(), last);
              if (dropped) {
                free(entry.getValue());
              }
              return dropped;
            });
  }

  private void free(BlockBuffer block) {
    bytes -= block.bytes();
    block.release();
  }

  public long bytes() {
    return bytes;
  }

  public void clear() {
    blocks.values().forEach(BlockBuffer::release);
    blocks.clear();
    bytes = 0;
  }
}
