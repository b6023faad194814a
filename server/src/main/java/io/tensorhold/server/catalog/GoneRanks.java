package io.tensorhold.server.catalog;

import static java.util.stream.Collectors.toSet;

import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.log.CatalogGoneRank;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.catalog.log.CatalogWorker;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.IntPredicate;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The ranks whose workers are gone, by model: a part of the catalog's replicated state.
 *
 * <p>A job has rounds, such as epochs. A rank ends a round when its worker is closed, and begins
 * the next one when it joins again. While some are still in an earlier round, steps are made
 * without the ranks that have ended it. Everybody is waited for again once the last one has, but
 * not for ever: a rank that was killed, and makes the rest of a round later than the others, may
 * never come for another one.
 *
 * <p>A moment without any worker may lie between two jobs, or between two rounds of one. It is the
 * same job if the same programs come back, which their labels tell. After a loss they don't, nor
 * when all ranks have ended as many rounds, as a job that is started again may have the same ones:
 * then only a process that has lived through it keeps its rounds.
 *
 * <p>Marks count for the catalog's memory. Those of models without workers are also bounded by
 * number, since nothing else ends them: the model that has been idle longest forgets its job.
 */
final class GoneRanks {
  /** Estimated heap of a mark with its entries in maps, besides its label. */
  private static final int MARK_BYTES = 448;

  /**
   * A rank without a worker.
   *
   * @param rounds that it has ended
   * @param finished whether its worker was closed, and not lost
   * @param interrupted whether no worker was left since, so that the job may have begun anew
   * @param program label of the worker that has finished, if its job may go on; else empty
   * @param process of its last worker; 0 if that did not say
   * @param ownProcess whether only that process continues its job
   * @param lost its last worker, unless that has finished. Snapshots of earlier releases don't have
   *     it, so no command may depend on it
   */
  private record Mark(
      EndedRounds rounds,
      boolean finished,
      boolean interrupted,
      String program,
      long process,
      boolean ownProcess,
      @Nullable CatalogWorker lost) {
    /** Whether a request is that of the program that has finished. */
    boolean continuedBy(JoinModelRequest request) {
      return !program.isEmpty()
          && program.equals(request.getLabel())
          && (!ownProcess || process == request.getProcess());
    }

    /** Whether a request is that of the process and program whose worker was lost. */
    boolean lostBy(JoinModelRequest request) {
      return lost != null
          && process != 0
          && process == request.getProcess()
          && lost.getSession().getLabel().equals(request.getLabel());
    }

    /**
     * This mark when no worker is left.
     *
     * @param losers processes of the lost workers. One that had a finished worker too may begin its
     *     job anew without being started again, as a notebook does
     * @param mayBeOver whether all ranks have finished as many rounds
     */
    Mark alone(Set<Long> losers, boolean mayBeOver) {
      boolean loss = !losers.isEmpty();
      boolean goesOn = !loss || (process != 0 && !losers.contains(process));
      boolean only = ownProcess || loss || mayBeOver;
      return new Mark(rounds, finished, true, goesOn ? program : "", process, only, lost);
    }

    /** This mark of a lost rank when another has shown that its job goes on. */
    Mark inSameJob() {
      return new Mark(rounds, finished, interrupted, program, process, false, lost);
    }

    /** Whether another program under its rank may be of a new job. */
    boolean mayBeginAnew() {
      return interrupted && (finished || ownProcess);
    }

    int count() {
      return rounds.count();
    }

    Mark with(EndedRounds other) {
      return new Mark(other, finished, interrupted, program, process, ownProcess, lost);
    }

    CatalogGoneRank.Builder stored() {
      CatalogGoneRank.Builder stored =
          CatalogGoneRank.newBuilder()
              .setRounds(rounds.count())
              .setFinishedStep(rounds.step())
              .setDoubtful(rounds.doubtful())
              .setFinished(finished)
              .setAwaited(interrupted)
              .setProgram(program)
              .setProcess(process)
              .setAfterLoss(ownProcess);
      return lost == null ? stored : stored.setLost(lost);
    }

    GoneRank kind(int earliest) {
      if (!finished) {
        return interrupted ? GoneRank.AWAITED : GoneRank.LOST;
      }
      if (count() <= earliest) {
        return GoneRank.BETWEEN_ROUNDS;
      }
      return interrupted ? GoneRank.FINISHED_BEFORE : GoneRank.FINISHED;
    }
  }

