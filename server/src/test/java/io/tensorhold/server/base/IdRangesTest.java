package io.tensorhold.server.base;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.Random;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class IdRangesTest {
  private static final int IDS = 24;

  private final Random random = new Random(1);

  @ParameterizedTest
  @ValueSource(longs = {0, Long.MAX_VALUE - IDS / 2})
  void differenceHasTheIdsOfTheFirstSetAlone(long base) {
    for (int round = 0; round < 500; round++) {
      IdRanges one = drawn(base);
      IdRanges other = drawn(base);
      IdRanges rest = one.without(other);
      for (int i = -1; i < 2 * IDS; i++) {
        long id = base + i;
        assertThat(rest.contains(id)).isEqualTo(one.contains(id) && !other.contains(id));
      }
    }
  }

  private IdRanges drawn(long base) {
    IdRanges ranges = new IdRanges();
    for (int left = random.nextInt(5); left > 0; left--) {
      long first = base + random.nextInt(IDS);
      ranges.add(first, first + random.nextInt(8));
    }
    return ranges;
  }
}
