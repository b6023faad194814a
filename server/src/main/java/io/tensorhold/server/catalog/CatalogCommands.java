package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.AccessRules;
import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PauseEvictionRequest;
import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.SetOptimizerRequest;
import io.tensorhold.proto.v1.TagVersionRequest;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RefusedModel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogModel;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.catalog.log.NewSession;
import org.jspecify.annotations.Nullable;

/**
 * The commands of the catalog's log. Each is validated first, and refused only then, so that it can
 * also be validated before it is logged.
 *
 * <p>The parts of the state are guarded by the lock. One thread at a time changes them, and does
 * under the lock only what takes no longer for a large model than for a small one.
 */
final class CatalogCommands {
  /** What clusters with servers of the first release don't take. */
  static final String HYPER = "changed hyper-parameters";

  /** Estimated bytes of the heap for a live worker. */
  static final long WORKER_BYTES = 1024;

  private final Object lock;
  private final ClusterMembers members;
  private final ModelTable models;
  private final WorkerSessions workers;
  private final SessionNumbers sessions;
  private final ModelVersions versions;
  private final Deletions deletions = new Deletions();
  private long lastModel;
  private long lastParameter;
  private volatile AccessTable access = new AccessTable(AccessRules.getDefaultInstance());

  /** The change of a valid command. */
  interface Change {
    void apply(CatalogReply.Builder reply);
  }

  /**
   * A valid command that has changed nothing yet.
   *
   * @param heldBytes estimated bytes that it adds to the catalog's memory
   * @param change to be applied under the lock, before another command is validated
   */
  record Plan(long heldBytes, Change change) {
    static Plan of(Change change) {
      return new Plan(0, change);
    }
  }

  CatalogCommands(
      Object lock,
      ClusterMembers members,
      ModelTable models,
      WorkerSessions workers,
      SessionNumbers sessions,
      ModelVersions versions) {
    this.lock = lock;
    this.members = members;
    this.models = models;
    this.workers = workers;
    this.sessions = sessions;
    this.versions = versions;
  }

  /**
   * Validates a command.
   *
   * @param atIndex its index in the log, or the next one if it is not logged yet
   * @param logged whether it is in the log; checks that came with later releases are for new ones
   * @throws Refusal if it is invalid, and changes nothing
   */
  Plan plan(CatalogCommand command, long atIndex, boolean logged) {
    if (command.hasCreate()) {
      return create(command.getCreate(), command.getOwner(), atIndex, logged);
    }
    if (command.hasTakenOver()) {
      return takenOver(command.getTakenOver(), atIndex);
    }
    if (command.hasSetOptimizer()) {
      return setOptimizer(command.getSetOptimizer(), atIndex, logged);
    }
    synchronized (lock) {
      return switch (command.getCommandCase()) {
        case FOUND -> Plan.of(reply -> members.found(command.getFound(), atIndex));
        case PUBLISH -> publish(command.getPublish().getModelId(), atIndex);
        case DELETE -> delete(command.getDelete(), logged);
        case PAUSE_EVICTION -> pause(command.getPauseEviction());
        case FREED -> Plan.of(reply -> models.remove(command.getFreed().getModelId()));
        case JOIN_MODEL -> join(command.getJoinModel(), command.getNewSession(), atIndex, logged);
        case END_SESSION -> {
          CatalogCommand.EndSession end = command.getEndSession();
          yield Plan.of(reply -> workers.end(end.getSession(), end.getFinished()));
        }
        case OPEN_SESSION -> Plan.of(reply -> reply.setId(open(command.getNewSession())));
        case JOIN -> members.join(command.getJoin(), atIndex);
        case PLACE -> Plan.of(reply -> members.place(command.getPlace(), atIndex));
        case REPLACE -> members.replace(command.getReplace(), atIndex);
        case SEAL -> seal(command.getSeal(), logged);
        case SEALED -> versions.sealed(command.getSealed());
        case DROP_VERSION -> drop(command.getDropVersion());
        case TAG_VERSION -> tag(command.getTagVersion(), logged);
        case RENAME_MODEL -> rename(command.getRenameModel(), atIndex, logged);
        case VERSION_FREED ->
            Plan.of(reply -> versions.freed(command.getVersionFreed().getVersion()));
        case REMOVE -> members.remove(command.getRemove().getServerId(), atIndex);
        case DRAIN -> members.drain(command.getDrain(), atIndex);
        case UPGRADE -> Plan.of(reply -> members.upgrade(command.getUpgrade()));
        case CHANGE_ACCESS -> changeAccess(command.getChangeAccess(), logged);
        case CREATE, TAKEN_OVER, SET_OPTIMIZER, COMMAND_NOT_SET ->
            throw new Refusal(Reason.REQUEST_INVALID, "an unknown command in the catalog's log");
      };
    }
  }

