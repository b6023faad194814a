package io.tensorhold.server.rpc;

import com.google.protobuf.ByteString;
import io.grpc.Context;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.DeleteVersionRequest;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.GetSealedStepsRequest;
import io.tensorhold.proto.v1.ListVersionsRequest;
import io.tensorhold.proto.v1.ListVersionsResponse;
import io.tensorhold.proto.v1.MeasureSharingRequest;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.SealedSteps;
import io.tensorhold.proto.v1.Sharing;
import io.tensorhold.proto.v1.TagVersionRequest;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.server.admin.SharingReport;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelCheck;
import io.tensorhold.server.catalog.ModelVersions;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.rpc.call.BoundedExecutor;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Connections.Connection;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.Lane;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.peer.SealCoordinator;
import io.tensorhold.server.shard.metadata.SealedVersion;
import io.tensorhold.server.training.ForkedSteps;
import io.tensorhold.wire.VisibleText;
import io.tensorhold.wire.WireLimits;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The Versions service. */
final class VersionsService extends VersionsGrpc.VersionsImplBase {
  private static final Logger log = LoggerFactory.getLogger(VersionsService.class);

  /** Of a title or description that is shortened. */
  private static final int BRIEF_BYTES = 80;

  /** Seals at once: each has a thread, which may wait for a step of the model's workers. */
  private static final int SEALS = 64;

  private final Semaphore sealThreads = new Semaphore(SEALS);
  private final ServiceContext server;
  private final ClusterLogs node;
  private final Errors errors;
  private final SealCoordinator sealer;

  /** A report of sharing has a decoded model on the heap, and the keys of a shard's blocks. */
  private final Lane reports;

  VersionsService(ServiceContext server, SealCoordinator sealer) {
    this.server = server;
    this.node = server.node();
    this.errors = server.errors();
    this.sealer = sealer;
    this.reports = new Lane(server.executor(), BoundedExecutor.REPORTS);
  }

  @Override
  public void sealVersion(SealVersionRequest request, StreamObserver<Version> reply) {
    errors.respond(
        reply,
        () -> {
          ModelCheck.checkVersionName("version", request.getName());
          SealVersionRequest signed = request.hasCommit() ? withAuthor(request) : request;
          return node.catalog().fence().thenCompose(led -> sealOnThread(signed));
        });
  }

  private CompletableFuture<Version> sealOnThread(SealVersionRequest request) {
    if (!sealThreads.tryAcquire()) {
      throw new Refusal(
          Reason.UNAVAILABLE,
          "versions that are being sealed: limit=%d; try again".formatted(SEALS));
    }
    return CompletableFuture.completedFuture(request)
        .thenApplyAsync(this::seal, server.executor())
        .whenComplete((_, _) -> sealThreads.release())
        .copy();
  }

  private SealVersionRequest withAuthor(SealVersionRequest request) {
    Commit said = request.getCommit();
    long length = (long) said.getTitle().length() + said.getDescription().length();
    if (length > Limits.COMMIT_CHARS) {
      throw Refusal.limit(
          "commit-chars",
          length,
          Limits.COMMIT_CHARS,
          "characters of a commit's title and description: value=%d limit=%d");
    }
    boolean known = node.catalog().state().access().enforced();
    Commit.Builder commit =
        Commit.newBuilder()
            .setTitle(said.getTitle())
            .setDescription(said.getDescription())
            .setAuthor(known ? Call.current().caller().name() : "");
    return request.toBuilder().setCommit(commit).build();
  }

  @Override
  public void tagVersion(TagVersionRequest request, StreamObserver<Version> reply) {
    errors.respond(
        reply,
        () -> {
          ModelCheck.checkVersionName("tag", request.getTag());
          return node.catalog()
              .append(CatalogCommand.newBuilder().setTagVersion(request).build())
              .thenApply(CatalogReply::getVersion);
        });
  }

  /**
   * Seals also with a full disk, so that there can be a backup: that takes some bytes of the log.
   * But of a CHECKPOINTED model all changed blocks are logged first.
   */
  private Version seal(SealVersionRequest request) {
    Model model = node.catalogCache().model(request.getModelId(), true).model();
    if (model.getSpec().getDurability() == Durability.CHECKPOINTED) {
      server.requireDiskSpace(node.catalog().leadership());
    }
    Version version = sealer.seal(model, request);
    log.info(
        "version {} of model {} is sealed at step {}",
        version.getName(),
        model.getSpec().getName(),
        version.getStep());
    return version;
  }

  @Override
  public void listVersions(
      ListVersionsRequest request, StreamObserver<ListVersionsResponse> reply) {
    errors.respond(
        reply,
        () -> {
          CompletableFuture<Void> ready = node.catalog().fence();
          if (request.getWait()) {
            BooleanSupplier there = () -> gone(request) || anyListed(request);
            ready =
                ready
                    .thenCompose(led -> node.catalog().until(there))
                    .exceptionally(VersionsService::over);
          }
          return server
              .answers()
              .build(
                  ready,
                  () -> {
                    var _ = model(request.getModelId());
                    return fitted(listed(request));
                  });
        });
  }

