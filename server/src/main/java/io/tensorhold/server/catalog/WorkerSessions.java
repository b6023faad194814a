package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.server.catalog.log.CatalogCommand.EndSession;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.catalog.log.CatalogWorker;
import io.tensorhold.wire.LoadTags;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalInt;
import java.util.OptionalLong;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.IntPredicate;
import java.util.function.UnaryOperator;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The live workers: a part of the catalog's replicated state. It has no clock, so leases end by
 * commands. Guarded by the catalog's lock.
 *
 * <p>One client can have as many workers as are left for all others, so that none locks out the
 * others: a dynamic threshold, as in shared buffers of switches (Choudhury and Hahne, 1998).
 */
final class WorkerSessions {
  private final TreeMap<Long, CatalogWorker> live = new TreeMap<>(Long::compareUnsigned);

  /** Live workers by model and rank. */
  private final Map<Long, TreeMap<Integer, WorkerSession>> ranks = new HashMap<>();

  /** By model, how many of those that train it have ended each number of rounds. */
  private final Map<Long, TreeMap<Integer, Integer>> byRounds = new HashMap<>();

  /** By model, the session of the load that has it alone. */
  private final Map<Long, Long> loads = new ConcurrentHashMap<>();

  /** Live workers by the nonce of their request. */
  private final Map<Long, WorkerSession> nonces = new HashMap<>();

  /**
   * The latest sessions that have ended, by the nonce of their request. Snapshots don't have it, so
   * no command may depend on it.
   */
  private final LinkedHashMap<Long, Long> formerNonces = new LinkedHashMap<>();

  /** Numbers of live workers by {@link SessionNumber#group}. */
  private final int[] groups = new int[SessionNumber.GROUPS];

  /** See {@link #firstSession}. Snapshots don't have it, so no command may depend on it. */
  private final Map<Long, Long> firstSessions = new ConcurrentHashMap<>();

  private final GoneRanks gone = new GoneRanks();

  /** Plain sessions that ended; other numbers tell that they were workers'. */
  private final LinkedHashSet<Long> ended = new LinkedHashSet<>();

  /** The session that an earlier attempt of the request made; null if there is none. */
  @Nullable WorkerSession repeated(JoinModelRequest request) {
    return request.getNonce() == 0 ? null : nonces.get(request.getNonce());
  }

  /**
   * The session that an earlier attempt of the request made, if that has finished or has had a
   * successor. The request is a late copy then, whose answer nobody waits for. Without an earlier
   * attempt, the same of the session that it is to replace under a rank that is free by now.
   */
  OptionalLong outlived(JoinModelRequest request) {
    if (repeated(request) != null) {
      return OptionalLong.empty();
    }
    Long session = formerNonces.get(request.getNonce());
    if (session == null
        && request.getReplaces() != 0
        && ended(request.getReplaces())
        && !ranks(request.getModelId()).containsKey(request.getRank())) {
      session = request.getReplaces();
    }
    return session == null || lost(session) != null
        ? OptionalLong.empty()
        : OptionalLong.of(session);
  }

  /**
   * The rank for a request.
   *
   * @throws Refusal if it can't have one
   */
  int rank(JoinModelRequest request, StoredModel model, long session) {
    TreeMap<Integer, WorkerSession> held = ranks.getOrDefault(model.id(), new TreeMap<>());
    requireTogether(request, model, held.values());
    int rank = request.hasRank() ? request.getRank() : free(model, held);
    checkRank(request, model, held, rank);
    if (!held.containsKey(rank)) {
      requireBelowLimit(session);
    }
    return rank;
  }

  /** Refuses a worker beside one that has the model alone, or that is to have it. */
  private static void requireTogether(
      JoinModelRequest request, StoredModel model, Collection<WorkerSession> live) {
    for (WorkerSession other : live.stream().limit(1).toList()) { // one that is alone is the first
      if (request.getAlone() || other.getAlone()) {
        throw new Refusal(
                Reason.RANK_TAKEN,
                (other.getAlone()
                        ? "model %s is being written by %s (session %s), and has no other worker until that ends"
                        : "model %s has a worker, %s (session %s): it can be written once that has left")
                    .formatted(
                        quote(model.name()),
                        quote(other.getLabel()),
                        Long.toUnsignedString(other.getSession())))
            .with("value", other.getRank())
            .with("session", Long.toUnsignedString(other.getSession()));
      }
    }
  }

  /** By model, the ranks whose workers are gone: a view that any thread may read. */
  Map<Long, Map<Integer, GoneRank>> gone() {
    return gone.view();
  }

