package io.tensorhold.server.catalog;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.ListModelsRequest;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.VersionState;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.catalog.log.CatalogWorker;
import io.tensorhold.server.catalog.log.NewSession;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.OptionalInt;
import java.util.OptionalLong;
import java.util.Set;
import java.util.function.Function;
import java.util.function.IntPredicate;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;

/**
 * The replicated state of the catalog: servers and placement, models and their versions, sessions.
 *
 * <p>All of it is in memory. {@link #apply} depends on the state and the command alone.
 * Thread-safe: methods are atomic, and none holds the lock for longer with a large model than with
 * a small one, since specifications are validated and built outside of it.
 */
public final class CatalogState {
  /** Estimated bytes of the heap for a live worker whose rank its model has had before. */
  public static final long WORKER_BYTES = 1024;

  private static final int FORMAT = 1;

  /** Held while a command is applied. */
  private final Object applying = new Object();

  /**
   * Held to validate a command that builds or decodes a specification, so that many clients take
   * the heap of one. The size of a request does not bound that: a short one can fork a large model.
   */
  private final Object validating = new Object();

  private final ClusterMembers members = new ClusterMembers();
  private final ModelTable models = new ModelTable();
  private final WorkerSessions workers = new WorkerSessions();
  private final ModelVersions versions = new ModelVersions(models::history);
  private final SessionNumbers sessions = new SessionNumbers();
  private final CatalogCommands commands =
      new CatalogCommands(this, members, models, workers, sessions, versions);
  private long term;
  private volatile long index = -1;

  /** Applies a command of the log. One that is refused changes nothing; the reply tells why. */
  public CatalogReply apply(long atTerm, long atIndex, CatalogCommand command) {
    CatalogReply.Builder reply = CatalogReply.newBuilder();
    synchronized (applying) {
      if (atIndex <= index) {
        return reply.build();
      }
      try {
        CatalogCommands.Plan plan = commands.plan(command, atIndex, true);
        synchronized (this) {
          plan.change().apply(reply);
          advance(atTerm, atIndex); // last: who reads the index finds the change
        }
      } catch (Refusal e) {
        advance(atTerm, atIndex);
        reply
            .clear()
            .getRefusedBuilder()
            .setReason(e.reason().name())
            .setMessage(e.text())
            .putAllDetails(e.details());
      }
    }
    return reply.build();
  }

  /**
   * Validates a command that is not in the log yet.
   *
   * @return estimated bytes that it adds to the catalog's memory
   * @throws Refusal if it would be refused now, or its result would not fit a message to a client
   */
  public long check(CatalogCommand command) {
    ClusterMembers.checkNames(
        command.hasReplace() ? command.getReplace().getServer() : command.getJoin());
    if (command.hasCreate() || command.hasSetOptimizer()) {
      synchronized (validating) {
        return commands.plan(command, index + 1, false).heldBytes();
      }
    }
    return commands.plan(command, index + 1, false).heldBytes();
  }

  /** Advances the applied index, for an entry without a command. */
  public synchronized void advance(long atTerm, long atIndex) {
    if (atIndex > index) {
      term = atTerm;
      index = atIndex;
    }
  }

  /**
   * The model of a name, as clients see it.
   *
   * @param loading whether one that is still being loaded is asked for too
   * @throws Refusal MODEL_UNKNOWN
   */
  public Model find(String name, boolean loading) {
    return require(name, loading, 0).decode();
  }

  /** The same as {@link StoredModel#encoded}, of the edition that has an id if there is that. */
  public Model describe(String name, boolean loading, long edition) {
    return require(name, loading, edition).encoded();
  }

  private synchronized StoredModel require(String name, boolean loading, long edition) {
    return commands.require(name, loading, edition);
  }

  /** The model of an id in any state; null if there is none. Does not take the lock. */
  public @Nullable StoredModel byId(long id) {
    return models.get(id);
  }

  /** The model that has a name now, in any state; null if there is none. */
  public synchronized @Nullable StoredModel named(String name) {
    return models.named(name);
  }

  /** The model or edition that is being loaded under a name; null if there is none. */
  public synchronized @Nullable StoredModel loading(String name) {
    return models.loading(name);
  }