  private Plan changeAccess(ChangeAccessRequest request, boolean logged) {
    if (!logged) {
      int level = AccessTable.level(request);
      members.requireLevel(
          level, level == FormatLevel.RELEASE_0_2 ? "access control" : "a grant to back up");
    }
    AccessTable changed = access.with(request);
    return new Plan(
        Math.max(0, changed.heldBytes() - access.heldBytes()), reply -> access = changed);
  }

  /** Who may do what. Does not take the lock. */
  AccessTable access() {
    return access;
  }

  private Plan create(CreateModelRequest request, String owner, long atIndex, boolean logged) {
    ModelSpec spec = ModelCheck.complete(Forks.unforked(request.getSpec()));
    if (!logged) {
      ModelCheck.checkFileNames(spec);
    }
    StoredModel existing;
    synchronized (lock) {
      existing = models.named(spec.getName());
    }
    if (existing != null) {
      boolean retry = request.getNonce() != 0 && existing.nonce() == request.getNonce();
      if (!retry) {
        requireReplaceable(existing, request, spec);
      }
      if (retry || (request.getLoading() && Forks.matches(existing, spec, request.getBase()))) {
        return Plan.of(reply -> reply.setModel(existing.stored()));
      }
    }
    Forks forks =
        request.hasBase()
            ? new Forks(
                spec,
                base(request.getBase()),
                request.getBase(),
                members.formatLevel() >= FormatLevel.RELEASE_0_3)
            : null;
    long id;
    long firstParameter;
    synchronized (lock) {
      id = lastModel + 1;
      firstParameter = lastParameter + 1;
    }
    CatalogModel.Builder made =
        CatalogModel.newBuilder()
            .setId(id)
            .setState(request.getLoading() ? ModelState.LOADING : ModelState.READY)
            .setCatalogIndex(atIndex)
            .setNonce(request.getNonce())
            .setOwner(owner);
    if (request.hasBase()) {
      made.setBase(request.getBase());
    }
    ModelSpec numbered =
        numbered(spec, firstParameter, forks, logged ? Long.MAX_VALUE : Limits.MODEL_BYTES);
    if (forks != null) {
      forks.requireInherited();
    }
    if (!logged && members.formatLevel() < FormatLevel.RELEASE_0_2) {
      FirstRelease.unknown(numbered)
          .ifPresent(what -> members.requireLevel(FormatLevel.RELEASE_0_2, what));
    }
    if (spec.hasQuorum()) {
      members.requireLevel(FormatLevel.ROUNDS, "the consistency QUORUM");
    }
    StoredModel model = StoredModel.of(made, numbered);
    synchronized (lock) {
      models.owned().require(access.limits(owner), model, existing);
    }
    return new Plan(
        model.heldBytes(),
        reply -> {
          if (existing != null) {
            models.put(existing.with(ModelState.DELETING));
            workers.endAllOf(existing.id());
            versions.dropAllOf(existing.id());
          }
          lastModel = id;
          lastParameter = firstParameter + spec.getParametersCount() - 1;
          models.put(model);
          reply.setModel(model.stored());
        });
  }

  /** A model can be replaced only while it is being loaded, by a request that may resume it. */
  private void requireReplaceable(
      StoredModel existing, CreateModelRequest request, ModelSpec spec) {
    boolean loaded = existing.state() != ModelState.LOADING;
    boolean known = request.getLoading() || members.formatLevel() >= FormatLevel.RELEASE_0_3;
    if (loaded || !request.getResume() || !known) {
      throw exists(
          spec.getName(),
          (loaded ? "" : " and is being loaded") + TableCheck.difference(existing, spec));
    }
  }

  /**
   * Sets the ids and parents of a model's parameters.
   *
   * @param maxBytes limit of the resulting specification
   */
  private static ModelSpec numbered(
      ModelSpec spec, long first, @Nullable Forks forks, long maxBytes) {
    ModelSpec.Builder numbered = spec.toBuilder().clearParameters();
    long bytes = spec.getSerializedSize();
    for (ParameterSpec plain : spec.getParametersList()) {
      ParameterSpec.Builder parameter = plain.toBuilder();
      if (forks != null) {
        forks.inherit(parameter);
      }
      ParameterSpec complete = parameter.setId(first + numbered.getParametersCount()).build();
      numbered.addParameters(complete);
      bytes += complete.getSerializedSize() - plain.getSerializedSize();
      if (bytes > maxBytes) {
        throw Refusal.limit(
            "model-bytes",
            bytes,
            maxBytes,
            "bytes of a model's specification: value=%d limit=%d, which is what a message can have: give it fewer parameters, or shorter names");
      }
    }
    return numbered.build();
  }