  /** The session that last joined a model without workers; 0: unknown. Any thread may call it. */
  long firstSession(long model) {
    return firstSessions.getOrDefault(model, 0L);
  }

  /** Any thread may call it. */
  boolean isLoadedByOther(long model, long session) {
    return !loads.isEmpty() && loads.getOrDefault(model, session) != session;
  }

  /** Adds a session, and ends the one that holds its rank. */
  WorkerSession join(
      JoinModelRequest request,
      StoredModel model,
      int rank,
      long session,
      String identity,
      int formatLevel) {
    if (!ranks.containsKey(model.id())) {
      firstSessions.put(model.id(), session);
    }
    WorkerSession holder = ranks.getOrDefault(model.id(), new TreeMap<>()).get(rank);
    CatalogWorker former = holder == null ? null : remove(holder.getSession());
    EndedRounds rounds = EndedRounds.of(0);
    if (former != null) { // its rank was never gone, nor the model without a worker
      boolean goesOn =
          request.getReplaces() == former.getSession().getSession()
              && formatLevel >= FormatLevel.SUCCESSORS;
      rounds = goesOn ? EndedRounds.of(former) : EndedRounds.of(former).restarted();
    } else if (!request.getAlone()) {
      rounds = gone.joined(model.id(), rank, request, earliest(model.id()));
    }
    WorkerSession worker =
        WorkerSession.newBuilder()
            .setSession(session)
            .setModelId(model.id())
            .setRank(rank)
            .setLabel(request.getLabel())
            .setLeaseMs(request.getLeaseMs() == 0 ? Limits.LEASE_DEFAULT_MS : request.getLeaseMs())
            .setAlone(request.getAlone())
            .build();
    add(
        rounds.into(
            CatalogWorker.newBuilder()
                .setSession(worker)
                .setIdentity(identity)
                .setNonce(request.getNonce())
                .setProcess(request.getProcess())));
    if (!worker.getAlone()) {
      gone.update(model.id(), earliest(model.id()));
    }
    return worker;
  }

  private void add(CatalogWorker worker) {
    WorkerSession session = worker.getSession();
    live.put(session.getSession(), worker);
    if (session.getAlone() && session.getLabel().startsWith(LoadTags.WORKER_LABEL)) {
      loads.put(session.getModelId(), session.getSession());
    }
    ranks
        .computeIfAbsent(session.getModelId(), model -> new TreeMap<>())
        .put(session.getRank(), session);
    if (worker.getNonce() != 0) {
      nonces.put(worker.getNonce(), session);
    }
    groups[SessionNumber.group(session.getSession())]++;
    countRounds(worker, 1);
  }

  private void countRounds(CatalogWorker worker, int more) {
    if (!worker.getSession().getAlone()) {
      long model = worker.getSession().getModelId();
      TreeMap<Integer, Integer> counts = byRounds.computeIfAbsent(model, _ -> new TreeMap<>());
      if (counts.merge(worker.getRounds(), more, Integer::sum) == 0) {
        counts.remove(worker.getRounds());
      }
      if (counts.isEmpty()) {
        byRounds.remove(model);
      }
    }
  }

  private void requireBelowLimit(long session) {
    int left = Limits.WORKER_SESSIONS - live.size();
    int own = SessionNumber.plain(session) ? 0 : groups[SessionNumber.group(session)];
    if (left <= 0 || own >= left) {
      String name = "worker-sessions";
      throw left <= 0
          ? Refusal.limit(
              name, live.size(), Limits.WORKER_SESSIONS, "live workers: value=%d limit=%d")
          : Refusal.limit(
              name,
              own,
              left,
              "live workers of one client: value=%d limit=%d, as many as are left for all; let some leave, or wait for their leases to end");
    }
  }

  private static int free(StoredModel model, SortedMap<Integer, WorkerSession> ranks) {
    int rank = 0;
    for (int held : ranks.keySet()) {
      if (held != rank) {
        break;
      }
      rank++;
    }
    int limit = limit(model);
    if (rank >= limit) {
      throw new Refusal(
              Reason.RANK_TAKEN,
              "all %d ranks of model %s have workers".formatted(limit, quote(model.name())))
          .with("limit", limit);
    }
    return rank;
  }

  private static int limit(StoredModel model) {
    int workers = model.workers();
    return workers == 0 ? Limits.WORKERS : workers;
  }

