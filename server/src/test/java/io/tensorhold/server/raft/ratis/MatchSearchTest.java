package io.tensorhold.server.raft.ratis;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import org.junit.jupiter.api.Test;

class MatchSearchTest {
  private static final long NO_MATCH = -1;

  private final MatchSearch search = new MatchSearch();

  /** The refusal of a follower whose entry before the request is of another term. */
  private long refuse(long sent, long logStart) {
    return search.next(sent, sent - 1, NO_MATCH, logStart);
  }

  @Test
  void longTailIsPassedInFewRefusalsHoweverManyOfThemComeLate() {
    for (int seed = 0; seed < 200; seed++) {
      Random random = new Random(seed * 0x9E37_79B9_7F4A_7C15L);
      MatchSearch each = new MatchSearch();
      long tail = 1L << random.nextInt(20);
      long common = random.nextInt(1, 1000);
      List<Long> sent = new ArrayList<>();
      long next = common + 1 + tail;
      while (next > common + 1) {
        sent.add(next);
        next = each.next(next, next - 1, NO_MATCH, 0);
        long late = sent.get(random.nextInt(sent.size()));
        assertThat(each.next(late, late - 1, NO_MATCH, 0)).as("seed %d", seed).isEqualTo(next);
      }
      assertThat(sent).hasSizeLessThanOrEqualTo(2 + Long.numberOfTrailingZeros(tail));
      assertThat(common + 1 - next).as("sent needlessly, seed %d", seed).isLessThanOrEqualTo(tail);
    }
  }

  @Test
  void onlyARefusalOfTheLogsFirstEntriesGoesBeforeThem() {
    long next = 1000;
    while (next > 101) {
      next = refuse(next, 100);
    }
    assertThat(next).isEqualTo(101);
    assertThat(refuse(next, 100)).isEqualTo(100);
  }

  @Test
  void followerThatSaysWhereItsCommittedEntriesEndIsBelieved() {
    long next = 1000;
    while (next > 500) {
      next = refuse(next, 0);
    }
    assertThat(search.next(next, 700, NO_MATCH, 0)).isEqualTo(700);
  }

  @Test
  void searchBeginsAnewAfterAnAcknowledgement() {
    var _ = refuse(refuse(1000, 0), 0);
    assertThat(search.next(2000, 1999, 1500, 0)).isEqualTo(1999);
  }
}
