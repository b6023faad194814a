package io.tensorhold.server.raft.statemachine;

import static io.tensorhold.server.raft.statemachine.HeldLog.NONE;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.raft.log.LogHeap;
import java.time.Duration;
import org.junit.jupiter.api.Test;

/** A follower goes on from its copy, and the leader's heap holds what that takes. */
class HeldLogTest {
  private static final long MINUTE = Duration.ofMinutes(1).toNanos();
  private static final long[] NOBODY = {};

  private final LogHeap heap = new LogHeap(336 << 20, () -> 8);
  private final HeldLog held = new HeldLog(heap);

  @Test
  void staysAfterACopyWhileItsFollowerComesCloser() {
    assertThat(held.index(NONE, new long[] {5, 100}, 100, 0)).isEqualTo(NONE);
    assertThat(held.index(100, new long[] {5, 900}, 900, 0)).isEqualTo(100);
    assertThat(held.index(NONE, new long[] {300, 1000, 7}, 1000, MINUTE)).isEqualTo(300);
    assertThat(held.index(NONE, new long[] {500, 1100}, 1100, 2 * MINUTE)).isEqualTo(500);
    assertThat(held.pauseNanos()).isZero();

    assertThat(held.index(NONE, new long[] {550, 1200}, 1200, 3 * MINUTE)).isEqualTo(NONE);
    assertThat(held.index(NONE, new long[] {900, 1200}, 1200, 3 * MINUTE)).isEqualTo(NONE);
  }

  @Test
  void pausesMakeTheHeapLastForACopyOfHours() {
    long last = 0;
    long now = 0;
    while (held.index(0, NOBODY, ++last, now) == 0) {
      now += held.pauseNanos();
    }
    assertThat(last).isLessThan(200_000);
    assertThat(Duration.ofNanos(now)).isGreaterThan(Duration.ofHours(4));
    assertThat(held.index(0, NOBODY, last, now)).isEqualTo(NONE);
    assertThat(held.pauseNanos()).isZero();
  }

  @Test
  void shardsShareTheHeap() {
    HeldLog other = new HeldLog(heap);
    assertThat(held.index(0, NOBODY, 150_000, 0)).isZero();
    assertThat(other.index(0, NOBODY, 150_000, 0)).isEqualTo(NONE);
    held.close();
    assertThat(other.index(1, NOBODY, 150_000, 0)).isOne();
  }
}
