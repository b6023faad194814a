package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.AccessRules;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.PauseEvictionRequest;
import io.tensorhold.proto.v1.PublishModelRequest;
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
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.catalog.log.NewSession;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import java.util.List;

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

  private final Object lock;
  private final ClusterMembers members;
  private final ModelTable models;
  private final WorkerSessions workers;
  private final SessionNumbers sessions;
  private final ModelVersions versions;
  private final Editions editions;
  private final Deletions deletions = new Deletions();
  private final ModelCreation creation;
  private final ShardRecords records;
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
    this.records = new ShardRecords(members, models, versions);
    this.editions = new Editions(models, versions, workers);
    this.creation = new ModelCreation(lock, members, models, versions, editions, records);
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
      return creation.plan(command.getCreate(), command.getOwner(), access, atIndex, logged);
    }
    if (command.hasTakenOver()) {
      return takenOver(command.getTakenOver(), atIndex);
    }
    if (command.hasSetOptimizer()) {
      return setOptimizer(command.getSetOptimizer(), atIndex, logged);
    }
    synchronized (lock) {
      return switch (command.getCommandCase()) {
        case FOUND -> Plan.of(reply -> found(command.getFound(), atIndex));
        case PUBLISH -> publish(command.getPublish(), atIndex, logged);
        case DELETE -> delete(command.getDelete(), atIndex, logged);
        case PAUSE_EVICTION -> pause(command.getPauseEviction());
        case FREED -> Plan.of(reply -> freed(command.getFreed().getModelId()));
        case JOIN_MODEL -> join(command.getJoinModel(), command.getNewSession(), atIndex, logged);
        case END_SESSION -> Plan.of(reply -> workers.end(command.getEndSession()));
        case OPEN_SESSION -> Plan.of(reply -> reply.setId(open(command.getNewSession())));
        case JOIN -> members.join(command.getJoin(), atIndex);
        case PLACE -> Plan.of(reply -> members.place(command.getPlace(), atIndex));
        case REPLACE -> members.replace(command.getReplace(), atIndex);
        case SEAL -> seal(command.getSeal(), logged);
        case SEALED -> versions.sealed(command.getSealed());
        case DROP_VERSION -> drop(command.getDropVersion(), logged);
        case TAG_VERSION -> tag(command.getTagVersion(), atIndex, logged);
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
          level,
          level == FormatLevel.RELEASE_0_2
              ? "access control"
              : request.getAdd().getName().contains(" ")
                  ? "a name with spaces"
                  : "a grant to back up");
    }
    AccessTable changed = access.with(request);
    if (!logged) {
      changed.requireUsableNames(request);
    }
    // The table has a limit of its own: whoever fills the catalog must not block tokens and limits.
    return Plan.of(reply -> access = changed);
  }

  /** Who may do what. Does not take the lock. */
  AccessTable access() {
    return access;
  }

  /** Estimated bytes of the heap for access, and in the shards. */
  long heldBytes() {
    return access.heldBytes() + records.heldBytes();
  }

  private void freed(long model) {
    models.remove(model);
    records.freed(model);
  }

  private void found(CatalogCommand.Found found, long atIndex) {
    members.found(found, atIndex);
    creation.countFrom(found.getLastModel());
  }

  private Plan publish(PublishModelRequest request, long atIndex, boolean logged) {
    long id = request.getModelId();
    StoredModel model = models.get(id);
    if (model == null || model.state() == ModelState.DELETING) {
      throw ModelTable.unknown("id " + RefusedModel.shown(id));
    }
    if (model.next()) {
      if (!logged) { // other models may have grown since it was created
        models.owned().require(access.limits(model.owner()), model, editions.named(model));
      }
      return editions.publish(model, request.getMain(), atIndex);
    }
    StoredModel ready =
        model.state() == ModelState.LOADING ? model.with(ModelState.READY, atIndex) : model;
    return Plan.of(
        reply -> {
          models.put(ready);
          reply.setModel(ready.stored());
        });
  }

  private Plan delete(DeleteModelRequest request, long atIndex, boolean logged) {
    Long deleted = deletions.repeated(request.getNonce());
    if (deleted != null) {
      return Plan.of(reply -> reply.setId(deleted));
    }
    StoredModel model = models.require(request.getName(), request.getLoading());
    long id = request.getModelId();
    if (request.getNextEdition()) {
      if (!logged) {
        members.requireLevel(FormatLevel.EDITIONS, "uploads");
      }
      StoredModel next = models.loading(model.name());
      if (next == null || !next.next() || next.id() != id) {
        throw ModelTable.unknown(model.name(), id);
      }
      Change deletion = delete(request, List.of(next)).change();
      return Plan.of(
          reply -> {
            deletion.apply(reply);
            models.put(model.frozen(false, atIndex));
          });
    }
    boolean another = id != 0 && id != model.id();
    if (another && (!logged || members.formatLevel() >= FormatLevel.RELEASE_0_3)) {
      throw ModelTable.unknown(model.name(), id);
    }
    if (!request.getFlatten()) {
      Forks.requireUnused("the model " + quote(request.getName()), editions.forksOf(model));
    }
    return delete(request, models.editions(model));
  }

  private Plan delete(DeleteModelRequest request, List<StoredModel> all) {
    return Plan.of(
        reply -> {
          all.forEach(editions::delete);
          deletions.add(request.getNonce(), all.getFirst().id());
          reply.setId(all.getFirst().id());
        });
  }

  private Plan pause(PauseEvictionRequest request) {
    StoredModel model =
        models.require(request.getName(), false).withEvictionPaused(request.getPaused());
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
    StoredModel model = editions.named(models.requireReady(request.getModelId()));
    String name = request.getName();
    ModelCheck.checkName("model", name);
    if (!logged && !request.getAside().isEmpty()) { // it enters the log even if it is not needed
      ModelCheck.checkName("model", request.getAside());
    }
    StoredModel present = models.named(name);
    if (present == null || present.id() == model.id()) {
      return renaming(
          List.of(), present == null ? editions.renamed(model, name, atIndex) : List.of(model));
    }
    String aside = request.getAside();
    if (aside.isEmpty() || present.state() != ModelState.READY) {
      throw ModelTable.exists(name, aside.isEmpty() ? "" : " and is being loaded");
    }
    long replaces = request.getReplaces();
    if (replaces != 0 && editions.find(present, replaces).id() != replaces) {
      throw new Refusal(
              Reason.MODEL_EXISTS,
              "another model has taken the name %s meanwhile, as by a rollback, and keeps it: repeat the change with one of its versions"
                  .formatted(quote(name)))
          .with("model", name);
    }
    ModelCheck.checkName("model", aside);
    StoredModel third = models.named(aside);
    if (third != null && third.id() != model.id()) {
      throw ModelTable.exists(aside, "");
    }
    return renaming(
        editions.renamed(present, aside, atIndex), editions.renamed(model, name, atIndex));
  }

  private Plan renaming(List<StoredModel> aside, List<StoredModel> renamed) {
    return Plan.of(
        reply -> {
          aside.forEach(models::put);
          renamed.forEach(models::put);
          // Streams keep a decision as long as the table of grants, which has the names of models.
          access = new AccessTable(access.rules());
          reply.setModel(renamed.getFirst().stored());
        });
  }

  private Plan setOptimizer(SetOptimizerRequest request, long atIndex, boolean logged) {
    StoredModel model;
    synchronized (lock) {
      if (!logged) {
        members.requireLevel(FormatLevel.RELEASE_0_2, HYPER);
      }
      model = models.requireReady(request.getModelId());
    }
    long maxBytes = logged ? Long.MAX_VALUE : Limits.MODEL_BYTES;
    StoredModel changed = model.with(request.getHyperList(), atIndex, maxBytes);
    return new Plan(
        Math.max(0, changed.heldBytes() - model.heldBytes()),
        reply -> {
          models.put(changed);
          reply.setModel(changed.stored());
        });
  }

  private Plan seal(CatalogCommand.Seal seal, boolean logged) {
    StoredModel model = requireVersioned(seal.getModelId(), logged);
    if (model.tables() && !logged) {
      members.requireLevel(FormatLevel.RELEASE_0_2, "versions of tables");
    }
    if (model.replaced() && !BackupVersion.is(seal.getName())) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "the model %s has another commit since it was opened: open it again to seal it"
              .formatted(quote(model.name())));
    }
    if (seal.hasCommit() && !model.next()) {
      throw new Refusal(Reason.REQUEST_INVALID, "a commit is for an edition that is being loaded");
    }
    Version former = versions.repeated(seal);
    if (former == null && !logged) {
      if (BackupVersion.is(seal.getName())) {
        versions.requireFewBackups(model);
      } else {
        versions.requireWhole(model);
      }
    }
    return former == null
        ? new Plan(
            ModelVersions.bytesOf(seal.getName())
                + 2L * seal.getCommit().getSerializedSize()
                + records.addedBySeal(model.id()),
            reply -> reply.setVersion(versions.begin(seal, members.formatLevel())))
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
    return loading && members.formatLevel() >= FormatLevel.RELEASE_0_3
        ? model
        : models.requireReady(id);
  }

  private Plan tag(TagVersionRequest request, long atIndex, boolean logged) {
    if (!logged) {
      members.requireLevel(FormatLevel.RELEASE_0_3, "tags of versions");
    }
    var _ = requireVersioned(request.getModelId(), logged);
    return editions.tag(request, atIndex);
  }

  private Plan drop(CatalogCommand.DropVersion drop, boolean logged) {
    if (drop.getUnsealed() != 0) {
      return Plan.of(reply -> reply.setVersion(versions.drop(drop)));
    }
    StoredModel model = models.get(drop.getModelId());
    if (!logged && model != null && model.state() == ModelState.DELETING) {
      // A deleted edition leads to the versions of the others, but keeps its name, and so its
      // grants, when they are renamed.
      throw ModelTable.unknown("id " + RefusedModel.shown(model.id()));
    }
    Version version = versions.require(drop.getModelId(), drop.getName());
    versions.requireUntagged(version);
    if (!drop.getFlatten()) {
      Forks.requireUnused("the version " + quote(drop.getName()), editions.forksOf(version));
    }
    return Plan.of(
        reply -> {
          reply.setVersion(versions.drop(drop));
          editions.dropped(version);
        });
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
    StoredModel model = models.requireReady(request.getModelId());
    if (model.readOnly()) {
      throw StoredModel.readOnlyRefusal(model.name());
    }
    WorkerSession former = workers.repeated(request);
    if (!logged && former != null && former.getModelId() != model.id()) {
      throw new Refusal(
          Reason.REQUEST_INVALID, "the nonce is that of another model's worker: draw a new one");
    }
    int rank =
        former == null ? workers.rank(request, model, sessions.untagged(how)) : former.getRank();
    if (!logged && !(request.getAlone() && request.getLabel().startsWith(LoadTags.WORKER_LABEL))) {
      versions.requireWhole(model);
    }
    return new Plan(
        CatalogState.WORKER_BYTES + records.addedByJoin(model.id(), rank),
        reply -> {
          WorkerSession worker = former;
          reply.getJoinedBuilder().setFinishedAtStart(workers.finishedAtStart(request, rank));
          if (worker == null) {
            worker =
                workers.join(
                    request,
                    model,
                    rank,
                    sessions.next(how, true),
                    how.getIdentity(),
                    members.formatLevel());
            sessions.opened(worker.getSession());
            records.joined(model.id(), rank);
          }
          reply
              .getJoinedBuilder()
              .setSession(worker.getSession())
              .setRank(worker.getRank())
              .setWorkers(model.workers())
              .setLeaseMs(worker.getLeaseMs())
              .setFinishedStep(workers.finishedStep(worker.getSession()))
              .setCatalogIndex(atIndex);
        });
  }

  /** The model of a name, or the edition of it that has an id. */
  StoredModel require(String name, boolean loading, long edition) {
    return editions.find(models.require(name, loading), edition);
  }

  void write(CatalogSnapshot.Builder snapshot) {
    deletions.write(snapshot);
    records.write(snapshot);
    creation.write(snapshot);
    if (access.initialized()) {
      snapshot.setAccess(access.rules());
    }
  }

  void restore(CatalogSnapshot snapshot) {
    deletions.restore(snapshot);
    records.restore(snapshot);
    creation.restore(snapshot);
    access = new AccessTable(snapshot.getAccess());
  }
}
