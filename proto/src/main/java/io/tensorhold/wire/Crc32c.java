package io.tensorhold.wire;

import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.util.zip.CRC32C;

/** CRC-32C (Castagnoli, RFC 3720) of memory of any kind, piece by piece. */
public final class Crc32c {
  private static final int SCRATCH_BYTES = 16 << 10;

  /** Castagnoli's polynomial. In all polynomials here, the highest bit is that of x^0. */
  private static final int POLYNOMIAL = 0x82f63b78;

  private static final int ONE = 1 << 31;

  /** x^(8·2^i) modulo the polynomial. */
  private static final int[] SHIFTS = new int[Long.SIZE - 4];

  static {
    int power = 1 << 30; // x
    for (int i = -3; i < SHIFTS.length; i++) {
      if (i >= 0) {
        SHIFTS[i] = power;
      }
      power = multiply(power, power);
    }
  }

  private final CRC32C crc = new CRC32C();

  /** The checksum of one piece. */
  public static int of(MemorySegment memory) {
    return new Crc32c().update(memory).value();
  }

  /** The checksum of two pieces together, from the checksum of each; takes a microsecond. */
  public static int combine(int first, int second, long secondBytes) {
    int shift = ONE;
    for (int i = 0; secondBytes >>> i != 0; i++) {
      if ((secondBytes >>> i & 1) != 0) {
        shift = multiply(shift, SHIFTS[i]);
      }
    }
    return multiply(shift, first) ^ second;
  }

  private static int multiply(int a, int b) {
    int product = 0;
    int shifted = b;
    for (int bit = ONE; bit != 0; bit >>>= 1) {
      if ((a & bit) != 0) {
        product ^= shifted;
      }
      shifted = (shifted & 1) == 0 ? shifted >>> 1 : shifted >>> 1 ^ POLYNOMIAL;
    }
    return product;
  }

  /** Adds a piece. */
  public Crc32c update(MemorySegment memory) {
    if (memory.isNative() || memory.heapBase().orElse(null) instanceof byte[]) {
      crc.update(memory.asByteBuffer());
      return this;
    }
    byte[] scratch = new byte[(int) Math.min(SCRATCH_BYTES, memory.byteSize())];
    for (long at = 0; at < memory.byteSize(); at += SCRATCH_BYTES) {
      int count = (int) Math.min(SCRATCH_BYTES, memory.byteSize() - at);
      MemorySegment.copy(memory, ValueLayout.JAVA_BYTE, at, scratch, 0, count);
      crc.update(scratch, 0, count);
    }
    return this;
  }

  /** The checksum of all pieces so far. */
  public int value() {
    return (int) crc.getValue();
  }
}
