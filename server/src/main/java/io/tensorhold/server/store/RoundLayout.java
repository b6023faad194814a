package io.tensorhold.server.store;

import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.util.BitSet;

/**
 * The bytes of the open round of a block of a QUORUM model: the end of its optimizer state (see
 * {@link BlockLayout}). All zeros if nothing is in the round. On disk: do not change.
 *
 * <pre>
 * offset
 *    0  f64  sum of the weights of its gradients
 *    8  f64  weighted mean of their norms, if directions are merged; else 0
 *   16  512  ranks that are in it, rank 0 in the lowest bit of the first byte
 *  528  512  those of them that were on time
 * 1040  f32  for each element: weighted mean of the gradients, or of their unit vectors
 * </pre>
 *
 * All numbers are little-endian.
 */
public final class RoundLayout {
  /** Number of ranks that it has bits for. */
  public static final int RANKS = 4096;

  /** Offset of the mean. */
  public static final int MEAN = 1040;

  private static final int RANKS_AT = 16;
  private static final int ON_TIME_AT = 528;
  private static final ValueLayout.OfDouble DOUBLE =
      ValueLayout.JAVA_DOUBLE_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  private RoundLayout() {}

  /** Size of the round of a block of so many elements. */
  public static long bytes(int elements) {
    return MEAN + 4L * elements;
  }

  /** The round of a block, which must have one. */
  public static MemorySegment of(MemorySegment block) {
    return block.asSlice(block.byteSize() - bytes(BlockLayout.elements(block)));
  }

  /** Sum of the weights; 0 if the round has no gradient. */
  public static double weight(MemorySegment round) {
    return round.get(DOUBLE, 0);
  }

  /** Sets {@link #weight}. */
  public static void setWeight(MemorySegment round, double weight) {
    round.set(DOUBLE, 0, weight);
  }

  /** Weighted mean of the gradients' norms. */
  public static double norm(MemorySegment round) {
    return round.get(DOUBLE, 8);
  }

  /** Sets {@link #norm}. */
  public static void setNorm(MemorySegment round, double norm) {
    round.set(DOUBLE, 8, norm);
  }

  /** A copy of the ranks that are in the round. */
  public static BitSet ranks(MemorySegment round) {
    return bits(round, RANKS_AT);
  }

  /** A copy of the ranks that were on time for it. */
  public static BitSet onTime(MemorySegment round) {
    return bits(round, ON_TIME_AT);
  }

  /** Adds to {@link #ranks}, and unless the rank is late to {@link #onTime}. */
  public static void addRank(MemorySegment round, int rank, boolean late) {
    set(round, RANKS_AT, rank);
    if (!late) {
      set(round, ON_TIME_AT, rank);
    }
  }

  /** Empties {@link #ranks} and {@link #onTime}. */
  public static void clearRanks(MemorySegment round) {
    round.asSlice(RANKS_AT, MEAN - RANKS_AT).fill((byte) 0);
  }

  private static BitSet bits(MemorySegment round, int offset) {
    return BitSet.valueOf(round.asSlice(offset, RANKS / 8).toArray(ValueLayout.JAVA_BYTE));
  }

  private static void set(MemorySegment round, long offset, int rank) {
    long at = offset + rank / 8;
    byte before = round.get(ValueLayout.JAVA_BYTE, at);
    round.set(ValueLayout.JAVA_BYTE, at, (byte) (before | (1 << (rank % 8))));
  }
}
