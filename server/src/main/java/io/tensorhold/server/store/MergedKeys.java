package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import java.util.Collection;
import java.util.Comparator;
import java.util.Iterator;
import java.util.PriorityQueue;

/** The keys of several ascending sequences in order, each once. */
final class MergedKeys implements Iterator<BlockKey> {
  private record Head(BlockKey key, Iterator<BlockKey> rest) {}

  private final PriorityQueue<Head> heads = new PriorityQueue<>(Comparator.comparing(Head::key));

  MergedKeys(Iterable<BlockKey> first, Collection<? extends Iterable<BlockKey>> others) {
    advance(first.iterator());
    others.forEach(keys -> advance(keys.iterator()));
  }

  private void advance(Iterator<BlockKey> keys) {
    if (keys.hasNext()) {
      heads.add(new Head(keys.next(), keys));
    }
  }

  @Override
  public boolean hasNext() {
    return !heads.isEmpty();
  }

  @Override
  public BlockKey next() {
    BlockKey key = heads.element().key;
    while (!heads.isEmpty() && heads.element().key.equals(key)) {
      advance(heads.remove().rest);
    }
    return key;
  }
}
