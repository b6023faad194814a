package io.tensorhold.server.rpc;

import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.DeleteModelResponse;
import io.tensorhold.proto.v1.DescribeModelRequest;
import io.tensorhold.proto.v1.KeepLoadingRequest;
import io.tensorhold.proto.v1.KeepLoadingResponse;
import io.tensorhold.proto.v1.ListModelsRequest;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.proto.v1.OpenSessionResponse;
import io.tensorhold.proto.v1.PauseEvictionRequest;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.PublishModelRequest;
import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.SetOptimizerRequest;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.catalog.log.NewSession;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Connections.Connection;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.peer.CatalogSync;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The Catalog service; the catalog's leader responds to every call. */
final class CatalogService extends CatalogGrpc.CatalogImplBase {
  private static final Logger log = LoggerFactory.getLogger(CatalogService.class);

  private final ServiceContext server;
  private final CatalogLog catalog;
  private final Errors errors;
  private final ModelLoaders loaders;
  private final CatalogSync sync;

  /** Ids of the large models whose hyper-parameters are being changed. */
  private final Set<Long> changingHyper = ConcurrentHashMap.newKeySet();

  CatalogService(ServiceContext server, CatalogSync sync) {
    this.server = server;
    this.sync = sync;
    this.catalog = server.node().catalog();
    this.errors = server.errors();
    this.loaders = new ModelLoaders(catalog, System::nanoTime);
  }

  @Override
  public void createModel(CreateModelRequest request, StreamObserver<Model> reply) {
    respondInTurn(
        reply,
        () ->
            loaders.create(
                request,
                Call.current().connection(),
                accepted -> change(command().setCreate(accepted).setOwner(owner()), "created")));
  }

  @Override
  public void keepLoading(KeepLoadingRequest request, StreamObserver<KeepLoadingResponse> reply) {
    Connection client = Call.current().connection();
    errors.respondNow(
        reply,
        () -> {
          catalog.leadership().requireLeads();
          boolean loading = loaders.renew(request, client);
          return KeepLoadingResponse.newBuilder().setLoading(loading).build();
        });
  }

  static int sessionGroup(AccessTable access) {
    return access.sessionGroup(Call.current().caller().name(), Call.current().connection().number);
  }

  /** The identity whose limits a new model counts for. */
  private String owner() {
    AccessTable access = catalog.state().access();
    String caller = Call.current().caller().name();
    return access.enforced() || access.named(caller) != null ? caller : "";
  }

  @Override
  public void publishModel(PublishModelRequest request, StreamObserver<Model> reply) {
    respondInTurn(reply, () -> change(command().setPublish(request), "published"));
  }

  @Override
  public void deleteModel(DeleteModelRequest request, StreamObserver<DeleteModelResponse> reply) {
    String client = client();
    errors.respond(
        reply,
        () ->
            catalog // even if the disk is full: deleting frees space
                .append(command().setDelete(request).build())
                .thenApply(
                    done -> {
                      log(request.getName(), done.getId(), "deleted", client);
                      return DeleteModelResponse.newBuilder().setModelId(done.getId()).build();
                    }));
  }

  @Override
  public void renameModel(RenameModelRequest request, StreamObserver<Model> reply) {
    respondInTurn(reply, () -> change(command().setRenameModel(request), "renamed"));
  }

  @Override
  public void pauseEviction(PauseEvictionRequest request, StreamObserver<Model> reply) {
    respondInTurn(
        reply,
        () -> {
          String what = request.getPaused() ? "no longer evicted from" : "evicted from again";
          return change(command().setPauseEviction(request), what);
        });
  }

  @Override
  public void setOptimizer(SetOptimizerRequest request, StreamObserver<Model> reply) {
    errors.respond(
        reply,
        () ->
            server
                .answers()
                .change(() -> changeHyper(request))
                // Pushes name the catalog index of their own handle, which is from before.
                .thenCompose(model -> sync.awaitOthers().thenApply(synced -> model)));
  }

  /** Changes are checked before the log: two at once could pass the model's size together. */
  private CompletableFuture<Model> changeHyper(SetOptimizerRequest request) {
    long id = request.getModelId();
    StoredModel model = catalog.state().byId(id);
    CatalogCommand.Builder command = command().setSetOptimizer(request);
    String what = "given other hyper-parameters";
    if (model == null || !model.canOutgrowMessage()) {
      return change(command, what);
    }
    if (!changingHyper.add(id)) {
      throw new Refusal(
          Reason.UNAVAILABLE, "the model's hyper-parameters are being changed: try again");
    }
    try {
      return change(command, what).whenComplete((_, _) -> changingHyper.remove(id));
    } catch (RuntimeException e) {
      changingHyper.remove(id);
      throw e;
    }
  }