  /** Treats a timeout as an answer: nothing changed in time. */
  private static @Nullable Void over(Throwable failure) {
    Throwable cause = failure instanceof CompletionException ? failure.getCause() : failure;
    if (cause instanceof TimeoutException) {
      return null;
    }
    throw new CompletionException(cause);
  }

  private boolean gone(ListVersionsRequest request) {
    StoredModel model = node.catalog().state().byId(request.getModelId());
    return model == null || model.state() == ModelState.DELETING;
  }

  private ListVersionsResponse listed(ListVersionsRequest request) {
    return node.catalog()
        .state()
        .versions(
            all ->
                ListVersionsResponse.newBuilder()
                    .addAllVersions(asked(all, request).toList())
                    .putAllTags(all.tags(request.getModelId()))
                    .build());
  }

  /**
   * Shortens the messages of the oldest commits until a list fits one response. Clients need the
   * whole list to read, back up or delete any version of the model.
   */
  private static ListVersionsResponse fitted(ListVersionsResponse whole) {
    int excess = whole.getSerializedSize() - WireLimits.MESSAGE_BYTES;
    if (excess <= 0) {
      return whole;
    }
    ListVersionsResponse.Builder fitted = whole.toBuilder();
    for (int i = 0; i < whole.getVersionsCount() && excess > 0; i++) {
      Version version = whole.getVersions(i);
      if (version.hasCommit()) {
        Commit said = version.getCommit();
        Commit brief =
            said.toBuilder()
                .setTitle(VisibleText.of(said.getTitle(), BRIEF_BYTES))
                .setDescription(VisibleText.of(said.getDescription(), BRIEF_BYTES))
                .build();
        if (brief.getSerializedSize() < said.getSerializedSize()) {
          excess -= said.getSerializedSize() - brief.getSerializedSize();
          fitted.setVersions(i, version.toBuilder().setCommit(brief));
        }
      }
    }
    return fitted.build();
  }

  /** Called at each change of the catalog for each waiting client. */
  private boolean anyListed(ListVersionsRequest request) {
    return node.catalog().state().versions(all -> asked(all, request).findAny().isPresent());
  }

  private static Stream<Version> asked(ModelVersions all, ListVersionsRequest request) {
    if (!request.getTag().isEmpty()) {
      return all.tagged(request.getModelId(), request.getTag()).stream()
          .filter(version -> version.getId() != request.getAfter());
    }
    return request.getWait()
        ? all.followedAfter(request.getModelId(), request.getAfter())
        : all.after(request.getModelId(), request.getAfter());
  }

  @Override
  public void deleteVersion(DeleteVersionRequest request, StreamObserver<Version> reply) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command
        .getDropVersionBuilder()
        .setModelId(request.getModelId())
        .setName(request.getName())
        .setFlatten(request.getFlatten());
    errors.respond(
        reply, () -> node.catalog().append(command.build()).thenApply(CatalogReply::getVersion));
  }

  @Override
  public void getSealedSteps(GetSealedStepsRequest request, StreamObserver<SealedSteps> reply) {
    errors.respond(
        reply,
        () -> {
          server.checkShard(request.getShard());
          var _ = node.catalogCache().caughtUp(request.getCatalogIndex()).join();
          StoredModel model = model(request.getModelId());
          long first = model.ids().first();
          ShardLog log = node.shard(request.getShard());
          var _ = log.leadership().requireLeads();
          Model origin = ForkedSteps.origin(model);
          return log.fence()
              .thenApply(
                  led -> {
                    SealedVersion seal = log.state().seal(first, request.getVersion());
                    byte[] steps =
                        ForkedSteps.sealed(
                            origin, first, seal.steps(), node.catalog().state(), log.state());
                    return SealedSteps.newBuilder()
                        .setSteps(ByteString.copyFrom(steps))
                        .setLogIndex(seal.index())
                        .build();
                  });
        });
  }

  @Override
  public void measureSharing(MeasureSharingRequest request, StreamObserver<Sharing> reply) {
    errors.respond(
        reply,
        () -> {
          server.checkShard(request.getShard());
          ShardLog log = node.shard(request.getShard());
          var _ = log.leadership().requireLeads();
          Context call = Context.current();
          Connection connection = Call.current().connection();
          Supplier<CompletableFuture<Sharing>> report =
              () ->
                  CompletableFuture.completedFuture(
                      SharingReport.of(log.state(), node.shardCount(), node.catalog().state()));
          return log.fence().thenCompose(_ -> reports.add(connection, call, report));
        });
  }

  private StoredModel model(long id) {
    return node.catalogCache().stored(id, false);
  }
}