  /** The specification of the version that a fork starts as. */
  private ModelSpec base(Base base) {
    StoredModel model;
    synchronized (lock) {
      model = requireReady(base.getModelId());
      versions.require(base.getModelId(), base.getVersion());
    }
    return model.decode().getSpec();
  }

  private Plan publish(long id, long atIndex) {
    StoredModel model = models.get(id);
    if (model == null || model.state() == ModelState.DELETING) {
      throw unknown("id " + RefusedModel.shown(id));
    }
    StoredModel ready =
        model.state() == ModelState.LOADING ? model.with(ModelState.READY, atIndex) : model;
    return Plan.of(
        reply -> {
          models.put(ready);
          reply.setModel(ready.stored());
        });
  }

  private Plan delete(DeleteModelRequest request, boolean logged) {
    Long deleted = deletions.repeated(request.getNonce());
    if (deleted != null) {
      return Plan.of(reply -> reply.setId(deleted));
    }
    StoredModel model = require(request.getName(), request.getLoading());
    long id = request.getModelId();
    boolean another = id != 0 && id != model.id();
    if (another && (!logged || members.formatLevel() >= FormatLevel.RELEASE_0_3)) {
      throw unknown(
          "the name %s and the id %s".formatted(quote(model.name()), RefusedModel.shown(id)));
    }
    if (!request.getFlatten()) {
      Forks.requireUnused("the model " + quote(request.getName()), models.forksOf(model));
    }
    return Plan.of(
        reply -> {
          models.put(model.with(ModelState.DELETING));
          workers.endAllOf(model.id());
          versions.dropAllOf(model.id());
          deletions.add(request.getNonce(), model.id());
          reply.setId(model.id());
        });
  }

  private Plan pause(PauseEvictionRequest request) {
    StoredModel model = require(request.getName(), false).withEvictionPaused(request.getPaused());
    return Plan.of(
        reply -> {
          models.put(model);
          reply.setModel(model.stored());
        });
  }

  /** Gives a model another name, and the one that has it now a third one. */
  private Plan rename(RenameModelRequest request, long atIndex, boolean logged) {
    if (!logged) {
      members.requireLevel(FormatLevel.RELEASE_0_3, "renaming a model");
    }
    StoredModel model = requireReady(request.getModelId());
    String name = request.getName();
    ModelCheck.checkName("model", name);
    StoredModel present = models.named(name);
    if (present == null || present.id() == model.id()) {
      StoredModel renamed = present == null ? model.named(name, atIndex) : model;
      return Plan.of(
          reply -> {
            putRenamed(renamed);
            reply.setModel(renamed.stored());
          });
    }
    String aside = request.getAside();
    if (aside.isEmpty() || present.state() != ModelState.READY) {
      throw exists(name, aside.isEmpty() ? "" : " and is being loaded");
    }
    ModelCheck.checkName("model", aside);
    StoredModel third = models.named(aside);
    if (third != null && third.id() != model.id()) {
      throw exists(aside, "");
    }
    StoredModel renamed = model.named(name, atIndex);
    StoredModel former = present.named(aside, atIndex);
    return Plan.of(
        reply -> {
          models.put(former);
          putRenamed(renamed);
          reply.setModel(renamed.stored());
        });
  }

  /** Streams keep a decision as long as the table of grants, which has the names of models. */
  private void putRenamed(StoredModel renamed) {
    models.put(renamed);
    access = new AccessTable(access.rules());
  }

  private static Refusal exists(String name, String how) {
    return new Refusal(
            Reason.MODEL_EXISTS,
            "a model named %s exists%s: choose another name, or delete it first"
                .formatted(quote(name), how))
        .with("model", name);
  }

  private Plan setOptimizer(SetOptimizerRequest request, long atIndex, boolean logged) {
    StoredModel model;
    synchronized (lock) {
      if (!logged) {
        members.requireLevel(FormatLevel.RELEASE_0_2, HYPER);
      }
      model = requireReady(request.getModelId());
    }
    StoredModel changed = model.with(request.getHyperList(), atIndex);
    return new Plan(
        Math.max(0, changed.heldBytes() - model.heldBytes()),
        reply -> {
          models.put(changed);
          reply.setModel(changed.stored());
        });
  }