  private final Map<Long, TreeMap<Integer, Mark>> marks = new LinkedHashMap<>();

  /** The maps in it are immutable. */
  private final Map<Long, Map<Integer, GoneRank>> view = new ConcurrentHashMap<>();

  /**
   * What the marks of a model come to.
   *
   * @param idle their number if the model has no worker, else 0
   * @param lost sessions of its lost workers
   */
  private record Totals(long bytes, int idle, List<Long> lost) {}

  /** By model, in the order of their last changes, which snapshots keep. */
  private final LinkedHashMap<Long, Totals> totals = new LinkedHashMap<>();

  private final Map<Long, CatalogWorker> lostBySession = new HashMap<>();
  private long heldBytes;
  private int idle;

  /** Estimated bytes of the heap. */
  long heldBytes() {
    return heldBytes;
  }

  /** A view that any thread may read. */
  Map<Long, Map<Integer, GoneRank>> view() {
    return Collections.unmodifiableMap(view);
  }

  /**
   * Removes the mark of a rank that has a worker again.
   *
   * @param earliest fewest rounds that a live worker has ended; empty if there is none
   * @return rounds that the new worker has ended
   */
  EndedRounds joined(long model, int rank, JoinModelRequest request, OptionalInt earliest) {
    TreeMap<Integer, Mark> known = marks.get(model);
    if (known != null
        && earliest.isEmpty()
        && (abreast(known) || (known.containsKey(rank) && allFinished(known)))
        && known.values().stream().noneMatch(one -> one.continuedBy(request))) {
      known.clear(); // the next job begins with all ranks
    }
    Mark mark = known == null ? null : take(known, rank, request);
    if (known == null || mark == null) {
      return EndedRounds.of(earliest.orElse(0));
    }
    if (mark.interrupted && mark.continuedBy(request)) {
      known.replaceAll((other, one) -> one.finished ? one : one.inSameJob());
    } else if (mark.mayBeginAnew() && earliest.isPresent()) { // then with all ranks alike
      int skipped = earliest.getAsInt() - mark.count();
      if (!mark.finished && skipped > 0 && mark.process != request.getProcess()) {
        // Those that had finished before it stay ahead, as if it had come first.
        known.replaceAll(
            (other, one) -> one.interrupted ? one.with(one.rounds.plus(skipped)) : one);
      }
      return EndedRounds.of(earliest.getAsInt()).restarted();
    }
    boolean goesOn = mark.finished && mark.process == request.getProcess();
    return goesOn ? mark.rounds : mark.rounds.restarted();
  }

  /** The rounds of a model's ranks that are gone. */
  Stream<EndedRounds> rounds(long model) {
    return marks.getOrDefault(model, new TreeMap<>()).values().stream().map(Mark::rounds);
  }

  List<RankRounds> ranks(long model) {
    List<RankRounds> all = new ArrayList<>();
    marks
        .getOrDefault(model, new TreeMap<>())
        .forEach(
            (rank, mark) -> all.add(new RankRounds(model, rank, mark.process, 0, mark.count())));
    return all;
  }

  void correct(long model, UnaryOperator<EndedRounds> correction) {
    marks
        .getOrDefault(model, new TreeMap<>())
        .replaceAll((rank, mark) -> mark.with(correction.apply(mark.rounds)));
  }