  @Override
  public void openSession(OpenSessionRequest request, StreamObserver<OpenSessionResponse> reply) {
    errors.respond(
        reply,
        () -> {
          checkLabel(request.getLabel());
          NewSession session = catalog.state().newSession(sessionGroup(catalog.state().access()));
          return append(command().setOpenSession(request).setNewSession(session))
              .thenApply(done -> OpenSessionResponse.newBuilder().setSession(done.getId()).build());
        });
  }

  static void checkLabel(String label) {
    if (label.length() > Limits.NAME_BYTES) {
      throw new Refusal(
          Reason.NAME_INVALID,
          "a session's label has at most %d characters: value=%d"
              .formatted(Limits.NAME_BYTES, label.length()));
    }
  }

  @Override
  public void describeModel(DescribeModelRequest request, StreamObserver<Model> reply) {
    errors.respond(
        reply,
        () ->
            server
                .answers()
                .build(
                    current().thenCompose(current -> thaw(request.getName())),
                    () -> find(request)));
  }

  @Override
  public void listModels(ListModelsRequest request, StreamObserver<ListModelsResponse> reply) {
    Call call = Call.current();
    errors.respond(
        reply,
        () ->
            server
                .answers()
                .build(
                    current(),
                    () -> {
                      Principal caller = call.caller();
                      return catalog
                          .state()
                          .list(request, model -> caller.may(Permission.READ, model));
                    }));
  }

  /** Deletes what a commit that was cut off has left, for the model takes no pushes until then. */
  private CompletableFuture<?> thaw(String name) {
    StoredModel left = loaders.abandonedEdition(name);
    if (left == null) {
      return CompletableFuture.completedFuture(null);
    }
    DeleteModelRequest.Builder deletion =
        DeleteModelRequest.newBuilder().setName(name).setModelId(left.id()).setNextEdition(true);
    return catalog.append(command().setDelete(deletion).build()).handle((done, overtaken) -> name);
  }

  private Model find(DescribeModelRequest request) {
    String name = request.getName();
    try {
      return catalog.state().describe(name, request.getLoading(), request.getEdition());
    } catch (Refusal unknown) {
      if (loaders.isLoading(name)) {
        throw unknown.with("loader", "alive");
      }
      Duration silence = catalog.silence();
      throw silence.isZero()
          ? unknown
          : new Refusal(
              Reason.UNAVAILABLE,
              "%s; but the catalog has no leader, and this server's copy is %d s old"
                  .formatted(unknown.text(), silence.toSeconds()));
    }
  }

  /**
   * Completes when this server's catalog is current. If there is no leader to ask, what it has is
   * good enough to read models by, once it has caught up: shards may live on without the catalog.
   */
  private CompletableFuture<Void> current() {
    return catalog.silence().isZero() || !catalog.hasCaughtUp()
        ? catalog.fence()
        : CompletableFuture.completedFuture(null);
  }

  private static CatalogCommand.Builder command() {
    return CatalogCommand.newBuilder();
  }

  private CompletableFuture<CatalogReply> append(CatalogCommand.Builder command) {
    server.requireDiskSpace(catalog.leadership());
    return catalog.append(command.build());
  }

  private void respondInTurn(
      StreamObserver<Model> reply, Supplier<CompletableFuture<Model>> change) {
    errors.respond(reply, () -> server.answers().change(change));
  }

  /** Changes a model, and logs what it is now and whose request that was. */
  private CompletableFuture<Model> change(CatalogCommand.Builder command, String what) {
    String client = client();
    return append(command)
        .thenApplyAsync( // not in the thread that applies the log
            done -> {
              long id = done.getModel().getId();
              StoredModel now = catalog.state().byId(id);
              log(now == null ? "" : now.name(), id, what, client);
              return StoredModel.encoded(done.getModel()); // the request's objects are still held
            },
            server.executor());
  }

  private static String client() {
    return Call.current().connection().client;
  }

  private static void log(String model, long id, String what, String client) {
    log.info("model {} (id {}) is {}; client: {}", model, id, what, client);
  }
}
