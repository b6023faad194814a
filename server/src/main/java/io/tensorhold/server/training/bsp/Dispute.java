package io.tensorhold.server.training.bsp;

import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushRefusals;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/**
 * A bulk synchronous step that a shard may have refused for all ranks: they give different
 * hyper-parameters here, or one has gone on without it. The lock of {@link BspBarrier} guards it.
 *
 * <p>A worker gives up all pushes of a step when one is refused, and shards learn that only from
 * its next push. What is left here must neither fail the next attempt of another rank, nor be
 * applied when that rank goes on without the step. So before either, the pushes are dropped and
 * asked for again: only those come back that their workers still wait for.
 */
final class Dispute {
  /** Delay before pushes are asked for, in which workers read the refusals of other shards. */
  private static final long DELAY_NANOS = TimeUnit.SECONDS.toNanos(1);

  private record PushId(long session, long seq) {}

  final long modelId;

  /** The pushes that were asked for together. */
  private final Set<List<PushId>> asked = new HashSet<>();

  Dispute(long modelId) {
    this.modelId = modelId;
  }

  /** The refusal that names different hyper-parameters of pushes; null if all give the same. */
  static @Nullable Refusal difference(List<Arrival> arrivals) {
    ClientPush first = arrivals.getFirst().push;
    try {
      for (Arrival other : arrivals) {
        ClientPush push = other.push;
        first.ofStep().hyper().requireSame(first.rank(), push.ofStep().hyper(), push.rank());
      }
      return null;
    } catch (Refusal different) {
      return different;
    }
  }

  /**
   * Whether all pushes were sent again since they first met.
   *
   * @throws Refusal that asks for them, once the delay has passed
   */
  boolean isConfirmed(BspStep step, List<Arrival> arrivals, long now) {
    List<PushId> ids =
        arrivals.stream().map(one -> new PushId(one.push.session(), one.push.tag().seq())).toList();
    if (asked.contains(ids)) {
      return true;
    }
    if (arrivals.stream().anyMatch(one -> one.underWay() || now - one.firstCame < DELAY_NANOS)) {
      return false;
    }
    asked.add(ids);
    step.progressed(now); // their ranks are not late
    throw PushRefusals.sendAgain("the step may have failed for other ranks");
  }
}
