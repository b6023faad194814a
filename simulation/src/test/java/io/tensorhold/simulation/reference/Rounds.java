package io.tensorhold.simulation.reference;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * A plain model of the rounds of one block of a QUORUM model: it is told what workers send and see,
 * and judges the block in the end.
 *
 * <p>The optimizer is sgd with a learning rate and a momentum of 1, and each attempt at a step has
 * a gradient of 1 in an element of its own. So the momentum of that element is the attempt's share
 * of its round, and the weight has fallen by that share once for each round since: both together
 * tell in which round it was, with which weight, and whether it was in two.
 */
public final class Rounds {
  private static final double ROUNDED = 1e-3;

  private final boolean dropsLate;
  private final List<Sent> sent = new ArrayList<>();

  /** A gradient that a worker has sent for the block. */
  public static final class Sent {
    private final int rank;
    private final long step;
    private final int element;
    private final double weight;
    private final long anchor;

    /** The rounds that had closed when its worker looked after the acknowledgement; −1: unknown. */
    private long seen = -1;

    private Sent(int rank, long step, int element, double weight, long anchor) {
      this.rank = rank;
      this.step = step;
      this.element = element;
      this.weight = weight;
      this.anchor = anchor;
    }

    /** It was acknowledged, and after that so many rounds had closed. */
    public void acknowledged(long closed) {
      seen = closed;
    }

    @Override
    public String toString() {
      return "step %d of rank %d (element %d, after round %d, then saw %d)"
          .formatted(step, rank, element, anchor, seen);
    }
  }

  /** A block that nobody has trained yet. */
  public Rounds(boolean dropsLate) {
    this.dropsLate = dropsLate;
  }

  /**
   * A worker begins to send a gradient.
   *
   * @param anchor the rounds that had closed when it pulled the block
   */
  public Sent send(int rank, long step, int element, double weight, long anchor) {
    sent.add(new Sent(rank, step, element, weight, anchor));
    return sent.getLast();
  }

  /**
   * Checks the block when it has no open round.
   *
   * @param closed its number of rounds
   * @param quorum ranks that the first rounds must have
   * @param full how many these rounds are
   * @return what is wrong, or null
   */
  public @Nullable String check(
      long closed, float[] weights, float[] momentum, int quorum, long full) {
    Map<Long, List<Sent>> rounds = new TreeMap<>();
    Set<List<Long>> counted = new HashSet<>();
    for (Sent one : sent) {
      if (momentum[one.element] == 0) {
        continue;
      }
      double since = -weights[one.element] / (double) momentum[one.element];
      long round = closed + 1 - Math.round(since);
      if (Math.abs(since - Math.rint(since)) > ROUNDED
          || !counted.add(List.of((long) one.rank, one.step))) {
        return "%s is in it twice".formatted(one);
      }
      long late = round - 1 - one.anchor;
      if (late < 0 || (late > 0 && dropsLate) || (one.seen >= 0 && round > one.seen + 1)) {
        return "%s is in round %d".formatted(one, round);
      }
      boolean waits = late == 0 && !dropsLate; // otherwise a deadlock may have released it
      if (waits && one.seen >= 0 && one.seen < round && attempts(one).count() == 1) {
        return "%s was on time, and acknowledged before its round had closed".formatted(one);
      }
      rounds.computeIfAbsent(round, _ -> new ArrayList<>()).add(one);
    }
    for (Sent one : sent) {
      // The first attempt that arrives counts, also if it is dropped.
      boolean excused = dropsLate && attempts(one).anyMatch(any -> one.seen > any.anchor);
      if (one.seen >= 0 && !excused && !counted.contains(List.of((long) one.rank, one.step))) {
        return "%s is in no round".formatted(one);
      }
    }
    for (long round = 1; round <= closed; round++) {
      List<Sent> members = rounds.getOrDefault(round, List.of());
      long ranks = members.stream().mapToInt(one -> one.rank).distinct().count();
      if (ranks < (round <= full ? quorum : 1)) {
        return "round %d has only %s".formatted(round, members);
      }
      String wrong = shares(round, members, momentum);
      if (wrong != null) {
        return wrong;
      }
    }
    return null;
  }

  private Stream<Sent> attempts(Sent one) {
    return sent.stream().filter(other -> other.rank == one.rank && other.step == one.step);
  }

  private static @Nullable String shares(long round, List<Sent> members, float[] momentum) {
    double[] weights =
        members.stream()
            .mapToDouble(one -> one.weight * Math.pow((double) (round - one.anchor), -0.5))
            .toArray();
    double total = Arrays.stream(weights).sum();
    for (int i = 0; i < weights.length; i++) {
      double share = momentum[members.get(i).element];
      if (Math.abs(share / (weights[i] / total) - 1) > ROUNDED) {
        return "%s has %s of round %d; right is %s, beside %s"
            .formatted(members.get(i), share, round, weights[i] / total, members);
      }
    }
    return null;
  }
}
