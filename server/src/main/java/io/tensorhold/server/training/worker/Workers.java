package io.tensorhold.server.training.worker;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.HeartbeatResponse;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.WorkerReport;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.GoneRank;
import io.tensorhold.server.catalog.RankRounds;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogCommand.EndSession;
import io.tensorhold.server.catalog.log.CatalogWorker;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.training.sink.PushRefusals;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.LongPredicate;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The live workers of all models. The leader of the catalog also keeps their leases. */
public final class Workers implements Roster {
  private static final Logger logger = LoggerFactory.getLogger(Workers.class);

  private static final long RETURN_MILLIS = 1000;

  /** How far apart the ranks of a job may come that is started again. */
  private static final long RESTART_MILLIS = 15_000;

  /** Longest wait of a join for heartbeats: above the default lease, below the default deadline. */
  private static final long DOUBT_MILLIS = 20_000;

  /** Of all labels in an answer, which must fit a message. Those of one job are never cut. */
  private static final int LABELS_BYTES = Limits.WORKERS * Limits.NAME_BYTES;

  /** Identity of a session that finishes for a lost worker, also if only its lease ends it. */
  private static final String STAND_IN = "(stand-in)";

  private final CatalogLog catalog;
  private final LongSupplier nanos;

  /**
   * When a lease began.
   *
   * @param heard whether by a message of its worker; otherwise by a new leader
   */
  private record Lease(long since, boolean heard) {}

  /**
   * By session: memory of the catalog's leader, and no part of the replicated state. In a new term
   * every lease starts anew: nobody knows what the former leader received.
   */
  private final Map<Long, Lease> heartbeats = new HashMap<>();

  /** Guarded by {@link #heartbeats}, as it lives and dies with them. */
  private final WorkerReports reports = new WorkerReports();

  /** By process, since when its join waits for heartbeats. Guarded by {@link #heartbeats}. */
  private final LinkedHashMap<Long, Long> firstAsked = new LinkedHashMap<>();

  private final EmptyEpochs emptyEpochs = new EmptyEpochs();
  private final RankChoices choices;

  private long leaseTerm = -1;

  /** Sessions whose ends are on their way through the log. */
  private final Set<Long> expiring = ConcurrentHashMap.newKeySet();

  /** How many times the patience for a straggler a rank may take between two rounds of a job. */
  private static final int EVALUATION = 10;

  private static final Predicate<GoneRank> BETWEEN_ROUNDS = GoneRank.BETWEEN_ROUNDS::equals;

  /**
   * When this server first found that the workers of a model's ranks were gone.
   *
   * @param firstSession since the model last had no worker: then the time of all begins anew
   * @param betweenRounds the time of a rank begins anew when the others have ended its round, too
   * @param unseen the ranks that have had no worker in this round of the job; never changed
   */
  private record Gone(long firstSession, Absences betweenRounds, Absences others, BitSet unseen) {}

  /** By model that has workers. */
  private final Map<Long, Gone> goneSince = new ConcurrentHashMap<>();

  private record GivenUp(long firstSession, BitSet ranks) {}

  /** By model that has workers, what was logged last. */
  private final Map<Long, GivenUp> givenUp = new ConcurrentHashMap<>();

  public Workers(CatalogLog catalog, LongSupplier nanos) {
    this.catalog = catalog;
    this.nanos = nanos;
    this.choices = new RankChoices(catalog);
  }

  @Override
  public Map<Integer, WorkerSession> of(long modelId) {
    return catalog.state().workers(modelId);
  }