  private Plan seal(CatalogCommand.Seal seal, boolean logged) {
    if (requireVersioned(seal.getModelId(), logged).tables() && !logged) {
      members.requireLevel(FormatLevel.RELEASE_0_2, "versions of tables");
    }
    Version former = versions.repeated(seal);
    return former == null
        ? new Plan(
            ModelVersions.bytesOf(seal.getName()), reply -> reply.setVersion(versions.begin(seal)))
        : Plan.of(reply -> reply.setVersion(former));
  }

  /**
   * A model that can be sealed: since release 0.3 also one that is being loaded, as by a restore.
   */
  private StoredModel requireVersioned(long id, boolean logged) {
    StoredModel model = models.get(id);
    boolean loading = model != null && model.state() == ModelState.LOADING;
    if (loading && !logged) {
      members.requireLevel(FormatLevel.RELEASE_0_3, "versions of a model that is being loaded");
    }
    return loading && members.formatLevel() >= FormatLevel.RELEASE_0_3 ? model : requireReady(id);
  }

  private StoredModel requireReady(long id) {
    StoredModel model = models.get(id);
    if (model == null || model.state() != ModelState.READY) {
      throw unknown("id " + Long.toUnsignedString(RefusedModel.shown(id)));
    }
    return model;
  }

  private Plan tag(TagVersionRequest request, boolean logged) {
    if (!logged) {
      members.requireLevel(FormatLevel.RELEASE_0_3, "tags of versions");
    }
    var _ = requireVersioned(request.getModelId(), logged);
    return versions.tag(request);
  }

  private Plan drop(CatalogCommand.DropVersion drop) {
    if (drop.getUnsealed() == 0) {
      Version version = versions.require(drop.getModelId(), drop.getName());
      versions.requireUntagged(version);
      if (!drop.getFlatten()) {
        Forks.requireUnused("the version " + quote(drop.getName()), models.forksOf(version));
      }
    }
    return Plan.of(reply -> reply.setVersion(versions.drop(drop)));
  }

  private Plan takenOver(CatalogCommand.TakenOver done, long atIndex) {
    StoredModel fork = models.get(done.getModelId());
    if (fork == null) {
      return Plan.of(reply -> {});
    }
    StoredModel changed = Forks.flattened(fork, done.getVersion(), atIndex);
    return Plan.of(reply -> models.put(changed));
  }

  private long open(NewSession how) {
    long session = sessions.next(how, false);
    sessions.opened(session);
    return session;
  }

  private Plan join(JoinModelRequest request, NewSession how, long atIndex, boolean logged) {
    if (request.getAlone() && !logged) {
      members.requireLevel(FormatLevel.RELEASE_0_3, "a worker that has a model alone");
    }
    StoredModel model = requireReady(request.getModelId());
    WorkerSession former = workers.repeated(request);
    int rank =
        former == null ? workers.rank(request, model, sessions.untagged(how)) : former.getRank();
    return new Plan(
        WORKER_BYTES,
        reply -> {
          WorkerSession worker = former;
          if (worker == null) {
            worker = workers.join(request, model, rank, sessions.next(how, true));
            sessions.opened(worker.getSession());
          }
          reply
              .getJoinedBuilder()
              .setSession(worker.getSession())
              .setRank(worker.getRank())
              .setWorkers(model.workers())
              .setLeaseMs(worker.getLeaseMs())
              .setCatalogIndex(atIndex);
        });
  }

  StoredModel require(String name, boolean loading) {
    StoredModel model = models.named(name);
    if (model == null) {
      throw unknown("the name " + quote(name));
    }
    if (model.state() == ModelState.LOADING && !loading) {
      throw new Refusal(
              Reason.MODEL_UNKNOWN, "the model %s is still being loaded".formatted(quote(name)))
          .with("model", name)
          .with("state", "LOADING");
    }
    return model;
  }

  private static Refusal unknown(String what) {
    return new Refusal(Reason.MODEL_UNKNOWN, "no model has " + what).with("model", what);
  }

  void write(CatalogSnapshot.Builder snapshot) {
    deletions.write(snapshot);
    snapshot.setLastModel(lastModel).setLastParameter(lastParameter);
    if (access.initialized()) {
      snapshot.setAccess(access.rules());
    }
  }

  void restore(CatalogSnapshot snapshot) {
    deletions.restore(snapshot);
    lastModel = snapshot.getLastModel();
    lastParameter = snapshot.getLastParameter();
    access = new AccessTable(snapshot.getAccess());
  }
}
