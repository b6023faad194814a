package io.tensorhold.server.training.bsp;

import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.bsp.BspStep.Item;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.worker.MissingRanks;
import io.tensorhold.server.training.worker.RankSet;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;

/**
 * Who waits for whom in a bulk synchronous step on one shard. Every waiting rank asks for it, and
 * the barrier's lock is held meanwhile, so the missing ranks of each item are computed once.
 */
final class StepStatus {
  private record Ranks(BitSet waiting, BitSet missing) {}

  private final Map<Integer, Ranks> byPart = new TreeMap<>();

  private StepStatus() {}

  /**
   * By the number of a message, the ranks that have sent it, and those that it waits for.
   *
   * @param before ranks that earlier steps wait for
   */
  static List<StepWait.Builder> of(
      BspStep step, Set<Integer> excluded, Set<Integer> before, long now, MissingRanks names) {
    StepStatus status = new StepStatus();
    Map<Item, BitSet> ofItems = new HashMap<>();
    BitSet earlier = RankSet.bits(before);
    BitSet expected = step.expected(excluded);
    for (Arrival arrival : step.arrivals) {
      BitSet missing = arrival.underWay() ? new BitSet() : (BitSet) earlier.clone();
      for (Item item : arrival.items) {
        missing.or(ofItems.computeIfAbsent(item, one -> step.missing(one, expected)));
      }
      status.add(arrival.push, missing);
    }
    BitSet ofStep = RankSet.bits(step.missing(excluded));
    ofStep.or(earlier);
    step.late.forEach(push -> status.add(push, ofStep));
    BitSet awaited = (BitSet) ofStep.clone();
    if (awaited.isEmpty() && !step.leftOut.isEmpty()) { // the others have yet to bring the factors
      step.arrivals.forEach(arrival -> awaited.set(arrival.push.rank()));
    }
    step.leftOut.forEach(push -> status.add(push, awaited));
    return status.byPart.entrySet().stream()
        .map(
            part ->
                StepWait.newBuilder()
                    .setStep(step.key.number())
                    .setPart(part.getKey())
                    .setAgeMs(TimeUnit.NANOSECONDS.toMillis(now - step.since))
                    .addAllWaiting(part.getValue().waiting.stream().boxed().toList())
                    .addAllMissing(names.ofWait(part.getValue().missing)))
        .toList();
  }

  private void add(ClientPush push, BitSet missing) {
    if (!missing.isEmpty()) {
      Ranks ranks =
          byPart.computeIfAbsent(
              push.ofStep().message().part(), _ -> new Ranks(new BitSet(), new BitSet()));
      ranks.waiting.set(push.rank());
      ranks.missing.or(missing);
    }
  }
}
