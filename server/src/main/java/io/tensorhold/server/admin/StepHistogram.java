package io.tensorhold.server.admin;

import java.util.SplittableRandom;

/**
 * A histogram of the optimizer steps of rows, precise to 1/32. It finds the least frequent rows
 * without sorting them.
 */
final class StepHistogram {
  private static final int PARTS = 64;

  private final long[] counts = new long[PARTS * PARTS];
  private long rows;
  private int limit = -1;
  private long atLimit;
  private final SplittableRandom ties;

  /** Rows come by rising key, so chance has to decide among those with as many steps. */
  StepHistogram(long seed) {
    ties = new SplittableRandom(seed);
  }

  void add(long steps) {
    counts[at(steps)]++;
    rows++;
  }

  long rows() {
    return rows;
  }

  /** Has {@link #takes} choose so many of the added rows, those with the fewest steps. */
  void choose(long wanted) {
    long left = wanted;
    while (left > 0) {
      limit++;
      atLimit = Math.min(left, counts[limit]);
      left -= counts[limit];
    }
  }

  /** Whether a row is one of those; to be called once for each row. */
  boolean takes(long steps) {
    int at = at(steps);
    if (at != limit) {
      return at < limit;
    }
    // Selection sampling (Knuth's algorithm S). Pushes may have added rows since the count.
    return ties.nextLong(Math.max(1, counts[at]--)) < atLimit && atLimit-- > 0;
  }

  /** Bucket of a number of steps: one for each up to 63, then 32 for each power of two. */
  private static int at(long steps) {
    int shift = Math.max(0, 58 - Long.numberOfLeadingZeros(steps));
    return shift * PARTS + (int) (steps >>> shift);
  }
}
