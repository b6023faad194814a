package io.tensorhold.server.training.bsp;

import io.tensorhold.server.training.bsp.BspStep.Gradient;
import java.util.AbstractList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/**
 * The gradients that ranks have sent of one {@link BspStep.Item}, in the order of the ranks. They
 * are in arrays: 64 ranks have 16,384 of them for each table of a default cluster, however few rows
 * they send.
 */
final class RankGradients extends AbstractList<Gradient> {
  private int[] ranks = new int[2];
  private @Nullable Gradient[] gradients = new Gradient[2];
  private int size;

  @Override
  public int size() {
    return size;
  }

  @Override
  public Gradient get(int index) {
    return Objects.requireNonNull(gradients[Objects.checkIndex(index, size)]);
  }

  /** Whether a rank has sent one. */
  boolean has(int rank) {
    return find(rank) >= 0;
  }

  /** That of a rank; null if it has sent none. */
  @Nullable Gradient of(int rank) {
    int at = find(rank);
    return at < 0 ? null : gradients[at];
  }

  /** Clears the bits of the ranks that have sent one. */
  void clearRanksIn(BitSet some) {
    for (int at = 0; at < size; at++) {
      some.clear(ranks[at]);
    }
  }

  void put(int rank, Gradient gradient) {
    int at = find(rank);
    if (at < 0) {
      at = -at - 1;
      if (size == ranks.length) {
        ranks = Arrays.copyOf(ranks, 2 * size);
        gradients = Arrays.copyOf(gradients, 2 * size);
      }
      System.arraycopy(ranks, at, ranks, at + 1, size - at);
      System.arraycopy(gradients, at, gradients, at + 1, size - at);
      size++;
    }
    ranks[at] = rank;
    gradients[at] = gradient;
  }

  void removeRank(int rank) {
    int at = find(rank);
    if (at >= 0) {
      size--;
      System.arraycopy(ranks, at + 1, ranks, at, size - at);
      System.arraycopy(gradients, at + 1, gradients, at, size - at);
      gradients[size] = null;
    }
  }

  private int find(int rank) {
    return Arrays.binarySearch(ranks, 0, size, rank);
  }
}
