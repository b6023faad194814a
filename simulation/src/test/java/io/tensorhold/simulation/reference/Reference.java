package io.tensorhold.simulation.reference;

import io.tensorhold.simulation.reference.Rules.Consistency;
import io.tensorhold.simulation.reference.Rules.Policy;
import java.util.Arrays;
import java.util.BitSet;
import java.util.Set;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * A plain model of training: it is told what workers do and what they are answered, and says what
 * must not be.
 *
 * <p>Each method returns a violation of the {@link Rules}, or null. {@link Weights} judges the
 * weights.
 */
public final class Reference {
  /** What a client may be told while servers come and go. */
  private static final Set<String> PASSING =
      Set.of(
          "UNAVAILABLE",
          "DEADLINE_EXCEEDED",
          "NOT_LEADER",
          "CANCELLED",
          "SESSION_EXPIRED",
          "DISK_FULL");

  private final Rules rules;
  private final RankHistory[] ranks;
  private final TreeMap<Long, StepTimes> steps = new TreeMap<>();

  /** When a step was first sent, and first known to be made. */
  private static final class StepTimes {
    private final long begun;
    private long made = Long.MAX_VALUE;

    private StepTimes(long begun) {
      this.begun = begun;
    }
  }

  /** A model that nobody has trained yet. */
  public Reference(Rules rules) {
    this.rules = rules;
    this.ranks = new RankHistory[rules.ranks()];
    Arrays.setAll(ranks, rank -> new RankHistory());
  }

  Rules rules() {
    return rules;
  }

  RankHistory rank(int rank) {
    return ranks[rank];
  }

  /** A rank has joined, and is told its last step. */
  public @Nullable String joined(int rank, long lastStep, long now) {
    RankHistory own = ranks[rank];
    boolean late = late(own);
    own.join(now, latest());
    long least = rules.checkpointed() ? 0 : own.acknowledged();
    long most = rules.bsp() || late ? latest() : own.begun();
    if (lastStep >= least && lastStep <= most) {
      if (late) {
        own.leaveOut(lastStep);
      }
      return null;
    }
    return "rank %d joins and is told that its last step is %d; right is %d to %d"
        .formatted(rank, lastStep, least, most);
  }

  /** The last step that any rank has begun. */
  private long latest() {
    return steps.isEmpty() ? 0 : steps.lastKey();
  }

  /**
   * Whether the others of an SSP model have not waited for a rank, and are ahead by more steps than
   * they could be otherwise: then it continues beside the slowest of them.
   */
  private boolean late(RankHistory own) {
    return rules.consistency() == Consistency.SSP
        && (own.finishedAfter(0) || rules.policy() == Policy.PROCEED)
        && latest() - own.acknowledged() > rules.staleness() + 1;
  }

  /** A rank leaves, having finished, or is killed. */
  public void left(int rank, boolean finished, long now) {
    ranks[rank].leave(now, finished);
  }

  /** A rank begins to send a step, with gradients of some places. */
  public Contribution begin(int rank, long step, BitSet places, long now) {
    steps.computeIfAbsent(step, one -> new StepTimes(now));
    Contribution one = new Contribution(rank, step, ranks[rank].of(step).size(), places);
    ranks[rank].add(one);
    return one;
  }

  private void made(long step, long now) {
    StepTimes times = steps.get(step);
    if (times != null) {
      times.made = Math.min(times.made, now);
    }
  }

  /** A step is acknowledged to a rank. */
  public @Nullable String acknowledged(Contribution one, long now) {
    made(one.step(), now);
    ranks[one.rank()].acknowledge(one.step());
    if (rules.consistency() == Consistency.ASP) {
      return null;
    }
    long needed = rules.bsp() ? one.step() : one.step() - rules.staleness();
    for (int other = 0; other < ranks.length; other++) {
      if (ranks[other].begun() < needed && !mayLack(other, one.step())) {
        return "%s is acknowledged, and rank %d has not sent step %d".formatted(one, other, needed);
      }
    }
    return null;
  }

  /** A step is refused; the rank then makes it again, or the next one after STEP_CLOSED. */
  public @Nullable String refused(Contribution one, String reason, long now) {
    boolean allowed =
        switch (reason) {
          case "STEP_CLOSED" -> {
            made(one.step(), now);
            yield rules.bsp() && mayLack(one.rank(), one.step());
          }
          case "STEP_FAILED" -> rules.bsp() && rules.policy() == Policy.FAIL;
          case "OVERLAY_LOST" -> rules.checkpointed();
          default -> PASSING.contains(reason);
        };
    return allowed ? null : "%s is refused with %s".formatted(one, reason);
  }

  /** The last step that was acknowledged to each rank. */
  public long[] acknowledged() {
    return Arrays.stream(ranks).mapToLong(RankHistory::acknowledged).toArray();
  }

  /** Whether there may have been no live worker since a time: then nobody completes a step. */
  public boolean desertedAfter(long time) {
    return Arrays.stream(ranks).allMatch(rank -> rank.missedAfter(time, rules.leaseNanos() / 2));
  }

  /** Whether a step may be made without a rank. */
  boolean mayLack(int rank, long step) {
    StepTimes times = steps.get(step);
    if (ranks[rank].madeAtOnce(step)) {
      return false;
    }
    if (times == null || ranks[rank].finishedAfter(times.begun)) {
      return true;
    }
    return rules.policy() == Policy.PROCEED
        && ((rules.bsp() && times.made - times.begun >= rules.stragglerNanos())
            || ranks[rank].missedAfter(times.begun, rules.leaseNanos()));
  }
}
