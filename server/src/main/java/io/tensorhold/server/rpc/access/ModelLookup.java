package io.tensorhold.server.rpc.access;

import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.catalog.log.CatalogWorker;
import io.tensorhold.wire.LoadTags;
import org.jspecify.annotations.Nullable;

/** The models and sessions that requests name by number, as this server's catalog has them. */
record ModelLookup(CatalogState catalog) {
  /** The name of a model, deleted or not; null if there is none with the id. */
  @Nullable String name(long id) {
    StoredModel model = catalog.byId(id);
    return model == null ? null : model.name();
  }

  /** Whether a caller has a permission for the model with an id; false if there is none. */
  boolean may(Principal caller, Permission permission, long id) {
    String name = name(id);
    return name != null && caller.may(permission, name);
  }

  /** Whether a caller may read the ancestors of its base that an edition may begin with. */
  boolean mayReadShortcuts(Principal caller, CreateModelRequest edition) {
    StoredModel base = catalog.byId(edition.getBase().getModelId());
    return base != null
        && base.shortcuts(edition.getSpec()).stream()
            .map(id -> catalog.versions(all -> all.modelOf(id)))
            .allMatch(model -> may(caller, Permission.READ, model));
  }

  /**
   * Whether a session is that of a live or lost worker that the caller can't speak for. That takes
   * a grant to push, and for another identity's worker or a load's one to manage.
   */
  boolean foreign(Principal caller, long session) {
    WorkerSession live = catalog.worker(session);
    CatalogWorker lost = live != null ? null : catalog.lostWorker(session);
    WorkerSession worker = lost == null ? live : lost.getSession();
    String holder = lost == null ? catalog.workerIdentity(session) : lost.getIdentity();
    boolean own = holder.isEmpty() || holder.equals(caller.name());
    boolean loads =
        live != null && live.getAlone() && live.getLabel().startsWith(LoadTags.WORKER_LABEL);
    return worker != null
        && !may(caller, own && !loads ? Permission.PUSH : Permission.MANAGE, worker.getModelId());
  }
}
