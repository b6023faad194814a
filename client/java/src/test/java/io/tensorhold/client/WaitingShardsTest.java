package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.Set;
import org.junit.jupiter.api.Test;

class WaitingShardsTest {
  @Test
  void shardOfAWaitingStepMayMissOnePoll() {
    WaitingShards shards = new WaitingShards(30);
    assertThat(shards.alive(Set.of(0), 0)).containsOnly(0);
    shards.add(Set.of(0, 1), 0);
    assertThat(shards.alive(Set.of(0), 31)).containsOnly(0, 1);
    assertThat(shards.alive(Set.of(0), 62)).containsOnly(0);
  }

  @Test
  void shardIsWorkingForADeadlineAfterItAnswersAPush() {
    WaitingShards shards = new WaitingShards(30);
    shards.answeredPush(0, 100);
    assertThat(shards.isWorking(0, 129)).isTrue();
    assertThat(shards.isWorking(0, 130)).isFalse();
    assertThat(shards.isWorking(1, 100)).isFalse();
  }
}
