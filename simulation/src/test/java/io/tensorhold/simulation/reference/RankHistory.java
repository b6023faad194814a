package io.tensorhold.simulation.reference;

import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import java.util.TreeSet;

/** What one rank did: its contributions, and when it was there. */
final class RankHistory {
  /** A time in which no worker had the rank; it ends with {@link Long#MAX_VALUE} if that lasts. */
  private record Absence(long from, long to, boolean finished) {}

  private final TreeMap<Long, List<Contribution>> sent = new TreeMap<>();
  private final List<Absence> absences = new ArrayList<>();
  private final TreeSet<Long> acknowledged = new TreeSet<>();

  /** The first steps of its workers, and those that others had begun before these joined. */
  private final TreeSet<Long> resumed = new TreeSet<>();

  /** Steps that it left out, at least in part, because the others had not waited for it. */
  private final TreeSet<Long> leftOut = new TreeSet<>();

  /** The last step that it was told when it joined. */
  private long told;

  /** The last step that any rank had begun when it joined. */
  private long begunBefore;

  private boolean joined;

  RankHistory() {
    absences.add(new Absence(Long.MIN_VALUE, Long.MAX_VALUE, false));
  }

  List<Contribution> of(long step) {
    return sent.getOrDefault(step, List.of());
  }

  /** Adds gradients that it begins to send; a step that it sends again is not whole until then. */
  void add(Contribution one) {
    acknowledged.remove(one.step());
    if (joined || one.step() <= begunBefore) {
      resumed.add(one.step());
    }
    joined = false;
    sent.computeIfAbsent(one.step(), step -> new ArrayList<>()).add(one);
  }

  /** The last step that it has sent anything of, or that it joined after. */
  long begun() {
    return Math.max(told, sent.isEmpty() ? 0 : sent.lastKey());
  }

  /** Continues after a step, and makes none of those that were not acknowledged before. */
  void leaveOut(long lastStep) {
    for (long step = acknowledged() + 1; step <= lastStep; step++) {
      leftOut.add(step);
    }
    told = lastStep;
  }

  /** Whether weights may lack gradients that it has sent for a step. */
  boolean hasLeftOut(long step) {
    return leftOut.contains(step);
  }

  /** The last step that was acknowledged. */
  long acknowledged() {
    return acknowledged.isEmpty() ? 0 : acknowledged.last();
  }

  /**
   * Whether all of a step was surely made with this rank: it was acknowledged, and sent once. Some
   * shards may have closed steps before its worker joined; these have nothing of it, and
   * acknowledge it all the same.
   */
  boolean madeAtOnce(long step) {
    return acknowledged.contains(step) && of(step).size() == 1 && !resumed.contains(step);
  }

  void acknowledge(long step) {
    acknowledged.add(step);
  }

  void join(long now, long latest) {
    begunBefore = latest;
    joined = true;
    Absence last = absences.getLast();
    if (last.to == Long.MAX_VALUE) {
      absences.set(absences.size() - 1, new Absence(last.from, now, last.finished));
    }
  }

  void leave(long now, boolean finished) {
    joined = false;
    if (absences.getLast().to < Long.MAX_VALUE) { // it had joined
      absences.add(new Absence(now, Long.MAX_VALUE, finished));
    }
  }

  /** Whether its worker had left after a time, having finished. */
  boolean finishedAfter(long time) {
    return absences.stream().anyMatch(one -> one.finished && one.to >= time);
  }

  /** Whether it was away for so long, and still or again after a time. */
  boolean missedAfter(long time, long nanos) {
    return absences.stream()
        .anyMatch(
            one ->
                one.to >= time
                    && (one.from == Long.MIN_VALUE
                        || one.to == Long.MAX_VALUE
                        || one.to - one.from >= nanos));
  }
}
