package io.tensorhold.server.training.worker;

import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.StepWait;
import java.util.BitSet;
import java.util.List;

/**
 * Names the ranks that pushes wait for, in one status. A message of a few bytes can wait for
 * thousands of ranks, so whole lists would make a status far larger than all that waits.
 */
public final class MissingRanks {
  /** Ranks that the waits of a model on a shard name in whole lists. */
  private static final int OF_SHARD = 8192;

  /** Ranks that a status names before it keeps to one for each wait. */
  private static final int OF_STATUS = 1 << 18;

  private final BitSet named = new BitSet();
  private int count;

  /** All of them at first; later those that no wait before has named, and one at least. */
  public List<Integer> ofWait(BitSet missing) {
    BitSet some = missing;
    if (count >= OF_SHARD && !missing.isEmpty()) {
      some = (BitSet) missing.clone();
      some.andNot(named);
      some.set(missing.nextSetBit(0));
    }
    named.or(some);
    count += some.cardinality();
    return some.stream().boxed().toList();
  }

  /** The steps of a model on a shard, as the next ones of a status of many. */
  public ShardSteps ofShard(ShardSteps steps) {
    if (count < OF_STATUS) {
      count += steps.getWaitsList().stream().mapToInt(StepWait::getMissingCount).sum();
      return steps;
    }
    ShardSteps.Builder shorter = steps.toBuilder();
    for (StepWait.Builder wait : shorter.getWaitsBuilderList()) {
      if (wait.getMissingCount() > 1) {
        int first = wait.getMissing(0);
        wait.clearMissing().addMissing(first);
      }
    }
    return shorter.build();
  }
}
