package io.tensorhold.server.training.worker;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import java.util.Random;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.Function;
import org.junit.jupiter.api.Test;

/** It is a sorted set like any other. */
class RankSetTest {
  @Test
  void doesWhatATreeSetDoes() {
    Random random = new Random(1);
    Set<Integer> ranks = RankSet.below(3);
    Set<Integer> right = new TreeSet<>(List.of(0, 1, 2));
    for (int i = 0; i < 2000; i++) {
      int rank = random.nextInt(200);
      Set<Integer> some = new RankSet(RankSet.bits(random.ints(20, 0, 200).boxed().toList()));
      List<Function<Set<Integer>, Boolean>> changes =
          List.of(
              set -> set.add(rank),
              set -> set.remove(rank),
              set -> set.contains(rank - 9),
              set -> set.addAll(some),
              set -> set.addAll(new RankSet(RankSet.bits(set))),
              set -> set.removeAll(some),
              set -> set.removeIf(one -> one % 7 == rank % 7));
      var change = changes.get(random.nextInt(changes.size()));
      assertThat(change.apply(ranks)).isEqualTo(change.apply(right));
      assertThat(ranks).hasSameSizeAs(right).containsExactlyElementsOf(right);
    }
  }
}
