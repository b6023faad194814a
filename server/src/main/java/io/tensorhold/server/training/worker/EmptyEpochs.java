package io.tensorhold.server.training.worker;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.RankRounds;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.OptionalInt;
import org.jspecify.annotations.Nullable;

/**
 * The workers that processes have closed without a step since their last one, as those do that read
 * the last step, or pass the finished epochs of a job that is resumed. Thread-safe.
 *
 * <p>Each close ends an epoch, but the catalog's counts depend on the order in which ranks start: a
 * late one begins with the count of the others, and all begin anew if no worker is left for a
 * moment. So only the first rank that makes its n-th such close counts it. The others take the
 * count from that rank, and ranks that have closed as many workers are level in any order.
 *
 * <p>This is memory of the catalog's leader, which logs the count that results. It matters only
 * while the ranks of a job start.
 */
final class EmptyEpochs {
  /** So many closes of a process; the last was that of a session, and left it with some epochs. */
  private record Closes(long process, int count, long session, int epochs) {}

  /** The closes after one step of a model, by rank. */
  private record AtStep(long step, Map<Integer, Closes> byRank) {}

  /** By model, the latest last. */
  private final LinkedHashMap<Long, AtStep> models = new LinkedHashMap<>();

  private int ranks;

  /**
   * Notes that a worker finishes without having made a step.
   *
   * @param job the ranks of its model that the catalog knows, with or without a worker
   * @return the epochs that its rank has ended then
   */
  synchronized int close(RankRounds worker, long step, Collection<RankRounds> job) {
    Map<Integer, Closes> closes = takeCloses(worker.model(), step);
    for (RankRounds rank : job) { // another process has the rank now
      closes.computeIfPresent(rank.rank(), (_, one) -> one.process == rank.process() ? one : null);
    }
    Closes own = closes.get(worker.rank());
    if (own == null || own.session != worker.session()) { // otherwise a retry
      int count = own == null ? 1 : own.count + 1;
      own =
          new Closes(worker.process(), count, worker.session(), epochs(worker, count, job, closes));
      closes.put(worker.rank(), own);
    }
    models.put(worker.model(), new AtStep(step, closes));
    ranks += closes.size();
    while (ranks > Limits.WORKER_SESSIONS) {
      ranks -= models.pollFirstEntry().getValue().byRank.size();
    }
    return own.epochs;
  }

  private Map<Integer, Closes> takeCloses(long model, long step) {
    AtStep former = models.remove(model);
    if (former == null) {
      return new HashMap<>();
    }
    ranks -= former.byRank.size();
    return former.step == step ? former.byRank : new HashMap<>();
  }

  private static int epochs(
      RankRounds worker, int count, Collection<RankRounds> job, Map<Integer, Closes> closes) {
    if (closes.values().stream().allMatch(one -> one.count < count)) {
      return worker.rounds() + 1;
    }
    OptionalInt there =
        job.stream()
            .flatMapToInt(rank -> after(count, rank, closes.get(rank.rank())).stream())
            .max();
    // The catalog may have forgotten all that were first: then the job's count has begun anew.
    return Math.clamp(there.orElse(worker.rounds()), 0, worker.rounds() + 1);
  }

  /** The epochs of a rank, without those that it has ended after so many closes. */
  private static OptionalInt after(int count, RankRounds rank, @Nullable Closes closes) {
    if (closes == null || closes.count < count) {
      return OptionalInt.empty();
    }
    boolean leaving = rank.session() == closes.session; // its end is on its way through the log
    return OptionalInt.of((leaving ? closes.epochs : rank.rounds()) - (closes.count - count));
  }
}