  /** Whether all have finished as many rounds. */
  private static boolean abreast(Map<Integer, Mark> known) {
    return allFinished(known)
        && known.values().stream().mapToInt(Mark::count).distinct().count() <= 1;
  }

  private static boolean allFinished(Map<Integer, Mark> known) {
    return known.values().stream().allMatch(Mark::finished);
  }

  /**
   * Removes the mark of a rank. Rounds follow the program: one that asks for any free rank may get
   * another finished program's, and the two then exchange their marks.
   */
  private static @Nullable Mark take(Map<Integer, Mark> known, int rank, JoinModelRequest request) {
    Mark mark = known.remove(rank);
    if (mark != null && mark.finished && !mark.continuedBy(request)) {
      for (Map.Entry<Integer, Mark> other : known.entrySet()) {
        if (other.getValue().continuedBy(request)) {
          return other.setValue(mark);
        }
      }
    }
    return mark;
  }

  /** Marks a rank whose worker is gone. */
  void left(CatalogWorker gone, boolean finished, long lastStep) {
    WorkerSession worker = gone.getSession();
    EndedRounds rounds = EndedRounds.of(gone);
    Mark mark =
        finished
            ? new Mark(
                rounds.finishedAfter(lastStep),
                true,
                false,
                worker.getLabel(),
                gone.getProcess(),
                false,
                null)
            : new Mark(rounds, false, false, "", gone.getProcess(), false, gone);
    marks.computeIfAbsent(worker.getModelId(), id -> new TreeMap<>()).put(worker.getRank(), mark);
  }

  /**
   * The rank for a request that names none, while one is lost: the one that its program has lost,
   * or else has finished, or else the lowest lost one.
   */
  OptionalInt rankAfterLoss(JoinModelRequest request, IntPredicate offered) {
    OptionalInt ownLost = lowest(request, offered, one -> one.lostBy(request));
    if (ownLost.isPresent()) {
      return ownLost;
    }
    OptionalInt lost = lowest(request, offered, one -> !one.finished);
    OptionalInt own =
        lowest(
            request,
            offered,
            one -> one.continuedBy(request) && one.process == request.getProcess());
    return lost.isPresent() && own.isPresent() ? own : lost;
  }

  /**
   * The rank that the process of a request has finished, if its label is also another's. Under any
   * other rank it could continue that one's rounds, since {@link #take} goes by labels.
   *
   * @param liveNamesake whether a live worker of another process has the label
   */
  OptionalInt rankAmongNamesakes(
      JoinModelRequest request, boolean liveNamesake, IntPredicate offered) {
    Predicate<Mark> labelled = one -> one.finished && one.program.equals(request.getLabel());
    Predicate<Mark> own = one -> one.process == request.getProcess();
    boolean shared =
        liveNamesake || lowest(request, _ -> true, labelled.and(own.negate())).isPresent();
    return shared && request.getProcess() != 0
        ? lowest(request, offered, own.and(one -> one.continuedBy(request)))
        : OptionalInt.empty();
  }

  /** Whether the process of a request has finished under a rank after step 0. */
  boolean finishedAtStart(JoinModelRequest request, int rank) {
    Mark mark = marks.getOrDefault(request.getModelId(), new TreeMap<>()).get(rank);
    return mark != null
        && mark.finished
        && mark.rounds.step() == 0
        && mark.process != 0
        && mark.process == request.getProcess();
  }

  /** Whether the process of a request has had one of the ranks that are gone. */
  boolean knows(JoinModelRequest request) {
    return lowest(request, _ -> true, one -> one.process == request.getProcess()).isPresent();
  }

  private OptionalInt lowest(JoinModelRequest request, IntPredicate offered, Predicate<Mark> test) {
    return marks.getOrDefault(request.getModelId(), new TreeMap<>()).entrySet().stream()
        .filter(rank -> test.test(rank.getValue()))
        .mapToInt(Map.Entry::getKey)
        .filter(offered)
        .min();
  }