  /**
   * The ranks whose workers are gone for {@value #RETURN_MILLIS} ms or longer. Until then they are
   * waited for: the workers of a job that join anew for each epoch do not leave at one time.
   */
  @Override
  public Set<Integer> gone(long modelId, boolean lost, long patience) {
    Map<Integer, GoneRank> gone = catalog.state().goneRanks().getOrDefault(modelId, Map.of());
    Gone known = goneSince.get(modelId);
    if (known == null
        || (gone.isEmpty() && (!lost || known.unseen.isEmpty()))
        || known.firstSession != catalog.state().firstSession(modelId)) {
      givenUp.remove(modelId);
      return Set.of();
    }
    long now = nanos.getAsLong();
    BitSet settled = new BitSet();
    if (lost) {
      settled = known.others.atLeast(patience, now);
      settled.and(known.unseen);
      of(modelId).keySet().forEach(settled::clear); // one may have joined since the last sweep
    }
    for (GoneRank why : GoneRank.values()) {
      boolean closed = why != GoneRank.LOST && why != GoneRank.AWAITED;
      if ((lost || closed) && gone.containsValue(why)) {
        Absences timed = why == GoneRank.BETWEEN_ROUNDS ? known.betweenRounds : known.others;
        BitSet ranks = timed.atLeast(mostAbsence(why, lost, patience), now);
        ranks.and(marked(gone, why::equals));
        settled.or(ranks);
      }
    }
    BitSet overdue = (BitSet) settled.clone();
    overdue.andNot(marked(gone, GoneRank.FINISHED::equals));
    logGivenUp(modelId, known, overdue, lost);
    return new RankSet(settled);
  }

  /** Logs once that steps go on without ranks which may be late, and not done. */
  private void logGivenUp(long modelId, Gone known, BitSet ranks, boolean lost) {
    GivenUp now = new GivenUp(known.firstSession, ranks);
    if (!now.equals(givenUp.put(modelId, now)) && !ranks.isEmpty()) {
      logger.warn(
          "model {} goes on without ranks {}: {}",
          nameOf(modelId),
          ranks,
          lost
              ? "they have no worker, and its on_straggler is proceed"
              : "they had finished, and have not joined again in time");
    }
  }

  private static BitSet marked(Map<Integer, GoneRank> gone, Predicate<GoneRank> kind) {
    BitSet ranks = new BitSet();
    gone.forEach((rank, why) -> ranks.set(rank, kind.test(why)));
    return ranks;
  }

  /** What is known of a model since it last had no worker. */
  private Gone known(long model) {
    long first = catalog.state().firstSession(model);
    Gone known = goneSince.get(model);
    return known != null && known.firstSession == first
        ? known
        : new Gone(first, Absences.NONE, Absences.NONE, new BitSet());
  }

  private static long mostAbsence(GoneRank why, boolean lost, long patience) {
    return switch (why) {
      case FINISHED, LOST -> 1_000_000 * RETURN_MILLIS;
      case FINISHED_BEFORE -> Math.min(patience, 1_000_000 * RESTART_MILLIS);
      case BETWEEN_ROUNDS -> lost ? patience : EVALUATION * patience;
      case AWAITED -> patience;
    };
  }

  /**
   * Begins to time the absent ranks of a model whose worker claims its rank. The next sweep may
   * come after its first step, which under FAIL would time out just before finished ranks count as
   * gone. It may also come after the worker's end, whose absence must not go on from the former
   * one.
   */
  public synchronized void claiming(long modelId) {
    long now = nanos.getAsLong();
    Map<Integer, GoneRank> gone = catalog.state().goneRanks().getOrDefault(modelId, Map.of());
    Gone known = known(modelId);
    BitSet unseen = (BitSet) known.unseen.clone();
    of(modelId).keySet().forEach(unseen::clear);
    BitSet others = marked(gone, BETWEEN_ROUNDS.negate());
    others.or(unseen);
    goneSince.put(
        modelId,
        new Gone(
            known.firstSession,
            known.betweenRounds.of(marked(gone, BETWEEN_ROUNDS), now),
            known.others.of(others, now),
            unseen));
  }

