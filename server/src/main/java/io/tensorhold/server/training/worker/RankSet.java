package io.tensorhold.server.training.worker;

import java.util.AbstractSet;
import java.util.BitSet;
import java.util.Collection;
import java.util.Iterator;
import java.util.NoSuchElementException;

/** Ranks in ascending order, as bits: a model may have thousands that nobody has joined with. */
public final class RankSet extends AbstractSet<Integer> {
  private final BitSet bits;

  /** An empty one. */
  public RankSet() {
    this(new BitSet());
  }

  /** The ranks of some bits, which are its own from now on. */
  public RankSet(BitSet bits) {
    this.bits = bits;
  }

  /** Those from 0 to below a number. */
  public static RankSet below(int ranks) {
    BitSet bits = new BitSet();
    bits.set(0, ranks);
    return new RankSet(bits);
  }

  /** The bits of some ranks, which the caller may change. */
  public static BitSet bits(Collection<Integer> ranks) {
    RankSet copy = new RankSet();
    copy.addAll(ranks);
    return copy.bits;
  }

  @Override
  public boolean add(Integer rank) {
    boolean absent = !bits.get(rank);
    bits.set(rank);
    return absent;
  }

  @Override
  public boolean addAll(Collection<? extends Integer> ranks) {
    if (!(ranks instanceof RankSet other)) {
      return super.addAll(ranks);
    }
    int before = size();
    bits.or(other.bits);
    return size() > before;
  }

  @Override
  public boolean contains(Object rank) {
    return rank instanceof Integer number && number >= 0 && bits.get(number);
  }

  @Override
  public boolean remove(Object rank) {
    boolean present = contains(rank);
    if (present) {
      bits.clear((Integer) rank);
    }
    return present;
  }

  @Override
  public boolean isEmpty() {
    return bits.isEmpty();
  }

  @Override
  public int size() {
    return bits.cardinality();
  }

  @Override
  public Iterator<Integer> iterator() {
    return new Iterator<>() {
      private int last = -1;

      @Override
      public boolean hasNext() {
        return bits.nextSetBit(last + 1) >= 0;
      }

      @Override
      public Integer next() {
        int next = bits.nextSetBit(last + 1);
        if (next < 0) {
          throw new NoSuchElementException();
        }
        last = next;
        return next;
      }

      @Override
      public void remove() {
        bits.clear(last);
      }
    };
  }
}
