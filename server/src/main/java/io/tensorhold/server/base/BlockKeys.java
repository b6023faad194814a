package io.tensorhold.server.base;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.stream.IntStream;

/**
 * Keys of blocks in ascending order, at 24 bytes each: one log entry can delete a version of
 * millions of blocks. Not thread-safe.
 */
public final class BlockKeys implements Iterable<BlockKey> {
  private static final int WORDS = 3;
  private static final int PAGE_KEYS = 1024;

  private final List<long[]> pages = new ArrayList<>();
  private int size;

  /** Adds a key that is above all others. */
  public void add(BlockKey key) {
    int at = WORDS * (size % PAGE_KEYS);
    if (at == 0) {
      pages.add(new long[WORDS]);
    } else if (at == pages.getLast().length) {
      pages.add(Arrays.copyOf(pages.removeLast(), 2 * at));
    }
    long[] page = pages.getLast();
    page[at] = key.parameter();
    page[at + 1] = key.block();
    page[at + 2] = key.version();
    size++;
  }

  public int size() {
    return size;
  }

  private BlockKey get(int position) {
    long[] page = pages.get(position / PAGE_KEYS);
    int at = WORDS * (position % PAGE_KEYS);
    return new BlockKey(page[at], (int) page[at + 1], page[at + 2]);
  }

  @Override
  public Iterator<BlockKey> iterator() {
    return IntStream.range(0, size).mapToObj(this::get).iterator();
  }
}
