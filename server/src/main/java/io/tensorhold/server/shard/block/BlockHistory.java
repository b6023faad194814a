package io.tensorhold.server.shard.block;

import java.util.Arrays;
import java.util.BitSet;
import java.util.NavigableSet;
import java.util.function.LongConsumer;
import org.jspecify.annotations.Nullable;

/**
 * The versions that a block is preserved for, newest first, and whether it had been written at
 * each. Immutable.
 */
final class BlockHistory {
  static final BlockHistory EMPTY = new Builder(0).build();

  private final long[] versions;
  private final BitSet written;

  private BlockHistory(long[] versions, BitSet written) {
    this.versions = versions;
    this.written = written;
  }

  int size() {
    return versions.length;
  }

  long version(int position) {
    return versions[position];
  }

  boolean written(int position) {
    return written.get(position);
  }

  /** Position of the oldest entry for a version or a later one; −1 if there is none. */
  int serving(long version) {
    int low = 0;
    int high = size();
    while (low < high) {
      int middle = (low + high) >>> 1;
      if (Long.compareUnsigned(versions[middle], version) >= 0) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low - 1;
  }

  /** A copy with an entry added or replaced. */
  BlockHistory with(long version, boolean wasWritten) {
    Builder copy = new Builder(size() + 1);
    int older = serving(version) + 1;
    for (int i = 0; i < older && versions[i] != version; i++) {
      copy.add(versions[i], written(i));
    }
    copy.add(version, wasWritten);
    for (int i = older; i < size(); i++) {
      copy.add(versions[i], written(i));
    }
    return copy.build();
  }

  /** A copy with the entries that any of the sealed versions reads; calls back with the others. */
  BlockHistory readBy(NavigableSet<Long> sealed, LongConsumer unread) {
    Builder copy = new Builder(size());
    for (int i = 0; i < size(); i++) {
      Long latest = sealed.floor(versions[i]);
      long older = i + 1 < size() ? versions[i + 1] : 0;
      if (latest != null && latest > older) {
        copy.add(versions[i], written(i));
      } else {
        unread.accept(versions[i]);
      }
    }
    return copy.build();
  }

  @Override
  public boolean equals(@Nullable Object other) {
    return other instanceof BlockHistory that
        && Arrays.equals(versions, that.versions)
        && written.equals(that.written);
  }

  @Override
  public int hashCode() {
    return 31 * Arrays.hashCode(versions) + written.hashCode();
  }

  /** Collects the entries of one history, newest first. */
  static final class Builder {
    private final BitSet written = new BitSet();
    private long[] versions;
    private int size;

    Builder(int capacity) {
      versions = new long[capacity];
    }

    void add(long version, boolean wasWritten) {
      if (size == versions.length) {
        versions = Arrays.copyOf(versions, 2 * size + 1);
      }
      written.set(size, wasWritten);
      versions[size++] = version;
    }

    BlockHistory build() {
      return new BlockHistory(
          size == versions.length ? versions : Arrays.copyOf(versions, size), written);
    }
  }
}
