package io.tensorhold.server.training.bsp;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.training.sink.ClientPush.RowPieces;
import io.tensorhold.wire.RowRange;
import java.util.List;
import java.util.Random;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

class SlicedRowsTest {
  private static final int SLICES = 8;
  private static final List<RowRange> RANGES =
      LongStream.range(0, SLICES)
          .mapToObj(i -> new RowRange(7, i << 61, ((i + 1) << 61) - 1))
          .toList();

  /** Keys repeat or lie outside of the push's slices, and some slices are empty. */
  @Test
  void everyRunOfSlicesHasTheRowsThatAFilterFinds() {
    Random random = new Random(1);
    for (int round = 0; round < 200; round++) {
      long[] keys = random.longs(round % 40, -30, 30).toArray();
      int begin = random.nextInt(SLICES);
      int end = random.nextInt(begin, SLICES) + 1;
      SlicedRows rows = new SlicedRows(keys, new RowPieces(begin, RANGES.subList(begin, end)));
      for (int first = begin; first < end; first++) {
        for (int last = first; last < end; last++) {
          assertThat(rows.positions(first, last))
              .as("round %d, slices %d to %d", round, first, last)
              .isEqualTo(filter(keys, first, last))
              .hasSize(rows.count(first, last));
        }
      }
    }
  }

  private static int[] filter(long[] keys, int first, int last) {
    return RANGES.subList(first, last + 1).stream()
        .flatMapToInt(range -> IntStream.range(0, keys.length).filter(i -> range.contains(keys[i])))
        .toArray();
  }
}
