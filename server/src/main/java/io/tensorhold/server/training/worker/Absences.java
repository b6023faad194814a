package io.tensorhold.server.training.worker;

import java.util.ArrayList;
import java.util.BitSet;
import java.util.List;

/** Since when some ranks are absent; those that were missed together share a time. Immutable. */
final class Absences {
  static final Absences NONE = new Absences(List.of());

  private record Missed(long since, BitSet ranks) {}

  private final List<Missed> all;

  private Absences(List<Missed> all) {
    this.all = all;
  }

  /** Those of some ranks alone; the ones that were not absent before are from now on. */
  Absences of(BitSet absent, long now) {
    List<Missed> still = new ArrayList<>();
    BitSet fresh = (BitSet) absent.clone();
    for (Missed missed : all) {
      BitSet ranks = (BitSet) missed.ranks.clone();
      ranks.and(absent);
      fresh.andNot(ranks);
      still.add(new Missed(missed.since, ranks));
    }
    still.add(new Missed(now, fresh));
    still.removeIf(missed -> missed.ranks.isEmpty());
    return new Absences(still);
  }

  /** The ranks that are absent for so many nanoseconds or longer. */
  BitSet atLeast(long nanos, long now) {
    BitSet ranks = new BitSet();
    all.stream().filter(one -> now - one.since >= nanos).forEach(one -> ranks.or(one.ranks));
    return ranks;
  }
}
