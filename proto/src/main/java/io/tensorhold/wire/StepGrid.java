package io.tensorhold.wire;

/**
 * How the rows that a table has on a shard are cut in a BSP step: by their hashes, in a way that
 * depends on the number of ranks alone, so that ranks need not agree on it. Part of the protocol.
 *
 * <p>What counts once is a slice. A limit on the rows that one rank has of a slice makes those of
 * all ranks fit one entry of the log. Consecutive slices make a piece, and a rank names its rows by
 * pieces unless it has more than that limit in one. Slices cost a step time for each rank, so there
 * are fewer to a piece where there are many ranks.
 *
 * @param pieces half as many as there are ranks
 * @param slices of each piece
 */
public record StepGrid(int pieces, int slices) {
  private static final int MOST_OF_PIECE = 8;
  private static final int MOST_OF_SHARD = 32;

  /** That of a model's steps. */
  public static StepGrid of(int ranks) {
    int pieces = Math.max(1, Math.ceilDiv(ranks, 2));
    return new StepGrid(pieces, Math.clamp(MOST_OF_SHARD / pieces, 1, MOST_OF_PIECE));
  }

  /** The slices of all pieces. */
  public int allSlices() {
    return pieces * slices;
  }
}
