package io.tensorhold.server.training.bsp;

import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.RowRange;
import java.util.Arrays;
import java.util.List;

/**
 * The rows of a push, grouped by the slices that they belong to. With many ranks a push is applied
 * in many parts, none of which should have to look at all of its keys.
 */
final class SlicedRows {
  private final int firstSlice;

  /** Positions of the rows in the push, slice after slice. */
  private final int[] rows;

  /** Where each slice begins in {@link #rows}, and where the last one ends. */
  private final int[] starts;

  SlicedRows(long[] keys, ClientPush.RowPieces pieces) {
    firstSlice = pieces.first();
    starts = new int[pieces.ranges().size() + 1];
    List<RowRange> ranges = List.copyOf(pieces.ranges()); // which may compute each anew
    int[] slices = new int[keys.length];
    for (int row = 0; row < keys.length; row++) {
      slices[row] = RowRange.indexOf(ranges, keys[row]);
      if (slices[row] >= 0) {
        starts[slices[row] + 1]++;
      }
    }
    for (int slice = 1; slice < starts.length; slice++) {
      starts[slice] += starts[slice - 1];
    }
    rows = new int[starts[starts.length - 1]];
    int[] next = starts.clone();
    for (int row = 0; row < keys.length; row++) {
      if (slices[row] >= 0) {
        rows[next[slices[row]]++] = row;
      }
    }
  }

  /** Number of the rows of the slices from one to another, both included. */
  int count(int first, int last) {
    return starts[last + 1 - firstSlice] - starts[first - firstSlice];
  }

  /** Their positions in the push. */
  int[] positions(int first, int last) {
    return Arrays.copyOfRange(rows, starts[first - firstSlice], starts[last + 1 - firstSlice]);
  }
}