  private static void checkRank(
      JoinModelRequest request, StoredModel model, Map<Integer, WorkerSession> ranks, int rank) {
    int limit = limit(model);
    if (Integer.compareUnsigned(rank, limit) >= 0) {
      throw new Refusal(
              Reason.RANK_INVALID,
              "rank of model %s: value=%d allowed=0..%d"
                  .formatted(quote(model.name()), Integer.toUnsignedLong(rank), limit - 1))
          .with("value", Integer.toUnsignedLong(rank))
          .with("limit", limit - 1);
    }
    int workers = model.workers();
    if (request.getWorkers() != 0 && workers != 0 && request.getWorkers() != workers) {
      throw new Refusal(
              Reason.RANK_INVALID,
              "model %s was created for %d workers: value=%d"
                  .formatted(
                      quote(model.name()), workers, Integer.toUnsignedLong(request.getWorkers())))
          .with("value", Integer.toUnsignedLong(request.getWorkers()))
          .with("expected", workers);
    }
    WorkerSession holder = ranks.get(rank);
    if (holder != null && (request.getKeepHolder() || isSuccessor(holder, request))) {
      throw new Refusal(
              Reason.RANK_TAKEN,
              "rank %d of model %s is held by %s (session %s)"
                  .formatted(
                      rank,
                      quote(model.name()),
                      quote(holder.getLabel()),
                      Long.toUnsignedString(holder.getSession())))
          .with("value", rank)
          .with("session", Long.toUnsignedString(holder.getSession()));
    }
  }

  /**
   * Whether the rank has gone to another worker since the one that joins again last heard of it.
   */
  private static boolean isSuccessor(WorkerSession holder, JoinModelRequest request) {
    return request.getReplaces() != 0 && request.getReplaces() != holder.getSession();
  }

  /** Ends a session. */
  void end(EndSession end) {
    CatalogWorker worker = remove(end.getSession());
    if (worker == null || worker.getSession().getAlone()) {
      return;
    }
    long model = worker.getSession().getModelId();
    gone.left(
        end.hasRounds() ? worker.toBuilder().setRounds(end.getRounds()).build() : worker,
        end.getFinished(),
        end.getLastStep());
    correctRounds(model, end.getLastStep());
    gone.update(model, earliest(model));
  }

  private void correctRounds(long model, long step) {
    List<CatalogWorker> workers = workers(model);
    var all = Stream.concat(gone.rounds(model), workers.stream().map(EndedRounds::of)).toList();
    UnaryOperator<EndedRounds> correction = EndedRounds.correction(all, step);
    gone.correct(model, correction);
    for (CatalogWorker worker : workers) {
      EndedRounds corrected = correction.apply(EndedRounds.of(worker));
      if (!corrected.equals(EndedRounds.of(worker))) {
        CatalogWorker changed = corrected.into(worker.toBuilder());
        live.put(worker.getSession().getSession(), changed);
        countRounds(worker, -1);
        countRounds(changed, 1);
      }
    }
  }

  /** See {@link EndedRounds#step}; of a live worker. */
  long finishedStep(long session) {
    return Objects.requireNonNull(live.get(session)).getFinishedStep();
  }

  /** Whether the process of a request has finished under a rank before the model's first step. */
  boolean finishedAtStart(JoinModelRequest request, int rank) {
    return gone.finishedAtStart(request, rank);
  }

  /** The fewest rounds of a job that a live worker has ended; empty if there is none. */
  private OptionalInt earliest(long model) {
    TreeMap<Integer, Integer> counts = byRounds.get(model);
    return counts == null ? OptionalInt.empty() : OptionalInt.of(counts.firstKey());
  }

  /** The ranks of a model that have a worker, or have had one in its job. */
  List<RankRounds> rounds(long model) {
    List<RankRounds> all = new ArrayList<>(gone.ranks(model));
    for (CatalogWorker one : workers(model)) {
      WorkerSession worker = one.getSession();
      all.add(
          new RankRounds(
              model, worker.getRank(), one.getProcess(), worker.getSession(), one.getRounds()));
    }
    return all;
  }

  /** The live workers that train a model. */
  private List<CatalogWorker> workers(long model) {
    return ranks.getOrDefault(model, new TreeMap<>()).values().stream()
        .filter(one -> !one.getAlone())
        .map(one -> Objects.requireNonNull(live.get(one.getSession())))
        .toList();
  }

