package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.internal.AnswerGate;
import java.io.IOException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Large commits take turns; small ones, and those that have begun to write, do not wait. */
@Timeout(60)
class CommitGateTest {
  private final Semaphore turn = new Semaphore(0, true);

  @Test
  void largeCommitStartsAgainWithTheTurn() throws Exception {
    AtomicInteger starts = new AtomicInteger();
    int free =
        CommitGate.run(
            turn,
            () -> {},
            () -> {
              try {
                for (int i = 0; i <= CommitGate.SUM_BYTES / Lookup.FREE_BYTES; i++) {
                  Lookup.count(Lookup.FREE_BYTES);
                }
                return turn.availablePermits();
              } finally {
                if (starts.incrementAndGet() == 1) {
                  assertThat(AnswerGate.PRESENT.get().admitsCall("CreateModel")).isFalse();
                  turn.release(); // the other commit ends
                }
              }
            });
    assertThat(starts).hasValue(2);
    assertThat(free).isZero();
    assertThat(turn.availablePermits()).isOne();
  }

  @Test
  void smallCommitAndItsWritesNeedNoTurn() throws Exception {
    boolean admitted =
        CommitGate.run(
            turn,
            () -> {},
            () -> {
              AnswerGate gate = AnswerGate.PRESENT.get();
              return gate.admitsAnswer(Lookup.FREE_BYTES)
                  && gate.admitsCall("CreateModel")
                  && gate.admitsAnswer(Lookup.FULL_BYTES);
            });
    assertThat(admitted).isTrue();
    assertThat(turn.availablePermits()).isZero();
  }

  @Test
  void commitStopsWaitingWhenItsClientHasGone() {
    CommitGate.Check gone =
        () -> {
          throw new IOException("gone");
        };
    CommitGate.Attempt<Boolean> large =
        () -> {
          Lookup.count(Lookup.FULL_BYTES);
          return true;
        };
    assertThatThrownBy(() -> CommitGate.run(turn, gone, large)).hasMessage("gone");
    assertThat(turn.availablePermits()).isZero();
  }
}
