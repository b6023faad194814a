package io.tensorhold.client.archive;

import io.tensorhold.client.Parameter;
import io.tensorhold.wire.Crc32c;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;

/**
 * A block as the shards store it, header, weights and optimizer state: see docs/formats.md.
 *
 * <p>In an archive its log index is 0, so that equal blocks are equal bytes, whichever cluster they
 * come from and whenever they were written.
 */
final class StoredBlock {
  static final int HEADER_BYTES = 40;

  /** More than a log entry takes, and so more than any block has. */
  static final int MOST_BYTES = 8 << 20;

  private static final int CODEC = 1;
  private static final int ELEMENTS = 4;
  private static final int LOG_INDEX = 8;
  private static final int WEIGHT_BYTES = 24;
  private static final int CRC = 32;
  private static final ValueLayout.OfInt INT =
      ValueLayout.JAVA_INT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  private StoredBlock() {}

  /** Whether its checksum is right. */
  static boolean isIntact(MemorySegment block) {
    return block.byteSize() >= HEADER_BYTES && block.get(INT, CRC) == checksum(block);
  }

  /** Whether it has the codec and the size of a tensor's block. */
  static boolean fits(MemorySegment block, Parameter tensor, int number) {
    int elements = tensor.elementsIn(number);
    long bytes = tensor.codec().bytes(tensor.dtype(), elements);
    return block.get(ValueLayout.JAVA_BYTE, CODEC) == tensor.codec().id()
        && block.get(INT, ELEMENTS) == elements
        && block.get(INT, WEIGHT_BYTES) == bytes
        && block.byteSize() >= HEADER_BYTES + bytes;
  }

  static MemorySegment weights(MemorySegment block) {
    return block.asSlice(HEADER_BYTES, block.get(INT, WEIGHT_BYTES));
  }

  /**
   * Whether its weights are other than zeros. Of a block that no push has reached, they are those
   * of the version that its model was loaded on.
   */
  static boolean hasWeights(MemorySegment block) {
    MemorySegment weights = weights(block);
    long last = weights.byteSize() - 1;
    return weights.get(ValueLayout.JAVA_BYTE, 0) != 0
        || weights.asSlice(0, last).mismatch(weights.asSlice(1)) >= 0;
  }

  /** Sets its log index to 0, and its checksum to match. */
  static void clearLogIndex(MemorySegment block) {
    block.set(ValueLayout.JAVA_LONG_UNALIGNED, LOG_INDEX, 0);
    block.set(INT, CRC, checksum(block));
  }

  private static int checksum(MemorySegment block) {
    return new Crc32c().update(block.asSlice(0, CRC)).update(block.asSlice(HEADER_BYTES)).value();
  }
}
