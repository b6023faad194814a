package io.tensorhold.server.shard.block;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.BlockKeys;
import java.lang.ref.WeakReference;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.NavigableSet;
import java.util.TreeMap;
import java.util.WeakHashMap;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;

/**
 * Index of the blocks that are preserved for versions. Not thread-safe.
 *
 * <p>Equal histories are interned. Training changes all blocks between any two versions, so a model
 * then takes some 80 bytes for each block, however many versions it has. A history that no other
 * block shares takes 8 bytes for each entry.
 */
final class KeptIndex {
  /** By the key of the live block; none is empty. */
  private final TreeMap<BlockKey, BlockHistory> histories = new TreeMap<>();

  private final Map<BlockHistory, WeakReference<BlockHistory>> interned = new WeakHashMap<>();

  private record Addition(BlockHistory to, long version, boolean written) {}

  /** The last addition and its result: the next block of a push usually repeats it. */
  private @Nullable Addition lastAddition;

  private BlockHistory lastResult = BlockHistory.EMPTY;

  /** An index of the entries that a source calls back with, in the order of their keys. */
  KeptIndex(Consumer<BiConsumer<BlockKey, Boolean>> source) {
    Loader loader = new Loader();
    source.accept(loader::add);
    loader.endBlock();
  }

  private final class Loader {
    private @Nullable BlockKey live;
    private BlockHistory.Builder history = new BlockHistory.Builder(1);

    void add(BlockKey key, boolean written) {
      if (live == null || !live.sameBlock(key)) {
        endBlock();
        live = key.at(0);
      }
      history.add(key.version(), written);
    }

    void endBlock() {
      if (live != null) {
        histories.put(live, intern(history.build()));
        history = new BlockHistory.Builder(1);
      }
    }
  }

  private BlockHistory intern(BlockHistory history) {
    WeakReference<BlockHistory> reference = interned.get(history);
    BlockHistory equal = reference == null ? null : reference.get();
    if (equal != null) {
      return equal;
    }
    interned.put(history, new WeakReference<>(history));
    return history;
  }

  BlockHistory history(BlockKey key) {
    return histories.getOrDefault(key.at(0), BlockHistory.EMPTY);
  }

  /** The key that a version reads a block under; null if it reads the live one, as 0 does. */
  @Nullable BlockKey serving(BlockKey live, long version) {
    BlockHistory history = history(live);
    int at = version == 0 ? -1 : history.serving(version);
    return at < 0 ? null : live.at(history.version(at));
  }

  /** Whether a block is preserved under a key. */
  boolean contains(BlockKey key) {
    return key.equals(serving(key, key.version()));
  }

  /** Whether a block is preserved, and had been written. */
  boolean written(BlockKey key) {
    BlockHistory history = history(key);
    int at = history.serving(key.version());
    return at >= 0 && history.version(at) == key.version() && history.written(at);
  }

  void put(BlockKey key, boolean written) {
    Addition addition = new Addition(history(key), key.version(), written);
    if (!addition.equals(lastAddition)) {
      lastResult = intern(addition.to().with(addition.version(), addition.written()));
      lastAddition = addition;
    }
    histories.put(key.at(0), lastResult);
  }

  /** Calls back with the entries of a parameter's blocks from one up to another, in order. */
  void forEach(long parameter, int from, int to, BiConsumer<BlockKey, Boolean> visitor) {
    BlockKey end = new BlockKey(parameter, Math.max(from, to));
    for (var block : histories.subMap(new BlockKey(parameter, from), end).entrySet()) {
      BlockHistory history = block.getValue();
      for (int i = 0; i < history.size(); i++) {
        visitor.accept(block.getKey().at(history.version(i)), history.written(i));
      }
    }
  }

  /** The first block in a range of a parameter's blocks that has entries; else the range's end. */
  int next(long parameter, int from, int to) {
    BlockKey next = histories.ceilingKey(new BlockKey(parameter, from));
    return next == null || next.parameter() != parameter ? to : Math.min(to, next.block());
  }

  /** Keys of the live blocks of which the parameters from first to last have preserved ones. */
  List<BlockKey> blocks(long first, long last) {
    return List.copyOf(range(histories, first, last).keySet());
  }

  /** Removes and returns the blocks that none of the versions reads. */
  BlockKeys removeUnread(long first, long last, NavigableSet<Long> versions) {
    BlockKeys removed = new BlockKeys();
    List<Long> unread = new ArrayList<>();
    BlockHistory before = BlockHistory.EMPTY;
    BlockHistory after = BlockHistory.EMPTY;
    Map<BlockKey, BlockHistory> blocks = range(histories, first, last);
    for (var block : blocks.entrySet()) {
      if (!block.getValue().equals(before)) {
        unread.clear();
        before = block.getValue();
        after = intern(before.readBy(versions, unread::add));
      }
      block.setValue(after);
      for (long version : unread) {
        removed.add(block.getKey().at(version));
      }
    }
    blocks.values().removeIf(BlockHistory.EMPTY::equals);
    return removed;
  }

  void drop(long first, long last) {
    range(histories, first, last).clear();
  }

  /** A view of the blocks of the parameters from first to last. */
  static <V extends @Nullable Object> NavigableMap<BlockKey, V> range(
      NavigableMap<BlockKey, V> blocks, long first, long last) {
    BlockKey end = new BlockKey(last, -1, 1); // the last key on disk of any block
    return blocks.subMap(new BlockKey(first, 0), true, end, true);
  }
}