  /** The worker with a session's number, if it was lost and has no successor; else null. */
  @Nullable CatalogWorker lost(long session) {
    return lostBySession.get(session);
  }

  /**
   * Renews the view of a model when its workers have changed.
   *
   * @param earliest as for {@link #joined}
   */
  void update(long model, OptionalInt earliest) {
    TreeMap<Integer, Mark> known = marks.getOrDefault(model, new TreeMap<>());
    if (earliest.isEmpty()) {
      Set<Long> losers =
          known.values().stream().filter(one -> !one.finished).map(Mark::process).collect(toSet());
      boolean mayBeOver = abreast(known);
      if (mayBeOver && known.values().stream().anyMatch(one -> one.process == 0)) {
        known.clear(); // nothing would tell its next round from the next job
      }
      known.replaceAll((rank, mark) -> mark.alone(losers, mayBeOver));
    }
    if (known.isEmpty()) {
      forget(model);
      return;
    }
    int least = earliest.orElse(known.values().stream().mapToInt(Mark::count).min().getAsInt());
    Map<Integer, GoneRank> kinds = new TreeMap<>();
    known.forEach((rank, mark) -> kinds.put(rank, mark.kind(least)));
    view.put(model, Collections.unmodifiableMap(kinds));
    count(model, known.values(), earliest.isEmpty());
    while (idle > Limits.IDLE_RANKS) {
      forget(totals.keySet().stream().filter(this::isIdle).findFirst().orElseThrow());
    }
  }

  private boolean isIdle(long model) {
    return Objects.requireNonNull(totals.get(model)).idle > 0;
  }

  private void count(long model, Collection<Mark> known, boolean withoutWorkers) {
    uncount(model);
    long bytes = 0;
    List<Long> lost = new ArrayList<>();
    for (Mark mark : known) {
      String label = mark.lost == null ? mark.program : mark.lost.getSession().getLabel();
      bytes += MARK_BYTES + 3L * label.length();
      if (mark.lost != null) {
        lost.add(mark.lost.getSession().getSession());
        lostBySession.put(lost.getLast(), mark.lost);
      }
    }
    Totals now = new Totals(bytes, withoutWorkers ? known.size() : 0, lost);
    totals.put(model, now);
    heldBytes += now.bytes;
    idle += now.idle;
  }

  private void uncount(long model) {
    Totals former = totals.remove(model);
    if (former != null) {
      heldBytes -= former.bytes;
      idle -= former.idle;
      former.lost.forEach(lostBySession::remove);
    }
  }

  void forget(long model) {
    uncount(model);
    marks.remove(model);
    view.remove(model);
  }

  void write(CatalogSnapshot.Builder snapshot) {
    for (long model : totals.keySet()) {
      Objects.requireNonNull(marks.get(model))
          .forEach(
              (rank, mark) -> snapshot.addGoneRanks(mark.stored().setModelId(model).setRank(rank)));
    }
  }

  /** Reads the marks; {@link #update} makes the view of them. */
  void restore(CatalogSnapshot snapshot) {
    models().forEach(this::forget);
    for (CatalogGoneRank one : snapshot.getGoneRanksList()) {
      boolean uncounted = one.getFinished() && one.getProcess() == 0; // by an earlier release
      int rounds = Math.max(one.getRounds(), uncounted ? 1 : 0);
      marks
          .computeIfAbsent(one.getModelId(), id -> new TreeMap<>())
          .put(
              one.getRank(),
              new Mark(
                  new EndedRounds(rounds, one.getFinishedStep(), one.getDoubtful()),
                  one.getFinished(),
                  one.getAwaited(),
                  one.getProgram(),
                  one.getProcess(),
                  one.getAfterLoss(),
                  one.hasLost() ? one.getLost() : null));
    }
  }

  /** The models that have marks; after {@link #restore}, in the order of the snapshot. */
  List<Long> models() {
    return List.copyOf(marks.keySet());
  }
}
