package io.tensorhold.server.catalog;

import io.tensorhold.server.catalog.log.CatalogWorker;
import java.util.List;
import java.util.function.UnaryOperator;

/**
 * The rounds of a job, such as epochs, that a rank has ended.
 *
 * <p>They are counted by the closing of its workers, which a restart upsets: a process may be
 * killed between the last step of a round and the close, or be closed in the middle of a round. So
 * a restarted rank takes the count of the others when it next finishes at the same step as they do.
 * Other ranks keep theirs: those with rounds of different lengths finish at one step by chance.
 *
 * @param step after which it last finished; 0 if unknown, or if it was restarted since
 * @param doubtful whether it was restarted, and has not finished together with others since
 */
record EndedRounds(int count, long step, boolean doubtful) {
  /** Of a rank that begins a job. */
  static EndedRounds of(int count) {
    return new EndedRounds(count, 0, false);
  }

  static EndedRounds of(CatalogWorker worker) {
    return new EndedRounds(worker.getRounds(), worker.getFinishedStep(), worker.getDoubtful());
  }

  CatalogWorker into(CatalogWorker.Builder worker) {
    return worker.setRounds(count).setFinishedStep(step).setDoubtful(doubtful).build();
  }

  EndedRounds finishedAfter(long lastStep) {
    return new EndedRounds(count + 1, lastStep, doubtful);
  }

  EndedRounds plus(int more) {
    return new EndedRounds(count + more, step, doubtful);
  }

  EndedRounds restarted() {
    return new EndedRounds(count, 0, true);
  }

  /** The correction of each of a model's ranks, now that one has finished after a step. */
  static UnaryOperator<EndedRounds> correction(List<EndedRounds> all, long step) {
    List<EndedRounds> together = all.stream().filter(one -> step > 0 && one.step == step).toList();
    boolean trusted = together.stream().anyMatch(one -> !one.doubtful);
    // Otherwise they only agree with each other: a rank that knows better may still finish.
    boolean settled =
        trusted
            || (together.size() >= Math.min(2, all.size())
                && all.stream().allMatch(one -> one.doubtful));
    var count =
        together.stream()
            .filter(one -> !trusted || !one.doubtful)
            .mapToInt(EndedRounds::count)
            .min();
    return one ->
        count.isPresent() && one.doubtful && one.step == step
            ? new EndedRounds(count.getAsInt(), step, !settled)
            : one;
  }
}
