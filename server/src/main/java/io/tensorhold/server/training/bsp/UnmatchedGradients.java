package io.tensorhold.server.training.bsp;

import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.Overlay;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.bsp.BspStep.Item;
import io.tensorhold.server.training.sink.ClientPush;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;

/**
 * Finds gradients that would wait for ever, because another rank has sent its whole step without
 * them. {@link BspStep} sees that at once while all of that rank's messages are in memory; this
 * also counts those that are applied, or were dropped. The lock of {@link BspBarrier} guards it.
 */
final class UnmatchedGradients {
  /** Younger pushes are not looked at: their ranks may be replacing what they had sent. */
  private static final long AGE_NANOS = TimeUnit.SECONDS.toNanos(2);

  /** One way in which a rank has cut the step. */
  private record Cut(int rank, long session, int parts) {}

  /** Numbers of its messages that have come, and the content of those that were dropped. */
  private record Sent(BitSet messages, List<BlockSet> dropped) {}

  private final BspStep step;
  private final Overlay state;
  private final Map<Cut, Sent> sent = new LinkedHashMap<>();

  private UnmatchedGradients(BspStep step, Overlay state) {
    this.step = step;
    this.state = state;
  }

  /** Whether a push has waited long enough to be looked at. */
  static boolean isDue(Arrival arrival, long now) {
    return now - arrival.firstCame >= AGE_NANOS && !arrival.underWay();
  }

  /**
   * The pushes with such gradients, and what each is to be refused with.
   *
   * @param deferred pushes of the shard that the server had no memory for
   */
  static Map<Arrival, Refusal> of(
      BspStep step,
      Set<Integer> excluded,
      Map<SendPosition, ClientPush> deferred,
      Overlay state,
      long now) {
    UnmatchedGradients search = new UnmatchedGradients(step, state);
    step.arrivals.forEach(arrival -> search.note(arrival.push));
    deferred.forEach(
        (place, push) -> {
          if (place.model() == step.key.model() && place.step() == step.key.number()) {
            search.note(push).dropped.add(place.content());
          }
        });
    Map<Arrival, Refusal> unmatched = new LinkedHashMap<>();
    search.sent.forEach(
        (cut, its) -> {
          if (!excluded.contains(cut.rank) && search.isWhole(cut, its)) {
            search
                .leftOutBy(cut, its, now)
                .forEach(
                    one -> unmatched.computeIfAbsent(one, _ -> BspStep.unlike(one.push, cut.rank)));
          }
        });
    return unmatched;
  }

  private Sent note(ClientPush push) {
    Cut cut = new Cut(push.rank(), push.session(), push.parts());
    Sent its = sent.computeIfAbsent(cut, _ -> new Sent(new BitSet(), new ArrayList<>()));
    its.messages.set(push.ofStep().message().part());
    return its;
  }

  private boolean isWhole(Cut cut, Sent its) {
    BitSet all =
        state.endedMessages(step.key.model(), step.key.number(), cut.rank, cut.session, cut.parts);
    all.or(its.messages);
    return all.cardinality() == cut.parts;
  }

  private List<Arrival> leftOutBy(Cut cut, Sent its, long now) {
    return step.items.values().stream()
        .filter(item -> !item.gradients.has(cut.rank) && !item.isPresence())
        .filter(item -> its.dropped.stream().noneMatch(content -> content.contains(item.key)))
        .filter(item -> !isApplied(item))
        .flatMap(item -> item.arrivals().stream())
        .distinct()
        .filter(arrival -> isDue(arrival, now))
        .toList();
  }

  /** It may be, by an entry whose answer was lost. */
  private boolean isApplied(Item item) {
    BspStep.Gradient any = item.gradients.getFirst();
    ClientPush push = any.arrival().push;
    ClientPush.RowPieces slices = push.ofStep().pieces();
    int index = slices == null ? any.index() : item.key.block() - slices.first();
    return BspStep.applied(state, push).get(index);
  }
}
