package io.tensorhold.server.rpc.access;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import com.google.protobuf.BytesValue;
import io.grpc.MethodDescriptor.MethodType;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.server.base.Refusal;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ForkJoinPool;
import org.junit.jupiter.api.Test;

/** What becomes of an identity's debt when its rate is changed. */
class IdentityUsageTest {
  private final IdentityUsage usage = new IdentityUsage("trainer", ForkJoinPool.commonPool());

  private void limit(long bytesPerSecond) {
    usage.limit(IdentityLimits.newBuilder().setBytesPerSecond(bytesPerSecond).build());
  }

  private void sendMebibyteAt(long bytesPerSecond) {
    limit(bytesPerSecond);
    usage.sent(BytesValue.of(ByteString.copyFrom(new byte[1 << 20])));
  }

  @Test
  void debtIsPaidAtTheHigherRate() {
    sendMebibyteAt(500);
    limit(1000);
    assertThatThrownBy(() -> usage.begin(MethodType.UNARY)).isInstanceOf(Refusal.class);
    limit(500 << 20);
    usage.begin(MethodType.UNARY);
  }

  @Test
  void debtEndsWithTheLimit() {
    sendMebibyteAt(500);
    limit(0);
    limit(500);
    usage.begin(MethodType.UNARY);
  }

  @Test
  void lowerRateDoesNotChargeForWhatWasAllowed() {
    sendMebibyteAt(1 << 20);
    limit(500);
    usage.begin(MethodType.UNARY);
  }

  @Test
  void waitingAnswerNoticesTheHigherRate() {
    sendMebibyteAt(500);
    CompletableFuture<Boolean> woken = new CompletableFuture<>();
    assertThat(usage.of(MethodType.SERVER_STREAMING).mustWait(() -> woken.complete(true))).isTrue();
    limit(500 << 20);
    assertThat(woken).succeedsWithin(Duration.ofSeconds(20));
  }
}