  private synchronized void noteGone() {
    CatalogState state = catalog.state();
    Map<Long, Set<Integer>> live = new HashMap<>();
    for (WorkerSession worker : state.workers()) {
      if (!worker.getAlone()) {
        live.computeIfAbsent(worker.getModelId(), model -> new HashSet<>()).add(worker.getRank());
      }
    }
    Map<Long, Map<Integer, GoneRank>> left = state.goneRanks();
    long now = nanos.getAsLong();
    goneSince.keySet().retainAll(live.keySet());
    givenUp.keySet().retainAll(live.keySet());
    live.forEach(
        (id, ranks) -> {
          StoredModel model = state.byId(id);
          Map<Integer, GoneRank> gone = left.getOrDefault(id, Map.of());
          BitSet unseen = new BitSet();
          unseen.set(0, model == null ? 0 : model.workers());
          ranks.forEach(unseen::clear);
          gone.keySet().forEach(unseen::clear);
          BitSet others = marked(gone, BETWEEN_ROUNDS.negate());
          others.or(unseen);
          Gone known = known(id);
          goneSince.put(
              id,
              new Gone(
                  known.firstSession,
                  known.betweenRounds.of(marked(gone, BETWEEN_ROUNDS), now),
                  known.others.of(others, now),
                  unseen));
        });
  }

  @Override
  public boolean knows(long session) {
    return catalog.state().reached(session);
  }

  /** False for a session that this replica of the catalog does not have yet. */
  @Override
  public boolean ended(long session) {
    return catalog.state().withoutWorker(session);
  }

  /**
   * The live worker with a session's number.
   *
   * @throws Refusal SESSION_EXPIRED or SESSION_UNKNOWN if it is none
   */
  public WorkerSession require(long session) {
    CatalogState state = catalog.state();
    WorkerSession worker = state.worker(session);
    if (worker == null) {
      if (state.ended(session)) {
        throw PushRefusals.ended(session);
      }
      throw new Refusal(
              Reason.SESSION_UNKNOWN,
              "session %s is no live worker's: join the model"
                  .formatted(Long.toUnsignedString(session)))
          .with("value", Long.toUnsignedString(session));
    }
    return worker;
  }

  /**
   * Gives a worker a rank. If it names none of a fixed number, a missing rank comes first: under a
   * finished one, the worker would wait for that. That is chosen here, so that logged requests keep
   * their meaning.
   */
  public CompletableFuture<JoinModelResponse> join(
      JoinModelRequest request, int connection, String identity) {
    StoredModel model = catalog.state().byId(request.getModelId());
    OptionalLong outlived = catalog.state().outlived(request);
    if (model != null
        && outlived.isPresent()) { // it would take the rank for a worker that nobody has
      return CompletableFuture.failedFuture(PushRefusals.ended(outlived.getAsLong()));
    }
    boolean chooses =
        !request.hasRank() && !request.getAlone() && model != null && model.workers() > 0;
    if (!chooses) {
      return append(request, connection, identity);
    }
    return choices.join(
        request,
        chosen -> {
          if (!chosen.hasRank() && catalog.state().wouldTakeFinishedRank(request)) {
            requireHoldersAlive(request);
          }
          return append(chosen, connection, identity);
        });
  }

  /**
   * Has a new process ask again until all workers of its model have been heard from: it may be the
   * restart of one whose lease is not over yet.
   */
  private void requireHoldersAlive(JoinModelRequest request) {
    catalog.leadership().requireLeads();
    Collection<WorkerSession> holders = of(request.getModelId()).values();
    long now = nanos.getAsLong();
    synchronized (heartbeats) {
      long since = firstAsked.computeIfAbsent(request.getProcess(), _ -> now);
      if (firstAsked.size() > Limits.WORKERS) {
        firstAsked.pollFirstEntry();
      }
      for (WorkerSession holder : holders) {
        Lease lease = heartbeats.get(holder.getSession());
        boolean alive = lease != null && lease.heard && lease.since - since > 0;
        if (!alive && now - since < 1_000_000 * DOUBT_MILLIS) {
          throw new Refusal(
              Reason.UNAVAILABLE,
              "this worker may be the restart of rank %d, which has not been heard from yet: wait, or name the rank"
                  .formatted(holder.getRank()));
        }
      }
      firstAsked.remove(request.getProcess());
    }
  }

