package io.tensorhold.server.training.worker;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.StepWait;
import java.util.BitSet;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** How many ranks a status names. */
class MissingRanksTest {
  private final MissingRanks names = new MissingRanks();

  private static BitSet ranks(int from, int to) {
    BitSet ranks = new BitSet();
    ranks.set(from, to);
    return ranks;
  }

  @Test
  void everyMissingRankOfAShardIsNamedOnceAtLeast() {
    for (int wait = 0; wait < 3; wait++) {
      assertThat(names.ofWait(ranks(1, 4000))).hasSize(3999);
    }
    assertThat(names.ofWait(ranks(5, 4002))).containsExactly(5, 4000, 4001);
    assertThat(names.ofWait(ranks(0, 0))).isEmpty();
  }

  @Test
  void aStatusOfAThousandModelsFitsAMessage() {
    List<Integer> all = IntStream.range(1, 4096).boxed().toList();
    ShardSteps one =
        ShardSteps.newBuilder().addWaits(StepWait.newBuilder().addAllMissing(all)).build();
    List<ShardSteps> named = IntStream.range(0, 1000).mapToObj(_ -> names.ofShard(one)).toList();
    assertThat(named.getFirst()).isEqualTo(one);
    assertThat(named.getLast().getWaits(0).getMissingList()).containsExactly(1);
    assertThat(named.stream().mapToInt(ShardSteps::getSerializedSize).sum()).isLessThan(1 << 20);
  }
}
