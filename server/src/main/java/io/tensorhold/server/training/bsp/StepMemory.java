package io.tensorhold.server.training.bsp;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.training.bsp.BspStep.Arrival;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushAck;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.server.training.worker.Roster;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * What a shard's leader remembers of bulk synchronous steps, apart from the pushes that wait. The
 * lock of {@link BspBarrier} guards it.
 */
final class StepMemory {
  private static final Logger logger = LoggerFactory.getLogger(StepMemory.class);

  private final PushSink sink;
  private final Roster roster;

  /** Of steps that take norms over all blocks; they outlive gradients that memory is short for. */
  private final Map<BspStep.Key, KnownNorms> norms = new HashMap<>();

  /**
   * What the latest steps have, since their first gradient: a rank that sends more when they are
   * made has had other tensors than the others, and must not take it for counted.
   */
  private final Map<BspStep.Key, Content> contents = new HashMap<>();

  private final Map<BspStep.Key, Dispute> disputes = new HashMap<>();

  private BspStep.@Nullable Key warned;

  private record Content(long modelId, Set<BlockKey> blocks, boolean skipped) {}

  StepMemory(PushSink sink, Roster roster) {
    this.sink = sink;
    this.roster = roster;
  }

  /** The norms of a step, if it has two phases. */
  KnownNorms norms(BspStep.Key key, ClientPush push) {
    return push.needs().any()
        ? norms.computeIfAbsent(key, step -> new KnownNorms(push.modelId()))
        : new KnownNorms(push.modelId());
  }

  /** The same, if it has had a gradient. */
  @Nullable KnownNorms norms(BspStep.Key key) {
    return norms.get(key);
  }

  /** Notes a push that is part of a step now. */
  void begin(BspStep.Key key, ClientPush push) {
    if (sink.begunStep(key.model()) < key.number()) {
      contents.putIfAbsent(key, new Content(push.modelId(), new HashSet<>(), false));
    }
  }

  /**
   * Whether the mean of some pushes may be made now; see {@link Dispute}.
   *
   * @param goneOn whether a rank has gone on to a later step without this one
   * @throws Refusal if their hyper-parameters differ, or they are to be sent again
   */
  boolean isAgreed(BspStep step, List<Arrival> arrivals, BooleanSupplier goneOn, long now) {
    Refusal difference = Dispute.difference(arrivals);
    if (difference != null) {
      if (dispute(step).isConfirmed(step, arrivals, now)) {
        throw difference;
      }
      return false;
    }
    boolean overtakes = overtakesFailedStep(step, arrivals);
    return (arrivals.size() == step.spec.getWorkers() && !overtakes)
        || arrivals.getFirst().push.needs().any() // nobody brings factors for what was given up
        || sink.members(step.key.model(), step.key.number()) != null // a part of it is made
        || !(overtakes || disputes.containsKey(step.key) || goneOn.getAsBoolean())
        || dispute(step).isConfirmed(step, arrivals, now);
  }

  /** Whether a push was sent ahead of a step that is not made, and so may have ended with that. */
  private boolean overtakesFailedStep(BspStep step, List<Arrival> arrivals) {
    long before = step.key.number() - 1;
    for (Arrival one : arrivals) {
      long open = one.push.ofStep().open();
      if (open != 0 && open <= before && sink.closedStep(step.key.model()) < open) {
        return true;
      }
    }
    return false;
  }

  private Dispute dispute(BspStep step) {
    return disputes.computeIfAbsent(step.key, _ -> new Dispute(step.modelId));
  }

  /** Notes what is applied, or may be. */
  void applied(StepBatch batch) {
    Content content = contents.get(batch.step().key);
    if (content != null) {
      batch.items().forEach(item -> content.blocks.add(item.key));
      if (batch.skipped()) {
        contents.put(batch.step().key, new Content(content.modelId, content.blocks, true));
      }
    }
  }

  /** Completes the answer to a push that was applied before with how its step was made. */
  PushAck repeated(BspStep.Key key, PushAck ack) {
    Content made = contents.get(key);
    return ack.with(sink.factors(key.model(), key.number()), made != null && made.skipped);
  }

  /**
   * Whether a step was made without something that a push has. A step that was left out, of which
   * the shard has a part at most, does not count.
   *
   * @throws Refusal if so, unless the step is a former worker's: the next job must get past it on
   *     all shards, whatever it trains
   */
  boolean misses(BspStep.Key key, ClientPush push) {
    if (sink.state().overlay().isSkippedByFormer(key.model(), key.number(), push.rank())) {
      return false;
    }
    Content made = contents.get(key);
    boolean unlike =
        made == null // another leader has begun it
            ? sink.state().overlay().madeWithout(key.model(), key.number(), push.push())
            : !BspStep.isWithin(push, made.blocks);
    if (unlike && sink.state().overlay().isInherited(key.model(), key.number(), push.rank())) {
      if (!key.equals(warned)) {
        warned = key;
        logger.warn(
            "shard {} made step {} of model \"{}\" before rank {} joined, with other tensors: its further ones miss that step",
            push.shard(),
            key.number(),
            push.spec().getName(),
            push.rank());
      }
    } else if (unlike) {
      throw BspStep.unlike(push);
    }
    return unlike;
  }

  /** Forgets steps of terms other than the one in which this server leads. */
  void drop(Leadership now) {
    norms.keySet().removeIf(step -> !now.leads() || step.term() != now.term());
    disputes.keySet().removeIf(step -> !now.leads() || step.term() != now.term());
    contents.keySet().removeIf(step -> !now.leads() || step.term() != now.term());
  }

  /**
   * Forgets steps that are made, or that nobody makes any more.
   *
   * @param waiting steps with pushes that wait
   */
  void forget(Set<BspStep.Key> waiting) {
    disputes
        .entrySet()
        .removeIf(
            step ->
                !waiting.contains(step.getKey())
                    && isOver(step.getKey(), step.getValue().modelId, 0));
    norms
        .entrySet()
        .removeIf(
            step ->
                !waiting.contains(step.getKey())
                    && isOver(step.getKey(), step.getValue().modelId, 0));
    contents
        .entrySet()
        .removeIf(
            step ->
                !waiting.contains(step.getKey())
                    && isOver(step.getKey(), step.getValue().modelId, 1));
  }

  /** Whether a step and so many after it are made, or there is nobody to make it. */
  private boolean isOver(BspStep.Key step, long modelId, int after) {
    return sink.closedStep(step.model()) >= step.number() + after || roster.of(modelId).isEmpty();
  }
}
