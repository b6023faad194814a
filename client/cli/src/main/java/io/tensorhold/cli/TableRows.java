package io.tensorhold.cli;

import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.DoubleBuffer;
import java.util.Collections;
import java.util.EnumSet;
import java.util.Set;

/** Keys and values of a file of a table, from whole numbers and floats of any size. */
final class TableRows {
  private static final Set<DType> KEYS =
      Collections.unmodifiableSet(
          EnumSet.of(
              DType.I8, DType.U8, DType.I16, DType.U16, DType.I32, DType.U32, DType.I64, DType.U64,
              DType.F32, DType.F64));
  private static final Set<DType> FLOATS =
      Collections.unmodifiableSet(EnumSet.of(DType.F16, DType.BF16, DType.F32, DType.F64));

  private final Checkpoint file;
  private final TensorEntry keys;
  private final TensorEntry values;
  private final long rows;

  TableRows(Checkpoint file) {
    this.file = file;
    this.keys = tensor(file, TableFile.KEYS, KEYS);
    this.values = tensor(file, TableFile.VALUES, FLOATS);
    this.rows = keys.shape().elements();
  }

  private static TensorEntry tensor(Checkpoint file, String name, Set<DType> allowed) {
    TensorEntry tensor =
        file.tensors().stream()
            .filter(one -> one.name().equals(name))
            .findFirst()
            .orElseThrow(
                () -> new BadTable("has no tensor " + name + ": name a file with keys and values"));
    if (!allowed.contains(tensor.dtype())) {
      throw new BadTable("tensor %s: value=%s allowed=%s".formatted(name, tensor.dtype(), allowed));
    }
    return tensor;
  }

  long count() {
    return rows;
  }

  /** Values of a row. */
  int dim() {
    return Math.toIntExact(values.shape().elements() / Math.max(1, rows));
  }

  /** The values' tensor, which has rows of so many elements. */
  TensorEntry values(int dim) {
    return java.util.Objects.requireNonNull(
        TableFile.find(file, TableFile.VALUES, values.dtype(), rows, dim));
  }

  long[] keys(long from, int count) throws IOException {
    ByteBuffer some = read(keys, from, count);
    long[] batch = new long[count];
    for (int i = 0; i < count; i++) {
      batch[i] =
          switch (keys.dtype()) {
            case I8 -> some.get();
            case U8 -> Byte.toUnsignedLong(some.get());
            case I16 -> some.getShort();
            case U16 -> Short.toUnsignedLong(some.getShort());
            case I32 -> some.getInt();
            case U32 -> Integer.toUnsignedLong(some.getInt());
            case F32 -> whole(some.getFloat(), 0x1p24);
            case F64 -> whole(some.getDouble(), 0x1p53);
            default -> some.getLong(); // unsigned ones past 2^63-1 have the same bits
          };
    }
    return batch;
  }

  /** A key that was stored as a float, of which those below a limit are exact. */
  private static long whole(double key, double limit) {
    if (Double.isNaN(key)) {
      throw new BadTable("has a null, NaN, for a key: leave such rows out");
    }
    if (key != Math.rint(key) || Math.abs(key) >= limit) {
      throw new BadTable(
          "has the key %s, which is no integer or may have lost digits: write keys as integers"
              .formatted(key));
    }
    return (long) key;
  }

  float[] values(long from, int count) throws IOException {
    ByteBuffer some = read(values, from, count);
    if (values.dtype() == DType.F64) {
      DoubleBuffer doubles = some.asDoubleBuffer();
      float[] narrowed = new float[doubles.remaining()];
      for (int i = 0; i < narrowed.length; i++) {
        narrowed[i] = (float) doubles.get(i);
      }
      return narrowed;
    }
    Codec codec = Codec.nativeOf(values.dtype());
    int elements = Math.toIntExact(some.remaining() / values.dtype().bytes(1));
    MemorySegment decoded = MemorySegment.ofBuffer(ByteBuffer.allocateDirect(4 * elements));
    codec.decode(Kernels.best(), MemorySegment.ofBuffer(some), 0, decoded, 0, elements);
    return decoded.toArray(ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN));
  }

  private ByteBuffer read(TensorEntry tensor, long from, int count) throws IOException {
    long rowBytes = tensor.bytes() / Math.max(1, rows);
    ByteBuffer bytes =
        ByteBuffer.allocateDirect(Math.toIntExact(count * rowBytes)).order(ByteOrder.LITTLE_ENDIAN);
    file.read(tensor, from * rowBytes, bytes);
    return bytes.flip().order(ByteOrder.LITTLE_ENDIAN);
  }
}
