package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** Background work of one client beside that of another. */
class ClientQueuesTest {
  @Test
  void longTasksOfOneClientLeaveOthersAPlaceAndAThread() {
    CompletableFuture<Void> slow = new CompletableFuture<>();
    CompletableFuture<Void> last = new CompletableFuture<>();
    CompletableFuture<Void> other = new CompletableFuture<>();
    try (ClientQueues queues = new ClientQueues("test", 2, 3)) {
      assertThat(queues.offer("a", slow::join)).isTrue();
      assertThat(queues.offer("a", slow::join)).isTrue();
      assertThat(queues.offer("a", () -> last.complete(null))).isTrue();
      assertThat(queues.offer("a", slow::join)).isFalse();
      assertThat(queues.offer("b", () -> other.complete(null))).isTrue();
      assertThat(other).succeedsWithin(Duration.ofSeconds(20));
      assertThat(last).isNotDone();
      slow.complete(null);
      assertThat(last).succeedsWithin(Duration.ofSeconds(20));
      assertThat(queues.offer("a", () -> {})).isTrue();
    }
  }
}
