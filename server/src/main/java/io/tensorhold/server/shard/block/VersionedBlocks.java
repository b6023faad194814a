package io.tensorhold.server.shard.block;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.BlockKeys;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.SealedVersion;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.ShardStore;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * Sealed versions of a shard's blocks, by copy-on-write. Runs under the shard's lock.
 *
 * <p>A block is preserved for the latest version when it first changes after that was sealed. So it
 * serves that version and all earlier ones down to the one that it was last preserved for, and a
 * version reads the oldest block preserved for it or a later version, else the live block. A block
 * that had never been written is recorded without bytes.
 */
public final class VersionedBlocks {
  private final ShardMetadata metadata;
  private final BlockCache cache;
  private final KeptIndex kept;

  /** Additions since the last flush, and those of the current one. */
  private TreeMap<BlockKey, Boolean> changed = new TreeMap<>();

  private TreeMap<BlockKey, Boolean> flushing = new TreeMap<>();

  VersionedBlocks(ShardStore store, ShardMetadata metadata, BlockCache cache) {
    this.metadata = metadata;
    this.cache = cache;
    this.kept = new KeptIndex(store::forEachKept);
    metadata.dropped.forEach(kept::drop); // the disk may have refused to delete them
  }

  /** The key that a version reads a block under; null if it reads the live one. */
  @Nullable BlockKey serving(BlockKey live, long version) {
    return kept.serving(live, version);
  }

  /** Whether a preserved block had been written. */
  boolean written(BlockKey key) {
    return kept.written(key);
  }

  /** Those preserved blocks in a range of a parameter's blocks that had never been written. */
  List<BlockKey> unwritten(long parameter, int from, int to) {
    List<BlockKey> unwritten = new ArrayList<>();
    kept.forEach(
        parameter,
        from,
        to,
        (key, written) -> {
          if (!written) {
            unwritten.add(key);
          }
        });
    return unwritten;
  }

  void add(BlockKey key, boolean written) {
    kept.put(key, written);
    changed.put(key, written);
  }

  /**
   * Adds the preserved blocks in a range of a parameter's blocks to a map, with whether they had
   * been written. It stops behind the block with which the map has {@code most} keys.
   *
   * @return the end of what was added
   */
  public int addPreserved(
      ParameterRecord parameter, int from, int to, int most, Map<BlockKey, Boolean> keys) {
    int block = kept.next(parameter.id(), from, to);
    while (block < to && keys.size() < most) {
      kept.forEach(parameter.id(), block, block + 1, keys::put);
      block = kept.next(parameter.id(), block + 1, to);
    }
    return block;
  }

  /**
   * Forgets the blocks of the parameters from first to last. On disk they go as ranges after the
   * next flush: see {@link ShardStore#free}.
   */
  void drop(long first, long last) {
    kept.drop(first, last);
    KeptIndex.range(changed, first, last).clear();
  }

  /**
   * Preserves a block for the latest version before the block's first change since.
   *
   * @return false if the block contains the entry already, and must not be changed
   */
  boolean preserve(long index, BlockKey key, ParameterRecord parameter) {
    long latest = metadata.versions.latest(key.parameter());
    if (latest == 0 || serving(key, latest) != null) {
      return true;
    }
    BlockBuffer block = cache.load(key, parameter);
    if (block != null && index <= block.floor) {
      block.release();
      return false;
    }
    preserveAs(key.at(latest), block);
    return true;
  }

  /** Whether the latest version reads the live block, and assigning what it has is no change. */
  boolean comparesLive(BlockKey live) {
    return metadata.versions.comparing(live.parameter())
        && serving(live, metadata.versions.latest(live.parameter())) == null;
  }

  /** Preserves a block, and takes over the caller's reference; null if it was never written. */
  private void preserveAs(BlockKey key, @Nullable BlockBuffer block) {
    add(key, block != null);
    if (block != null) {
      cache.addDirty(key, block);
    }
  }

  /** A block as it was in a version, retained for the caller; null if it was never written. */
  @Nullable BlockBuffer load(BlockKey live, ParameterRecord parameter, long version) {
    BlockKey serving = serving(live, version);
    if (serving == null) {
      return cache.load(live, parameter);
    }
    return written(serving) ? cache.load(serving, parameter) : null;
  }

  /** Whether a block is the same in two versions; 0 as the second is the live state. */
  public boolean unchanged(BlockKey live, long since, long version) {
    var _ = metadata.versions.require(live.parameter(), since);
    if (version == 0) {
      return serving(live, since) == null;
    }
    var _ = metadata.versions.require(live.parameter(), version);
    return Objects.equals(serving(live, since), serving(live, version));
  }

  /** Seals or deletes a version of a model. */
  public Outcome apply(long index, VersionChange change) {
    long first = change.first();
    if (change.seals()) {
      if (metadata.dropped.contains(first)) {
        return Outcome.INVALID;
      }
      boolean late = metadata.versions.passed(first, change.version());
      SealedVersion seal =
          new SealedVersion(index, metadata.steps.sealedBy(change), change.comparing());
      Outcome sealed = metadata.versions.seal(change, seal);
      if (late && sealed == Outcome.APPLIED) {
        preserveForLate(change);
      }
      return sealed;
    }
    metadata.versions.delete(change);
    BlockKeys unread = kept.removeUnread(first, change.last(), metadata.versions.numbers(first));
    unread.forEach(changed::remove);
    cache.delete(unread);
    return Outcome.APPLIED;
  }

  /**
   * Preserves blocks for a version that is sealed after one with a higher number, which can happen
   * if both are sealed concurrently.
   *
   * <p>Preserved blocks are looked up by number: the new version would read those of the higher
   * one, though they have changed since. So the present block is preserved for the new version, and
   * the next lower version, which would read that one now, gets the block that it has read so far.
   */
  private void preserveForLate(VersionChange sealed) {
    long version = sealed.version();
    Long lower = metadata.versions.numbers(sealed.first()).lower(version);
    for (BlockKey live : kept.blocks(sealed.first(), sealed.last())) {
      BlockKey higher = serving(live, version);
      ParameterRecord parameter = metadata.parameters.get(live.parameter());
      if (higher == null || parameter == null) {
        continue; // it has not changed since the higher version
      }
      if (lower != null && higher.equals(serving(live, lower))) {
        boolean written = written(higher);
        preserveAs(live.at(lower), written ? copy(higher, parameter) : null);
      }
      preserveAs(live.at(version), copy(live, parameter));
    }
  }

  /** A buffer of its own: one that is cached under two keys looks in use, and is never evicted. */
  private @Nullable BlockBuffer copy(BlockKey key, ParameterRecord parameter) {
    BlockBuffer block = cache.load(key, parameter);
    return block == null ? null : block.exclusive();
  }

  /** Additions that a flush has to write. */
  public NavigableMap<BlockKey, Boolean> beginFlush() {
    flushing = changed;
    changed = new TreeMap<>();
    return flushing;
  }

  void endFlush(boolean written) {
    if (!written) {
      flushing.keySet().removeIf(key -> !kept.contains(key));
      flushing.putAll(changed); // later changes take precedence
      changed = flushing;
    }
    flushing = new TreeMap<>();
  }
}
