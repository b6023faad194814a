package io.tensorhold.server.rpc.call;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.rpc.call.PushMemory.Claim;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import org.junit.jupiter.api.Test;

class PushMemoryTest {
  private final PushMemory memory = new PushMemory(100, Duration.ZERO);

  @Test
  void pushesWaitInOrderAndStopNoOtherCallerOrShard() {
    Claim first = memory.claim("ann", 0, 40);
    Claim large = memory.claim("ann", 0, 30);
    Claim small = memory.claim("ann", 0, 1);
    assertThatThrownBy(small::await).hasMessageContaining("try again");
    for (Claim other : List.of(memory.claim("ann", 1, 70), memory.claim("bob", 0, 70))) {
      other.await();
      other.release();
    }
    assertThat(large.isGranted()).isFalse();
    first.release();
    first.release();
    assertThat(List.of(large, small)).allMatch(Claim::isGranted);
    assertThat(memory.taken()).isEqualTo(31);
  }

  @Test
  void anyOrderOfReleasesStaysWithinTheLimitAndLeavesNothing() {
    Random random = new Random(1);
    List<Claim> open = new ArrayList<>();
    for (int i = 0; i < 10_000 || !open.isEmpty(); i++) {
      if (open.isEmpty() || (i < 10_000 && random.nextBoolean())) {
        open.add(memory.claim("", random.nextInt(3), 1 + random.nextInt(10)));
      } else {
        open.remove(random.nextInt(open.size())).release();
      }
      assertThat(memory.taken()).isLessThanOrEqualTo(100);
      assertThat(open.isEmpty() || open.getFirst().isGranted()).isTrue();
    }
    assertThat(memory.taken()).isZero();
  }
}
