package io.tensorhold.server.rpc.push;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.training.sink.ClientPush;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** No push of a stream overtakes one that its client retries. */
class PushOrderTest {
  private static final long SESSION = 7;
  private static final int SHARD = 3;

  private final Errors errors = new Errors("", id -> null, new TrafficCounters());
  private long reserved;
  private final PushOrder order = new PushOrder(bytes -> reserved += bytes);

  private void refuse(long seq, Reason reason) {
    order.refused(SESSION, SHARD, seq, errors.status(new Refusal(reason, "refused")));
  }

  private void taken(long seq, long ackedBelow) {
    assertThatCode(() -> order.require(SESSION, SHARD, seq, ackedBelow)).doesNotThrowAnyException();
  }

  private void held(long seq) {
    assertThatThrownBy(() -> order.require(SESSION, SHARD, seq, 1))
        .isInstanceOfSatisfying(
            Refusal.class, refusal -> assertThat(refusal.reason()).isEqualTo(Reason.UNAVAILABLE));
  }

  @ParameterizedTest
  @EnumSource(names = {"UNAVAILABLE", "NOT_LEADER", "REPLICA_STALE"})
  void pushesBehindOneThatIsRetriedWaitForIt(Reason retryable) {
    taken(1, 1);
    refuse(1, retryable);
    held(2);
    refuse(2, Reason.UNAVAILABLE);
    held(3);
    taken(1, 1);
    taken(2, 1);
    taken(3, 1);
  }

  @ParameterizedTest
  @EnumSource(
      names = {"UNAVAILABLE", "NOT_LEADER", "REPLICA_STALE"},
      mode = EnumSource.Mode.EXCLUDE)
  void finalRefusalHoldsUpNothing(Reason last) {
    refuse(1, last);
    taken(2, 1);
  }

  @Test
  void gradientThatTheServerAsksForHoldsUpNothing() {
    Refusal asked = new Refusal(Reason.UNAVAILABLE, "refused").with(ClientPush.SEND_AGAIN, true);
    order.refused(SESSION, SHARD, 1, errors.status(asked));
    taken(2, 1);
  }

  @Test
  void pushThatTheClientGaveUpIsNotWaitedFor() {
    refuse(4, Reason.UNAVAILABLE);
    held(5);
    taken(6, 5);
    taken(7, 1);
  }

  @Test
  void otherSessionsAndShardsGoOn() {
    refuse(1, Reason.NOT_LEADER);
    assertThatCode(() -> order.require(SESSION + 1, SHARD, 2, 1)).doesNotThrowAnyException();
    assertThatCode(() -> order.require(SESSION, SHARD + 1, 2, 1)).doesNotThrowAnyException();
    held(2);
  }

  @Test
  void sourcesBeyondTheLimitAreNotKeptAndOvertakeNothing() {
    var error = errors.status(new Refusal(Reason.UNAVAILABLE, "refused"));
    for (int shard = 0; shard < 2000; shard++) {
      order.refused(SESSION + 1, shard, 1, error);
    }
    assertThat(reserved).isEqualTo(96 << 10);
    refuse(1, Reason.UNAVAILABLE);
    order.require(SESSION + 1, 0, 1, 1); // frees a place
    held(2);
    assertThatThrownBy(() -> order.require(SESSION, SHARD, 1, 1))
        .hasMessageContaining("open another");
  }
}
