package io.tensorhold.server.rpc;

import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.ClaimRankRequest;
import io.tensorhold.proto.v1.ClaimRankResponse;
import io.tensorhold.proto.v1.GetTrainingStatusRequest;
import io.tensorhold.proto.v1.HeartbeatRequest;
import io.tensorhold.proto.v1.HeartbeatResponse;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.LeaveResponse;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.TrainingStatus;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.AccessTable;
import io.tensorhold.server.catalog.Principal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.lookup.CatalogCache;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.ServiceContext;
import java.util.concurrent.CompletableFuture;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The Training service: workers come, show that they live, and go. */
final class TrainingService extends TrainingGrpc.TrainingImplBase {
  private static final Logger log = LoggerFactory.getLogger(TrainingService.class);

  private final ServiceContext server;
  private final Errors errors;

  TrainingService(ServiceContext server) {
    this.server = server;
    this.errors = server.errors();
  }

  @Override
  public void joinModel(JoinModelRequest request, StreamObserver<JoinModelResponse> reply) {
    errors.respond(
        reply,
        () -> {
          check(request);
          AccessTable access = server.node().catalog().state().access();
          String identity = access.enforced() ? Call.current().caller().name() : "";
          return server
              .writePath()
              .workers()
              .join(request, CatalogService.sessionGroup(access), identity)
              .thenApply(
                  joined -> {
                    log(
                        request.getLabel(),
                        joined.getRank(),
                        identity.isEmpty() ? "joins" : "of " + identity + " joins",
                        request.getModelId());
                    return joined;
                  });
        });
  }

  private static void check(JoinModelRequest request) {
    CatalogService.checkLabel(request.getLabel());
    int lease = request.getLeaseMs();
    if (lease != 0 && (lease < Limits.LEASE_MIN_MS || lease > Limits.LEASE_MAX_MS)) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "lease_ms: value=%d allowed=%d..%d, or 0 for %d"
                  .formatted(
                      Integer.toUnsignedLong(lease),
                      Limits.LEASE_MIN_MS,
                      Limits.LEASE_MAX_MS,
                      Limits.LEASE_DEFAULT_MS))
          .with("value", Integer.toUnsignedLong(lease))
          .with("limit", Limits.LEASE_MAX_MS);
    }
  }

  @Override
  public void claimRank(ClaimRankRequest request, StreamObserver<ClaimRankResponse> reply) {
    errors.respond(
        reply,
        () -> {
          server.checkShard(request.getShard());
          CatalogCache cache = server.node().catalogCache();
          return cache
              .caughtUp(request.getCatalogIndex())
              .thenComposeAsync(
                  known -> {
                    CachedModel cached = cache.model(request.getModelId(), false);
                    return server.writePath().claim(cached.model(), request);
                  },
                  server.executor());
        });
  }

  @Override
  public void heartbeat(HeartbeatRequest request, StreamObserver<HeartbeatResponse> reply) {
    errors.respondNow(
        reply,
        () ->
            server.writePath().workers().heartbeat(request.getSession(), request.getReportsList()));
  }

  @Override
  public void leave(LeaveRequest request, StreamObserver<LeaveResponse> reply) {
    errors.respond(
        reply,
        () -> {
          WorkerSession worker = server.node().catalog().state().worker(request.getSession());
          var workers = server.writePath().workers();
          var ended =
              request.getFinished() && request.getWithoutSteps()
                  ? workers.finishWithoutSteps(request.getSession(), request.getLastStep())
                  : workers.end(request.getSession(), request.getFinished(), request.getLastStep());
          return ended.thenApply(
              done -> {
                if (worker != null) {
                  log(worker.getLabel(), worker.getRank(), "leaves", worker.getModelId());
                }
                return LeaveResponse.getDefaultInstance();
              });
        });
  }

  private void log(String label, int rank, String what, long modelId) {
    StoredModel model = server.node().catalog().state().byId(modelId);
    log.info(
        "worker {} {} model {} (rank {})",
        label.isEmpty() ? "without a label" : label,
        what,
        model == null ? modelId : model.name(),
        rank);
  }

  @Override
  public void getTrainingStatus(
      GetTrainingStatusRequest request, StreamObserver<TrainingStatus> reply) {
    Call call = Call.current();
    errors.respond(
        reply,
        () ->
            server
                .answers()
                .build(
                    CompletableFuture.completedFuture(null), () -> status(request, call.caller())));
  }

  /** Without the models that the caller may not read: they would only be left out later. */
  private TrainingStatus status(GetTrainingStatusRequest request, Principal caller) {
    return server
        .writePath()
        .status(
            request.getModelId(),
            request.getReports(),
            model -> caller.may(Permission.READ, model.name()));
  }
}
