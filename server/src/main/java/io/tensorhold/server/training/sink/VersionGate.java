package io.tensorhold.server.training.sink;

import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.StepPart;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.LongSupplier;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/**
 * The gate in front of a {@link PushSink}, at which the pushes to a model wait while a version of
 * it is sealed.
 *
 * <p>A version is of one moment on all shards. First all shards hold new pushes; when the last one
 * does, each applies the seal and then the held pushes, in order. So the version has exactly what
 * was pushed before that moment.
 *
 * <p>For BSP models the moment is the end of a step: parts of the latest step that any shard has
 * begun pass, later ones are held, and a shard seals when that step is complete there. If the model
 * has no workers any more, nobody completes it, and the version has what was made of it. If they go
 * on to the next step instead, the version is given up at once, and its client asks again.
 *
 * <p>The sink uses the gate's lock as its own: what has passed is in the sink before all hold.
 */
public final class VersionGate {
  /** A push that waits for its turn, or the sealing of a version. */
  interface Turn {
    /** The part of a step that it is; null: of none. */
    @Nullable StepPart stepPart();

    /** The parameters that it changes. */
    Set<ParameterRecord> parameters();

    /** Enters the sink; the gate's lock is held. */
    void pass();
  }

  /** A hold ends after so long without word of its owner. */
  private static final long MOST_NANOS = TimeUnit.SECONDS.toNanos(1);

  /** The same for BSP models, where a hold lasts until a step is complete. */
  private static final long MOST_TOGETHER_NANOS = TimeUnit.SECONDS.toNanos(10);

  private static final class Hold {
    final long since;
    final VersionChange version;
    final boolean together;
    final Turn seal;
    final CompletableFuture<PushAck> sealed;
    List<Turn> turns = new ArrayList<>();
    long step;
    boolean unfinished;
    boolean sealing;

    Hold(
        long since,
        VersionChange version,
        boolean together,
        Turn seal,
        CompletableFuture<PushAck> sealed) {
      this.since = since;
      this.version = version;
      this.together = together;
      this.seal = seal;
      this.sealed = sealed;
    }

    boolean holds(@Nullable StepPart stepPart, Set<ParameterRecord> parameters) {
      return stepPart == null
          ? parameters.stream().anyMatch(parameter -> version.covers(parameter.id()))
          : version.covers(stepPart.model()) && !(stepPart.together() && stepPart.step() <= step);
    }

    /** Whether the ranks have gone on: the barrier lets no step overtake one that they make. */
    boolean holdsLaterStep() {
      return turns.stream().map(Turn::stepPart).anyMatch(part -> part != null && part.together());
    }

    boolean over(long now) {
      return sealed.isDone() || now - since > (together ? MOST_TOGETHER_NANOS : MOST_NANOS);
    }

    void giveUp(String why) {
      sealed.completeExceptionally(
          new Refusal(
              Reason.UNAVAILABLE, "the version was not sealed: %s; try again".formatted(why)));
    }
  }

  private final ShardLog log;
  private final LongSupplier nanos;
  private final BooleanSupplier maySeal;
  private final Map<Long, Hold> holds = new TreeMap<>();

  /**
   * The gate of a shard.
   *
   * @param maySeal whether the sink can seal a version now; it is asked again when the gate is next
   *     opened
   */
  VersionGate(ShardLog log, LongSupplier nanos, BooleanSupplier maySeal) {
    this.log = log;
    this.nanos = nanos;
    this.maySeal = maySeal;
  }

  /**
   * Whether a push has to wait; if not, it passes.
   *
   * @param turn of a push that waits
   */
  synchronized boolean holdsBack(
      @Nullable StepPart stepPart, Set<ParameterRecord> parameters, Supplier<Turn> turn) {
    for (Hold hold : holds.values()) {
      if (hold.holds(stepPart, parameters)) {
        hold.turns.add(turn.get());
        return true;
      }
    }
    return false;
  }

  /**
   * Begins to hold the pushes to a model, until it is sealed or given up.
   *
   * @param together whether the model is BSP and has blocks on this shard
   * @param step the latest of which a part has passed, if together: pushes of it are not held
   * @param seal the turn that seals the version
   * @param sealed its answer
   */
  synchronized void hold(
      VersionChange version,
      boolean together,
      long step,
      Turn seal,
      CompletableFuture<PushAck> sealed) {
    if (holds.values().stream().anyMatch(other -> other.version.covers(version.first()))) {
      throw new Refusal(
          Reason.UNAVAILABLE, "another version of the model is being sealed: try again");
    }
    Hold hold = new Hold(nanos.getAsLong(), version, together, seal, sealed);
    hold.step = step;
    holds.put(version.version(), hold);
  }

  /**
   * Lets a version be sealed behind all pushes that were not held, when the sink next {@linkplain
   * #open opens} the gate.
   *
   * @param step that is completed first, if the model is BSP
   * @param unfinished whether nobody is left who could complete it
   */
  synchronized CompletableFuture<PushAck> seal(long version, long step, boolean unfinished) {
    Hold hold = holds.get(version);
    if (hold == null || hold.sealing) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "the version was not sealed: shard %d held its pushes no more; try again"
              .formatted(log.shard()));
    }
    hold.step = Math.max(hold.step, step);
    hold.unfinished = unfinished;
    hold.sealing = true;
    return hold.sealed;
  }

  /** Whether any version is being sealed. */
  synchronized boolean holdsAny() {
    return !holds.isEmpty();
  }

  /** Whether pushes are held for a version. */
  public synchronized boolean holds(long version) {
    return holds.containsKey(version);
  }

  /** A version is not sealed: its pushes pass when the gate is next opened. */
  public synchronized void giveUp(long version) {
    Hold hold = holds.get(version);
    if (hold != null) {
      hold.giveUp("another shard could not seal it");
    }
  }

  /** No version is sealed, and all pass: a push before them was lost, and they fail with it. */
  synchronized void giveUpAll() {
    holds.values().forEach(hold -> hold.giveUp("a push before it failed"));
    open();
  }

  /** Lets all pass whose hold has ended or taken too long, in their order, seals among them. */
  synchronized void open() {
    Iterator<Hold> all = holds.values().iterator();
    while (all.hasNext()) {
      Hold hold = all.next();
      List<Turn> held = hold.turns;
      hold.turns = new ArrayList<>();
      for (Turn turn : held) {
        if (hold.holds(turn.stepPart(), turn.parameters())) {
          hold.turns.add(turn);
        } else {
          turn.pass();
        }
      }
      if (hold.over(nanos.getAsLong())) {
        hold.giveUp(
            hold.sealing && !whole(hold)
                ? "step %d has begun, and some rank has not sent its gradients, as `describe` shows"
                    .formatted(hold.step)
                : "it took too long");
      } else if (hold.sealing && hold.holdsLaterStep() && !whole(hold)) {
        hold.giveUp("step %d stays half made, and the next one comes first".formatted(hold.step));
      } else if (hold.sealing && whole(hold) && maySeal.getAsBoolean()) {
        hold.seal.pass();
      } else {
        continue;
      }
      hold.turns.forEach(Turn::pass);
      all.remove();
    }
  }

  /** Whether the step that the version ends with is complete here. */
  private boolean whole(Hold hold) {
    try {
      return !hold.together
          || hold.unfinished
          || log.state().overlay().closedStep(hold.version.first()) >= hold.step;
    } catch (Refusal replaced) {
      return false;
    }
  }
}
