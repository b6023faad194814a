package io.tensorhold.server.raft.ratis;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class AppendWindowTest {
  private final AtomicBoolean unanswered = new AtomicBoolean();
  private long seconds;
  private final AppendWindow window =
      new AppendWindow(() -> 100, unanswered::get, () -> seconds * 1_000_000_000);

  private void send(int bytes) {
    window.add(bytes);
    unanswered.set(true);
  }

  @Test
  void messagesFollowOneAnotherUpToTheLimit() {
    send(60);
    assertThat(window.isFull()).isFalse();
    send(60);
    assertThat(window.isFull()).isTrue();
  }

  /** Bytes that fill the window, which are answered after a time. */
  private int round(int answeredAfter) {
    int sent = 0;
    for (; !window.isFull(); sent += 25) {
      send(25);
    }
    seconds += answeredAfter;
    assertThat(window.isFull()).isTrue();
    unanswered.set(false);
    return sent;
  }

  @Test
  void shrinksWhileAnswersAreSlow() {
    assertThat(IntStream.of(8, 4, 4, 2, 0, 0, 0, 0).map(this::round))
        .containsExactly(100, 50, 25, 25, 25, 50, 100, 100);
  }

  @Test
  void opensWhenAllAreAnswered() {
    send(1000);
    assertThat(window.isFull()).isTrue();
    unanswered.set(false);
    assertThat(window.isFull()).isFalse();
    send(60);
    assertThat(window.isFull()).isFalse();
  }
}