  /** A page of the list of those models whose names meet a condition. */
  public synchronized ListModelsResponse list(ListModelsRequest request, Predicate<String> listed) {
    return models.list(request, listed);
  }

  /**
   * The part of a command to open a session or join a worker that the leader sets. Servers of the
   * first release, while there may be some, count sessions from 1.
   */
  public synchronized NewSession newSession(int client) {
    return members.formatLevel() < FormatLevel.RELEASE_0_2
        ? NewSession.getDefaultInstance()
        : sessions.prepare(client);
  }

  /** Whether a session with this number was ever opened, as far as this replica knows. */
  public synchronized boolean hasSession(long session) {
    return sessions.has(session);
  }

  /** Whether no session can have this number, even one that this replica does not know yet. */
  public synchronized boolean impossibleSession(long session) {
    return sessions.impossible(session);
  }

  /** Who has joined as a live worker; empty if there is none, or was no access control. */
  public synchronized String workerIdentity(long session) {
    return workers.identity(session);
  }

  /** The live worker with a session's number; null if there is none. */
  public synchronized @Nullable WorkerSession worker(long session) {
    return workers.live(session);
  }

  /**
   * The worker whose session has ended before it had finished, while its rank has had no other;
   * null if there is none.
   */
  public synchronized @Nullable CatalogWorker lostWorker(long session) {
    return workers.lost(session);
  }

  /** See {@link WorkerSessions#outlived}. */
  public synchronized OptionalLong outlived(JoinModelRequest request) {
    return workers.outlived(request);
  }

  /** The known ranks of the model that a worker trains, with its own; empty if it is not live. */
  public synchronized List<RankRounds> ranksBeside(long session) {
    WorkerSession worker = workers.live(session);
    return worker == null ? List.of() : workers.rounds(worker.getModelId());
  }

  /** Whether a request of a new process would get another's rank, beside live workers. */
  public synchronized boolean wouldTakeFinishedRank(JoinModelRequest request) {
    return workers.wouldTakeFinishedRank(request);
  }

  /**
   * The rank for a request that names none of a fixed number; empty: the lowest free one.
   *
   * @param offered the ranks that it may get
   */
  public synchronized OptionalInt missingRank(JoinModelRequest request, IntPredicate offered) {
    StoredModel model = byId(request.getModelId());
    return workers.missingRank(request, model == null ? 0 : model.workers(), offered);
  }

  /** Whether a worker's session has ended; of plain numbers only the latest are known. */
  public synchronized boolean ended(long session) {
    return sessions.reached(session) && workers.ended(session);
  }

  /** Whether this replica has come as far as the opening of a session. */
  public synchronized boolean reached(long session) {
    return sessions.reached(session);
  }

  /** Whether a session that this replica knows has no live worker. */
  public synchronized boolean withoutWorker(long session) {
    return sessions.reached(session) && workers.live(session) == null;
  }

  /** Live workers of a model, by rank. */
  public synchronized Map<Integer, WorkerSession> workers(long modelId) {
    return workers.ranks(modelId);
  }

  /** By model, ranks whose workers are gone before all have finished. Does not take the lock. */
  public Map<Long, Map<Integer, GoneRank>> goneRanks() {
    return workers.gone();
  }

  /** The session that last joined a model without workers; 0: unknown. */
  public long firstSession(long modelId) {
    return workers.firstSession(modelId);
  }

  /** Whether a load with another session has a model alone. Does not take the lock. */
  public boolean isLoadedByOther(long modelId, long session) {
    return workers.isLoadedByOther(modelId, session);
  }

  /** Whether a load has written a part of a model. Does not take the lock. */
  public boolean isPartlyLoaded(long modelId) {
    return versions.isUnfinished(modelId);
  }

  /** Refuses such a model. */
  public synchronized void requireWhole(StoredModel model) {
    versions.requireWhole(model);
  }

  /** All live workers. */
  public synchronized Collection<WorkerSession> workers() {
    return workers.all();
  }

  /** Deleted models whose blocks can be freed, since no fork reads them any more. */
  public synchronized List<StoredModel> deleting() {
    return models.unread();
  }

