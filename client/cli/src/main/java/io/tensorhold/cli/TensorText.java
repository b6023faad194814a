package io.tensorhold.cli;

import io.tensorhold.numerics.Shape;
import java.util.ArrayList;
import java.util.List;
import java.util.function.LongFunction;

/** The first values of a tensor as text: a line for each row, with aligned columns. */
final class TensorText {
  private static final int VECTOR_VALUES = 16;
  private static final int ROWS = 8;
  private static final int COLUMNS = 8;

  private TensorText() {}

  /**
   * The lines of a tensor with at least one element. A row runs along its last dimension.
   *
   * @param valueAt by the row-major index
   */
  static List<String> lines(Shape shape, LongFunction<Float> valueAt) {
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