  private CompletableFuture<JoinModelResponse> append(
      JoinModelRequest request, int connection, String identity) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder().setJoinModel(request);
    if (catalog.state().formatLevel() < FormatLevel.REJOINS) {
      command.getJoinModelBuilder().clearReplaces();
    }
    return catalog
        .append(
            command
                .setNewSession(
                    catalog.state().newSession(connection).toBuilder().setIdentity(identity))
                .build())
        .thenApply(
            reply -> {
              renew(reply.getJoined().getSession()); // that of a repeated request has run
              return reply.getJoined();
            });
  }

  private void renew(long session) {
    synchronized (heartbeats) {
      heartbeats.put(session, new Lease(nanos.getAsLong(), true));
    }
  }

  /** Renews a lease; this server must lead the catalog. */
  public HeartbeatResponse heartbeat(long session, List<WorkerReport> reported) {
    catalog.leadership().requireLeads();
    WorkerSession worker = require(session);
    renew(session);
    WorkerReports.check(reported); // the worker is alive, whatever it reports
    synchronized (heartbeats) {
      reports.add(session, reported);
    }
    return HeartbeatResponse.newBuilder().setLeaseMs(worker.getLeaseMs()).build();
  }

  /**
   * Ends a session. A worker may still finish when its lease is over, until its rank has another.
   *
   * @param finished whether its rank makes no more steps, so that the others go on without it
   * @param lastStep of a rank that has finished; 0: unknown
   */
  public CompletableFuture<?> end(long session, boolean finished, long lastStep) {
    EndSession.Builder end = EndSession.newBuilder().setFinished(finished).setLastStep(lastStep);
    WorkerSession worker = catalog.state().worker(session);
    if (finished && worker != null && !worker.getAlone()) {
      emptyEpochs.forget(worker.getModelId());
    }
    CompletableFuture<?> ended = endLive(session, end);
    return finished ? ended.thenCompose(_ -> finishLost(session, end)) : ended;
  }

  /** Ends the session of a worker that has finished without making a step. */
  public CompletableFuture<?> finishWithoutSteps(long session, long lastStep) {
    EndSession.Builder end = EndSession.newBuilder().setFinished(true).setLastStep(lastStep);
    List<RankRounds> job = catalog.state().ranksBeside(session);
    for (RankRounds rank : job) {
      if (rank.session() == session && rank.process() != 0) {
        StoredModel model = catalog.state().byId(rank.model());
        boolean lockstep =
            model == null
                || model.inspect(one -> one.getSpec().getConsistency() == Consistency.BSP);
        end.setRounds(emptyEpochs.close(rank, lastStep, lockstep, job) - 1);
      }
    }
    return endLive(session, end).thenCompose(_ -> finishLost(session, end));
  }

  /** Marks the rank of a lost worker as finished, by a session that joins and leaves for it. */
  private CompletableFuture<?> finishLost(long session, EndSession.Builder end) {
    CatalogWorker lost = catalog.state().lostWorker(session);
    if (lost == null) {
      return CompletableFuture.completedFuture(null);
    }
    // RANK_TAKEN would tell the worker that its rank has a successor.
    if (of(lost.getSession().getModelId()).values().stream().anyMatch(WorkerSession::getAlone)) {
      throw new Refusal(
          Reason.UNAVAILABLE, "the model is being written: a rank can finish when that has ended");
    }
    CatalogCommand.Builder join = CatalogCommand.newBuilder();
    join.setNewSession(catalog.state().newSession(0).toBuilder().setIdentity(STAND_IN))
        .getJoinModelBuilder()
        .setModelId(lost.getSession().getModelId())
        .setRank(lost.getSession().getRank())
        .setLabel(lost.getSession().getLabel())
        .setProcess(lost.getProcess())
        .setKeepHolder(true);
    end.setRounds(lost.getRounds());
    return catalog
        .append(join.build())
        .thenCompose(reply -> endLive(reply.getJoined().getSession(), end));
  }

  /** Logs the end of a session, if it is a live worker's. */
  private CompletableFuture<?> endLive(long session, EndSession.Builder end) {
    CatalogState state = catalog.state();
    CompletableFuture<Void> known =
        state.worker(session) == null ? catalog.fence() : CompletableFuture.completedFuture(null);
    return known.thenCompose(
        upToDate -> {
          if (state.worker(session) == null) {
            return CompletableFuture.completedFuture(null);
          }
          CatalogCommand.Builder command = CatalogCommand.newBuilder();
          command.setEndSession(end.setSession(session));
          return catalog.append(command.build());
        });
  }

  /**
   * Live workers of a model, or of all for 0, with the ages of their heartbeats.
   *
   * @param withReports also with what they have reported
   */
  public List<WorkerSession> sessions(long modelId, boolean withReports, LongPredicate ofModels) {
    if (!catalog.leadership().leads()) {
      return List.of();
    }
    long now = nanos.getAsLong();
    Map<Long, Boolean> asked = new HashMap<>();
    List<WorkerSession> live =
        (modelId == 0 ? catalog.state().workers() : of(modelId).values())
            .stream()
                .filter(worker -> asked.computeIfAbsent(worker.getModelId(), ofModels::test))
                .toList();
    List<WorkerSession> shown = new ArrayList<>();
    for (WorkerSession worker : live) {
      WorkerSession.Builder one = worker.toBuilder();
      synchronized (heartbeats) { // not around the loop: heartbeats would wait for it
        long last = heartbeats.getOrDefault(worker.getSession(), new Lease(now, false)).since;
        one.setHeartbeatAgeMs(Math.max(0, now - last) / 1_000_000);
        one.addAllReports(withReports ? reports.of(worker.getSession()) : List.of());
      }
      shown.add(one.setLabel(shortened(worker.getLabel(), LABELS_BYTES / live.size())).build());
    }
    shown.sort(Comparator.comparing(WorkerSession::getSession, Long::compareUnsigned));
    return List.copyOf(shown);
  }

  private static String shortened(String label, int bytes) {
    if (bytes >= Limits.NAME_BYTES) {
      return label;
    }
    CharBuffer rest = CharBuffer.wrap(label);
    var _ = StandardCharsets.UTF_8.newEncoder().encode(rest, ByteBuffer.allocate(bytes), true);
    return rest.hasRemaining() ? label.substring(0, rest.position()) + "…" : label;
  }

  /** Ends the sessions whose leases have expired, if this server leads the catalog. */
  public void sweep() {
    noteGone();
    Leadership leadership = catalog.leadership();
    if (!leadership.leads()) {
      return;
    }
    for (WorkerSession worker : expired(leadership.term())) {
      long session = worker.getSession();
      if (!expiring.add(session)) {
        continue;
      }
      logger.warn(
          "rank {} of model {} ({}, session {}): no heartbeat for {} ms, its session ends",
          worker.getRank(),
          nameOf(worker.getModelId()),
          worker.getLabel(),
          Long.toUnsignedString(session),
          worker.getLeaseMs());
      var _ =
          CompletableFuture.completedFuture(session)
              .thenCompose(
                  _ -> end(session, catalog.state().workerIdentity(session).equals(STAND_IN), 0))
              .whenComplete((_, _) -> expiring.remove(session))
              .exceptionally(
                  failure -> {
                    logger.info(
                        "session {} did not end yet: {}",
                        Long.toUnsignedString(session),
                        failure.getMessage());
                    return null;
                  });
    }
  }

  private String nameOf(long modelId) {
    StoredModel model = catalog.state().byId(modelId);
    return model == null ? String.valueOf(modelId) : model.name();
  }

  /** Live workers without a heartbeat for longer than their leases. */
  private List<WorkerSession> expired(long term) {
    long now = nanos.getAsLong();
    synchronized (heartbeats) {
      if (term != leaseTerm) {
        heartbeats.clear();
        leaseTerm = term;
      }
      Collection<WorkerSession> live = catalog.state().workers();
      Set<Long> sessions = live.stream().map(WorkerSession::getSession).collect(Collectors.toSet());
      heartbeats.keySet().retainAll(sessions);
      reports.retain(sessions);
      return live.stream()
          .filter(
              worker -> {
                Lease last = heartbeats.putIfAbsent(worker.getSession(), new Lease(now, false));
                return last != null && now - last.since > 1_000_000L * worker.getLeaseMs();
              })
          .toList();
    }
  }
}
