package io.tensorhold.server.training.quorum;

import io.tensorhold.proto.v1.RankSteps;
import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.server.training.sink.ClientPush;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/**
 * A state of a QUORUM model that only a clock would end: every live rank waits for a round, and
 * none has a message under way that could close one.
 *
 * @param steps the step of each live rank, which all shards have whole
 */
public record Deadlock(Map<Integer, Long> steps) {
  /** The deadlock that the shards of a model show; null if they show none. */
  public static @Nullable Deadlock of(Set<Integer> live, List<ShardSteps> shards) {
    Map<Integer, Long> steps = new HashMap<>();
    for (ShardSteps shard : shards) {
      for (StepWait wait : shard.getWaitsList()) {
        if (wait.getMissingCount() > 0) {
          wait.getWaitingList().forEach(rank -> steps.merge(rank, wait.getStep(), Math::max));
        }
      }
    }
    steps.keySet().retainAll(live);
    if (live.isEmpty() || steps.size() < live.size()) {
      return null;
    }
    for (ShardSteps shard : shards) {
      for (RankSteps rank : shard.getRanksList()) {
        Long waiting = steps.get(rank.getRank());
        if (waiting != null && waiting != rank.getLastStep()) {
          return null;
        }
      }
    }
    return new Deadlock(steps);
  }

  /**
   * The one rank of it that has made the fewest steps, the lowest of several. Workers that send
   * fragments in turn meet again if it goes on alone; if all went on, they would stay at different
   * fragments for ever. Equal step numbers do not mean equal fragments: a restarted program may
   * begin with its first one.
   */
  public Deadlock behind() {
    Map.Entry<Integer, Long> least =
        Collections.min(
            steps.entrySet(),
            Map.Entry.<Integer, Long>comparingByValue().thenComparing(Map.Entry.comparingByKey()));
    return new Deadlock(Map.of(least.getKey(), least.getValue()));
  }

  /** Whether a push is of one of its steps. */
  boolean has(ClientPush push) {
    Long step = steps.get(push.rank());
    return step != null && step == push.ofStep().number();
  }
}