  /** Removes a session; null if it is not live. The latest plain ones that ended are kept. */
  private @Nullable CatalogWorker remove(long session) {
    CatalogWorker worker = live.remove(session);
    if (worker == null) {
      return null;
    }
    long model = worker.getSession().getModelId();
    TreeMap<Integer, WorkerSession> others = Objects.requireNonNull(ranks.get(model));
    others.remove(worker.getSession().getRank());
    if (others.isEmpty()) {
      ranks.remove(model);
    }
    loads.remove(model, session);
    nonces.remove(worker.getNonce());
    if (worker.getNonce() != 0 && !worker.getSession().getAlone()) {
      formerNonces.putLast(worker.getNonce(), session);
      if (formerNonces.size() > Limits.ENDED_SESSIONS) {
        formerNonces.pollFirstEntry();
      }
    }
    countRounds(worker, -1);
    groups[SessionNumber.group(session)]--;
    if (SessionNumber.plain(session)) {
      ended.add(session);
      if (ended.size() > Limits.ENDED_SESSIONS) {
        ended.removeFirst();
      }
    }
    return worker;
  }

  void endAllOf(long modelId) {
    ranks(modelId).values().forEach(worker -> remove(worker.getSession()));
    gone.forget(modelId);
    firstSessions.remove(modelId);
  }

  @Nullable WorkerSession live(long session) {
    CatalogWorker worker = live.get(session);
    return worker == null ? null : worker.getSession();
  }

  /** See {@link GoneRanks#lost}. */
  @Nullable CatalogWorker lost(long session) {
    return gone.lost(session);
  }

  /** Whether a request of a new process would get another's rank, beside live workers. */
  boolean wouldTakeFinishedRank(JoinModelRequest request) {
    Map<Integer, WorkerSession> held = ranks(request.getModelId());
    int free = 0;
    while (held.containsKey(free)) {
      free++;
    }
    return gone().getOrDefault(request.getModelId(), Map.of()).containsKey(free)
        && !held.isEmpty()
        && request.getProcess() != 0
        && !gone.knows(request)
        && repeated(request) == null;
  }

  /**
   * The rank for a request that names none, if it is not the lowest free one: see {@link
   * GoneRanks#rankAfterLoss} and {@link GoneRanks#rankAmongNamesakes}; or one that nobody has had,
   * in place of a finished one.
   */
  OptionalInt missingRank(JoinModelRequest request, int workers, IntPredicate offered) {
    OptionalInt lost = gone.rankAfterLoss(request, offered);
    if (lost.isPresent()) {
      return lost;
    }
    Map<Integer, WorkerSession> held = ranks(request.getModelId());
    if (!wouldTakeFinishedRank(request)) {
      boolean namesake =
          held.values().stream()
              .filter(one -> one.getLabel().equals(request.getLabel()))
              .map(one -> Objects.requireNonNull(live.get(one.getSession())))
              .anyMatch(one -> one.getProcess() != request.getProcess());
      return gone.rankAmongNamesakes(request, namesake, offered);
    }
    Map<Integer, GoneRank> marked = gone().getOrDefault(request.getModelId(), Map.of());
    return IntStream.range(0, workers)
        .filter(rank -> !held.containsKey(rank) && !marked.containsKey(rank))
        .filter(offered)
        .findFirst();
  }

  /** Whether a session that was opened was a worker's, and is not live. */
  boolean ended(long session) {
    return SessionNumber.plain(session)
        ? ended.contains(session)
        : SessionNumber.worker(session) && !live.containsKey(session);
  }

  /** A copy of the live workers of a model, by rank. */
  Map<Integer, WorkerSession> ranks(long modelId) {
    TreeMap<Integer, WorkerSession> known = ranks.get(modelId);
    return known == null ? Map.of() : new TreeMap<>(known);
  }

  /** Estimated bytes of the heap. */
  long heldBytes() {
    return CatalogState.WORKER_BYTES * live.size() + gone.heldBytes();
  }

  String identity(long session) {
    return live.getOrDefault(session, CatalogWorker.getDefaultInstance()).getIdentity();
  }

  Collection<WorkerSession> all() {
    return live.values().stream().map(CatalogWorker::getSession).toList();
  }

  void write(CatalogSnapshot.Builder snapshot) {
    snapshot.addAllWorkers(live.values()).addAllEndedSessions(ended);
    gone.write(snapshot);
  }

  void restore(CatalogSnapshot snapshot) {
    live.clear();
    ranks.clear();
    nonces.clear();
    byRounds.clear();
    firstSessions.clear();
    Arrays.fill(groups, 0);
    snapshot.getWorkersList().forEach(this::add);
    loads.values().retainAll(live.keySet());
    ended.clear();
    ended.addAll(snapshot.getEndedSessionsList());
    gone.restore(snapshot);
    gone.models().forEach(model -> gone.update(model, earliest(model)));
  }
}
