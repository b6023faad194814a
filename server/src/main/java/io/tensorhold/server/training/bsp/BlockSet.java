package io.tensorhold.server.training.bsp;

import io.tensorhold.server.base.BlockKey;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/** An immutable set of live blocks, in sorted arrays of 12 bytes for each. */
final class BlockSet implements Iterable<BlockKey> {
  static final BlockSet EMPTY = new BlockSet(List.of());

  private final long[] parameters;
  private final int[] blocks;
  private final int hash;

  BlockSet(List<BlockKey> keys) {
    BlockKey[] sorted = keys.toArray(BlockKey[]::new);
    Arrays.sort(sorted);
    parameters = new long[sorted.length];
    blocks = new int[sorted.length];
    Arrays.setAll(parameters, i -> sorted[i].parameter());
    Arrays.setAll(blocks, i -> sorted[i].block());
    hash = 31 * Arrays.hashCode(parameters) + Arrays.hashCode(blocks);
  }

  int size() {
    return blocks.length;
  }

  boolean contains(BlockKey key) {
    for (int from = 0, to = size(); from < to; ) {
      int middle = (from + to) >>> 1;
      int order = compare(middle, key.parameter(), key.block());
      if (order == 0) {
        return true;
      } else if (order < 0) {
        from = middle + 1;
      } else {
        to = middle;
      }
    }
    return false;
  }

  boolean intersects(BlockSet other) {
    for (int own = 0, its = 0; own < size() && its < other.size(); ) {
      int order = compare(own, other.parameters[its], other.blocks[its]);
      if (order == 0) {
        return true;
      } else if (order < 0) {
        own++;
      } else {
        its++;
      }
    }
    return false;
  }

  private int compare(int at, long parameter, int block) {
    int order = Long.compareUnsigned(parameters[at], parameter);
    return order != 0 ? order : Integer.compareUnsigned(blocks[at], block);
  }

  @Override
  public boolean equals(@Nullable Object other) {
    return other instanceof BlockSet set
        && Arrays.equals(parameters, set.parameters)
        && Arrays.equals(blocks, set.blocks);
  }

  @Override
  public int hashCode() {
    return hash;
  }

  @Override
  public Iterator<BlockKey> iterator() {
    return IntStream.range(0, size())
        .mapToObj(i -> new BlockKey(parameters[i], blocks[i]))
        .iterator();
  }
}
