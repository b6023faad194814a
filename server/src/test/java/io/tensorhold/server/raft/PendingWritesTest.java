package io.tensorhold.server.raft;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.Refusal;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class PendingWritesTest {
  private static final Leadership LEADING = new Leadership(true, "a", 3, "leader");

  @ParameterizedTest
  @CsvSource({"follower, 3", "leader, 4"})
  void writeWithoutAReplyEndsWithItsLeadership(String role, long term) {
    PendingWrites writes = new PendingWrites();
    AtomicReference<Leadership> changing = new AtomicReference<>(LEADING);
    CompletableFuture<String> late = new CompletableFuture<>();
    CompletableFuture<String> slow = writes.watch(late, () -> LEADING);
    CompletableFuture<String> lost = writes.watch(new CompletableFuture<>(), changing::get);

    changing.set(new Leadership(role.equals("leader"), "a", term, role));
    writes.sweep();

    assertThat(lost)
        .failsWithin(Duration.ofSeconds(30))
        .withThrowableThat()
        .withCauseInstanceOf(Refusal.class);
    late.complete("applied");
    assertThat(slow).isCompletedWithValue("applied");
  }
}