  /** By each deleted model that forks still read, all versions that these depend on. */
  public synchronized Map<StoredModel, Set<Long>> readVersionsOfDeleted() {
    return models.readVersionsOfDeleted();
  }

  /** Deleted versions whose blocks can be freed, since no fork reads them any more. */
  public synchronized List<Version> deletingVersions() {
    return versions.in(VersionState.VERSION_DELETING).stream()
        .filter(version -> models.forksOf(version).isEmpty())
        .toList();
  }

  /** Forks of deleted versions that are to be flattened, in this order on each shard. */
  public synchronized List<PendingFlatten> pendingFlattens() {
    return models.pendingFlattens(versions.in(VersionState.VERSION_DELETING));
  }

  /** Whether tombstones of a model's tables hide rows of others; see {@link ModelTable}. */
  public synchronized boolean hidesRows(StoredModel model) {
    return models.hidesRows(model);
  }

  /** Models that can be trained. */
  public synchronized List<StoredModel> ready() {
    return models.sorted().stream().filter(m -> m.state() == ModelState.READY).toList();
  }

  /** All models, in any state. */
  public synchronized Collection<StoredModel> all() {
    return models.sorted();
  }

  /** Reads the versions of models under the lock. */
  public synchronized <T> T versions(Function<ModelVersions, T> read) {
    return read.apply(versions);
  }

  /** The cluster's map without leaders; its cluster id is empty before the first command. */
  public synchronized ClusterMap map() {
    return members.map();
  }

  /**
   * Refuses changed hyper-parameters while there may be servers that can't read them in a log. Does
   * not take the lock, since every gradient with such asks.
   *
   * @throws io.tensorhold.server.base.Refusal REQUEST_INVALID
   */
  public void requireHyperReadable() {
    members.requireLevel(FormatLevel.RELEASE_0_2, CatalogCommands.HYPER);
  }

  /**
   * The cluster's {@link FormatLevel}, as far as this replica has applied the log: a server may
   * write what comes with this level and lower ones. It never falls while the server runs. Reads a
   * volatile field, without the lock, so that every push can ask.
   */
  public int formatLevel() {
    return members.formatLevel();
  }

  /** The secret of calls between servers; empty if there is none yet. See {@link ClusterSecret}. */
  public synchronized ByteString secret() {
    return members.secret();
  }

  /** Who may do what. Does not take the lock, since every request asks. */
  public AccessTable access() {
    return commands.access();
  }

  /** The models of each identity that has created some under access control. */
  public synchronized Map<String, OwnedModels.Total> ownedModels() {
    return models.owned().totals();
  }

  /** Index of the last entry applied; −1 before the first. Reads that follow see its change. */
  public long appliedIndex() {
    return index;
  }

  /** Estimated bytes of the heap for all of it. */
  public synchronized long heldBytes() {
    return models.heldBytes() + versions.heldBytes() + commands.heldBytes() + workers.heldBytes();
  }

  /** A snapshot at one index. It shares the specifications, and so takes little memory. */
  public synchronized CatalogSnapshot snapshot() {
    CatalogSnapshot.Builder snapshot = CatalogSnapshot.newBuilder();
    workers.write(snapshot);
    sessions.write(snapshot);
    members.write(snapshot);
    versions.write(snapshot);
    commands.write(snapshot);
    models.sorted().forEach(model -> snapshot.addModels(model.stored()));
    return snapshot.setFormat(FORMAT).setTerm(term).setIndex(index).build();
  }

  /** Replaces the state by a snapshot. */
  public void restore(CatalogSnapshot snapshot) {
    if (snapshot.getFormat() != FORMAT) {
      throw new IllegalStateException(
          "catalog snapshot: format=%d known=%d; a newer Tensorhold wrote it"
              .formatted(snapshot.getFormat(), FORMAT));
    }
    synchronized (applying) {
      synchronized (this) {
        members.restore(snapshot);
        models.restore(snapshot);
        workers.restore(snapshot);
        sessions.restore(snapshot);
        versions.restore(snapshot);
        commands.restore(snapshot);
        term = snapshot.getTerm();
        index = snapshot.getIndex();
      }
    }
  }
}
