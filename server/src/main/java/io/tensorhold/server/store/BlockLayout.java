package io.tensorhold.server.store;

import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.util.zip.CRC32C;

/**
 * The bytes of a stored block, the same in memory, in RocksDB and in the log. On disk: do not
 * change.
 *
 * <pre>
 * offset
 *  0  u8   format: 1
 *  1  u8   codec id
 *  2  u16  zero
 *  4  u32  elements
 *  8  u64  index of the log entry that last updated the block (page LSN)
 * 16  u64  optimizer steps that the block has made
 * 24  u32  W: bytes of the weights
 * 28  u32  S: bytes of the optimizer state
 * 32  u32  CRC-32C of the bytes 0 to 31 and 40 to the end; written when the block goes to disk
 * 36  u32  zero
 * 40  W    weights, encoded
 * 40+W  S  optimizer state: f32, slot after slot, each one value per element
 * </pre>
 *
 * All numbers are little-endian. A block whose bytes were damaged on disk, and of which there was
 * no other copy, is its header alone: W and S are 0, and so are its log index and steps.
 */
public final class BlockLayout {
  /** Size of the header. */
  public static final int HEADER_BYTES = 40;

  /** Supported format. */
  public static final int FORMAT = 1;

  private static final ValueLayout.OfInt INT =
      ValueLayout.JAVA_INT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);
  private static final ValueLayout.OfLong LONG =
      ValueLayout.JAVA_LONG_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  private BlockLayout() {}

  /** Size of a block with weights and optimizer state of these sizes. */
  public static long bytes(long weightBytes, long stateBytes) {
    return HEADER_BYTES + weightBytes + stateBytes;
  }

  /** Initializes {@code memory} as a block of zeros that no push has reached. */
  public static void clear(
      MemorySegment memory, int codec, int elements, long weightBytes, long stateBytes) {
    memory.fill((byte) 0);
    memory.set(ValueLayout.JAVA_BYTE, 0, (byte) FORMAT);
    memory.set(ValueLayout.JAVA_BYTE, 1, (byte) codec);
    memory.set(INT, 4, elements);
    memory.set(INT, 24, (int) weightBytes);
    memory.set(INT, 28, (int) stateBytes);
  }

  /** Whether the block was lost: only its header remains. */
  public static boolean lost(MemorySegment memory) {
    return memory.byteSize() == HEADER_BYTES;
  }

  /** Persistent id of the codec. */
  public static int codec(MemorySegment memory) {
    return memory.get(ValueLayout.JAVA_BYTE, 1);
  }

  /** Number of elements. */
  public static int elements(MemorySegment memory) {
    return memory.get(INT, 4);
  }

  /** Index of the log entry that last updated the block; 0 if none has. */
  public static long logIndex(MemorySegment memory) {
    return memory.get(LONG, 8);
  }

  /** Sets {@link #logIndex}. */
  public static void setLogIndex(MemorySegment memory, long index) {
    memory.set(LONG, 8, index);
  }

  /** Number of optimizer steps of the block. */
  public static long step(MemorySegment memory) {
    return memory.get(LONG, 16);
  }

  /** Sets {@link #step}. */
  public static void setStep(MemorySegment memory, long step) {
    memory.set(LONG, 16, step);
  }

  /** Size of the weights. */
  public static int weightBytes(MemorySegment memory) {
    return memory.get(INT, 24);
  }

  /** Size of the optimizer state. */
  public static int stateBytes(MemorySegment memory) {
    return memory.get(INT, 28);
  }

  /** The encoded weights. */
  public static MemorySegment weights(MemorySegment memory) {
    return memory.asSlice(HEADER_BYTES, weightBytes(memory));
  }

  /** Offset of the optimizer state. */
  public static long stateOffset(MemorySegment memory) {
    return HEADER_BYTES + Integer.toUnsignedLong(weightBytes(memory));
  }

  /** Copies weights, optimizer state and step count from another block of the same shape. */
  public static void restore(MemorySegment memory, MemorySegment from) {
    setStep(memory, step(from));
    memory.asSlice(HEADER_BYTES).copyFrom(from.asSlice(HEADER_BYTES));
  }

  /**
   * Copies the optimizer slots of a block without weights, and its step count unless that is
   * negative. The weights, and what follows the slots, stay.
   */
  public static void restoreSlots(MemorySegment memory, MemorySegment from) {
    if (step(from) >= 0) {
      setStep(memory, step(from));
    }
    memory.asSlice(stateOffset(memory)).copyFrom(from.asSlice(HEADER_BYTES));
  }

  /** Whether two blocks have the same weights, optimizer state and step count. */
  public static boolean same(MemorySegment one, MemorySegment other) {
    return step(one) == step(other)
        && one.asSlice(HEADER_BYTES).mismatch(other.asSlice(HEADER_BYTES)) < 0;
  }

  /** Updates the checksum; the block must not change until it is on disk. */
  public static void seal(MemorySegment memory) {
    memory.set(INT, 32, checksum(memory));
  }

  /**
   * Verifies a block from disk or from the log, and describes what is wrong; null if it is valid.
   */
  public static @org.jspecify.annotations.Nullable String fault(MemorySegment memory) {
    if (memory.byteSize() < HEADER_BYTES) {
      return "a block has %d bytes; its header alone has %d"
          .formatted(memory.byteSize(), HEADER_BYTES);
    }
    int format = memory.get(ValueLayout.JAVA_BYTE, 0);
    if (format != FORMAT) {
      return "block format: value=%d known=%d; a newer Tensorhold wrote it"
          .formatted(format, FORMAT);
    }
    long bytes =
        bytes(
            Integer.toUnsignedLong(weightBytes(memory)),
            Integer.toUnsignedLong(stateBytes(memory)));
    if (bytes != memory.byteSize()) {
      return "a block's header says %d bytes, but it has %d".formatted(bytes, memory.byteSize());
    }
    int stored = memory.get(INT, 32);
    int computed = checksum(memory);
    return stored == computed
        ? null
        : "CRC-32C of a block: stored=%08x computed=%08x".formatted(stored, computed);
  }

  /** Computes the CRC-32C of memory outside the heap. */
  public static int checksumOf(MemorySegment memory) {
    CRC32C crc = new CRC32C();
    crc.update(memory.asByteBuffer());
    return (int) crc.getValue();
  }

  private static int checksum(MemorySegment memory) {
    CRC32C crc = new CRC32C();
    crc.update(memory.asSlice(0, 32).asByteBuffer());
    crc.update(memory.asSlice(HEADER_BYTES).asByteBuffer());
    return (int) crc.getValue();
  }
}
