package io.tensorhold.server.training.worker;

import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.RankRounds;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Deque;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.function.Predicate;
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
  /**
   * So many closes of a process after one step. The last was that of a session, and left it with
   * some epochs.
   *
   * @param rank that it had last, as far as is known
   */
  private record Closes(long process, int rank, long step, int count, long session, int epochs) {
    Closes under(int other) {
      return new Closes(process, other, step, count, session, epochs);
    }
  }

  /** By model, the latest last. */
  private final LinkedHashMap<Long, List<Closes>> models = new LinkedHashMap<>();

  private int records;

  /**
   * Notes that a worker finishes without having made a step.
   *
   * @param lockstep whether all ranks of its model have the same last step
   * @param job the ranks of its model that the catalog knows, with or without a worker
   * @return the epochs that its rank has ended then
   */
  synchronized int close(
      RankRounds worker, long step, boolean lockstep, Collection<RankRounds> job) {
    List<Closes> displaced = new ArrayList<>();
    Map<Integer, Closes> closes = byRank(take(worker.model()), job, displaced);
    Closes own = closes.get(worker.rank());
    Predicate<Closes> outdated = one -> one.step != step;
    if (own != null
        ? outdated.test(own)
        : lockstep && closes.values().stream().anyMatch(outdated)) {
      closes.clear();
      displaced.clear();
      own = null;
    }
    if (own == null || own.session != worker.session()) { // otherwise a retry
      int count = own == null ? 1 : own.count + 1;
      int epochs = epochs(worker, count, job, closes);
      own = new Closes(worker.process(), worker.rank(), step, count, worker.session(), epochs);
      closes.put(worker.rank(), own);
    }
    List<Closes> kept = new ArrayList<>(closes.values());
    displaced.stream()
        .filter(one -> !lockstep || one.step == step)
        .limit(Limits.WORKERS)
        .forEach(kept::add);
    models.put(worker.model(), kept);
    records += kept.size();
    while (records > Limits.WORKER_SESSIONS) {
      records -= models.pollFirstEntry().getValue().size();
    }
    return own.epochs;
  }

  /** Removes the closes of a model, as when a worker has finished an epoch with steps. */
  synchronized void forget(long model) {
    var _ = take(model);
  }

  private List<Closes> take(long model) {
    List<Closes> former = Objects.requireNonNullElse(models.remove(model), List.of());
    records -= former.size();
    return former;
  }

  /**
   * The closes by the ranks that their processes have now: those that name none exchange them.
   *
   * @param displaced takes those whose process has lost its rank to another, and has none yet
   */
  private static Map<Integer, Closes> byRank(
      List<Closes> all, Collection<RankRounds> job, List<Closes> displaced) {
    Map<Integer, Long> processes = new HashMap<>();
    job.forEach(rank -> processes.put(rank.rank(), rank.process()));
    Map<Integer, Closes> byRank = new HashMap<>();
    Map<Long, Deque<Closes>> byProcess = new LinkedHashMap<>();
    for (Closes one : all) {
      boolean stays = processes.getOrDefault(one.rank, one.process) == one.process;
      if (!stays || byRank.putIfAbsent(one.rank, one) != null) {
        byProcess.computeIfAbsent(one.process, _ -> new ArrayDeque<>()).add(one);
      }
    }
    for (RankRounds rank : job) {
      Deque<Closes> moved = byProcess.get(rank.process());
      if (moved != null && !moved.isEmpty()) {
        byRank.computeIfAbsent(rank.rank(), now -> moved.remove().under(now));
      }
    }
    byProcess.values().forEach(displaced::addAll);
    return byRank;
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
