package io.tensorhold.cli;

import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.List;
import java.util.function.LongFunction;
import org.jspecify.annotations.Nullable;

/** The first values of a tensor as text: a line for each row, with aligned columns. */
final class TensorText {
  private static final int VECTOR_VALUES = 16;
  private static final int ROWS = 8;
  private static final int COLUMNS = 8;

  private static final ValueLayout.OfShort SHORT =
      ValueLayout.JAVA_SHORT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);
  private static final ValueLayout.OfInt INT =
      ValueLayout.JAVA_INT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);
  private static final ValueLayout.OfLong LONG =
      ValueLayout.JAVA_LONG_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  private TensorText() {}

  /** The elements of a tensor that is stored raw, by index; null for a dtype that Java lacks. */
  static @Nullable LongFunction<?> rawElements(DType dtype, MemorySegment bytes) {
    return switch (dtype) {
      case BOOL -> i -> bytes.get(ValueLayout.JAVA_BYTE, i) != 0;
      case I8 -> i -> bytes.get(ValueLayout.JAVA_BYTE, i);
      case U8 -> i -> Byte.toUnsignedInt(bytes.get(ValueLayout.JAVA_BYTE, i));
      case I16 -> i -> bytes.getAtIndex(SHORT, i);
      case U16 -> i -> Short.toUnsignedInt(bytes.getAtIndex(SHORT, i));
      case I32 -> i -> bytes.getAtIndex(INT, i);
      case U32 -> i -> Integer.toUnsignedLong(bytes.getAtIndex(INT, i));
      case I64 -> i -> bytes.getAtIndex(LONG, i);
      case U64 -> i -> Long.toUnsignedString(bytes.getAtIndex(LONG, i));
      case F64 -> i -> Double.longBitsToDouble(bytes.getAtIndex(LONG, i));
      default -> null;
    };
  }

  /**
   * The lines of a tensor with at least one element. A row runs along its last dimension.
   *
   * @param valueAt by the row-major index
   */
  static List<String> lines(Shape shape, LongFunction<?> valueAt) {
    long columns = shape.rank() == 0 ? 1 : shape.dim(shape.rank() - 1);
    long rows = shape.elements() / columns;
    int[] widths = new int[(int) Math.min(columns, rows == 1 ? VECTOR_VALUES : COLUMNS)];
    String[][] cells = new String[(int) Math.min(rows, ROWS)][widths.length];
    for (int row = 0; row < cells.length; row++) {
      for (int column = 0; column < widths.length; column++) {
        cells[row][column] = valueAt.apply(row * columns + column).toString();
        widths[column] = Math.max(widths[column], cells[row][column].length());
      }
    }
    List<String> lines = new ArrayList<>();
    for (String[] row : cells) {
      for (int column = 0; column < widths.length; column++) {
        row[column] = " ".repeat(widths[column] - row[column].length()) + row[column];
      }
      lines.add("[" + String.join(", ", row) + (columns > widths.length ? "] …" : "]"));
    }
    if (rows > cells.length) {
      lines.add("…");
    }
    return lines;
  }
}
