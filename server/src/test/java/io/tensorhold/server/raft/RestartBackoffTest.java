package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;

class RestartBackoffTest {
  private static final long MILLI = 1_000_000;

  private final RestartBackoff backoff = new RestartBackoff();
  private long now = -5000 * MILLI;

  /** The waits of a group that fails after it has run for so many milliseconds each time. */
  private List<Long> waits(long... runs) {
    return LongStream.of(runs)
        .mapToObj(
            ran -> {
              now += ran * MILLI;
              long wait = backoff.next(now);
              now += wait;
              return wait / MILLI;
            })
        .toList();
  }

  @Test
  void groupThatFailsAtOnceWaitsLongerUpToEightSeconds() {
    assertThat(waits(0, 0, 0, 0, 0, 0, 0))
        .containsExactly(0L, 500L, 1000L, 2000L, 4000L, 8000L, 8000L);
  }

  @Test
  void timeThatItHasRunCounts() {
    assertThat(waits(0, 0, 0, 0, 0, 0, 3000, 10_000)).endsWith(8000L, 5000L, 0L);
    assertThat(waits(40_000, 0)).containsExactly(0L, 500L);
  }
}
