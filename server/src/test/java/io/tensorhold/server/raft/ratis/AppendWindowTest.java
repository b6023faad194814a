package io.tensorhold.server.raft.ratis;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;

class AppendWindowTest {
  private final AtomicBoolean unanswered = new AtomicBoolean();
  private final AppendWindow window = new AppendWindow(() -> 100, unanswered::get);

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
