package io.tensorhold.server.rpc;

import io.grpc.Context;
import io.grpc.stub.ServerCallStreamObserver;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DrainServerRequest;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.GetServerStatusRequest;
import io.tensorhold.proto.v1.JoinRequest;
import io.tensorhold.proto.v1.JoinResponse;
import io.tensorhold.proto.v1.MeasureModelRequest;
import io.tensorhold.proto.v1.MeasureModelResponse;
import io.tensorhold.proto.v1.MoveLeadersRequest;
import io.tensorhold.proto.v1.MoveLeadersResponse;
import io.tensorhold.proto.v1.RemoveServerRequest;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.ShareMemoryRequest;
import io.tensorhold.proto.v1.ShareMemoryResponse;
import io.tensorhold.server.admin.ClusterSurvey;
import io.tensorhold.server.admin.ModelUsage;
import io.tensorhold.server.admin.ServerReport;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.rpc.call.BoundedExecutor;
import io.tensorhold.server.rpc.call.Connections.Call;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.Lane;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.peer.JoinCheck;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The Cluster service: the map, joining, and this server's own figures. */
final class ClusterService extends ClusterGrpc.ClusterImplBase {
  /** Measurements that take turns: so few that a cancelled one ends within seconds. */
  private static final int REPORTS = 1024;

  private static final Logger log = LoggerFactory.getLogger(ClusterService.class);

  private final ServiceContext server;
  private final Errors errors;
  private final Supplier<ClusterMap> map;
  private final ServerReport report;
  private final ClusterSurvey survey;
  private final Supplier<List<String>> problems;
  private final BoundedExecutor reportThreads;
  private final Lane reports;

  ClusterService(
      ServiceContext server,
      Supplier<ClusterMap> map,
      ServerReport report,
      ClusterSurvey survey,
      Supplier<List<String>> problems) {
    this.server = server;
    this.errors = server.errors();
    this.map = map;
    this.report = report;
    this.survey = survey;
    this.problems = problems;
    this.reportThreads = BoundedExecutor.forReports(server.executor());
    this.reports = new Lane(server.executor(), REPORTS);
  }

  @Override
  public StreamObserver<ShareMemoryRequest> shareMemory(StreamObserver<ShareMemoryResponse> out) {
    return server.memory().share((ServerCallStreamObserver<ShareMemoryResponse>) out, errors);
  }

  @Override
  public void getClusterMap(GetClusterMapRequest request, StreamObserver<ClusterMap> reply) {
    errors.respondNow(reply, map::get);
  }

  @Override
  public void join(JoinRequest request, StreamObserver<JoinResponse> reply) {
    errors.respond(
        reply,
        () -> {
          CatalogLog catalog = server.node().catalog();
          ClusterMap now = catalog.state().map();
          String asked = request.getClusterId();
          if (!asked.isEmpty()
              && !now.getClusterId().isEmpty()
              && !asked.equals(now.getClusterId())) {
            throw new Refusal(
                    Reason.CLUSTER_MISMATCH,
                    "server %s belongs to cluster %s; this is cluster %s: start it with an empty data directory"
                        .formatted(request.getServer().getId(), asked, now.getClusterId()))
                .with("value", asked)
                .with("expected", now.getClusterId());
          }
          JoinCheck.requireValid(request);
          catalog.leadership().requireLeads();
          catalog.fence().join(); // a leader that others have replaced may not know the members
          List<Server> members = catalog.state().map().getServersList();
          if (!new JoinCheck(survey).changes(request, members, Call.current().caller())) {
            return CompletableFuture.completedFuture(
                JoinResponse.newBuilder().setMap(map.get()).build());
          }
          Server server = request.getServer();
          String what =
              "server %s at %s is a member".formatted(server.getId(), server.getAddress());
          return (request.getReplaces().isEmpty()
                  ? append(CatalogCommand.newBuilder().setJoin(server), what)
                  : CompletableFuture.completedFuture(replace(request, what)))
              .thenApply(joined -> JoinResponse.newBuilder().setMap(joined).build());
        });
  }

  /** One at a time: servers that start together without their logs may be a shard's majority. */
  private synchronized ClusterMap replace(JoinRequest request, String what) {
    CatalogLog catalog = server.node().catalog();
    catalog.leadership().requireLeads();
    catalog.fence().join();
    survey.removals().requireReplaceable(request.getReplaces());
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getReplaceBuilder().setFormer(request.getReplaces()).setServer(request.getServer());
    return append(command, what).join();
  }

  @Override
  public void removeServer(RemoveServerRequest request, StreamObserver<ClusterMap> reply) {
    errors.respondNow(reply, () -> remove(request.getServerId()));
  }

  /** One at a time, as replacements are. */
  private synchronized ClusterMap remove(String id) {
    List<Integer> only = survey.removals().onlyOn(id);
    if (!only.isEmpty()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s holds the only replica of shards %s: it can't be removed; drain it first, and wait until they have moved"
                  .formatted(id, only))
          .with("value", id);
    }
    survey.removals().requireMajorityWithout(id);
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getRemoveBuilder().setServerId(id);
    return append(command, "server %s is removed".formatted(id)).join();
  }

  @Override
  public void drainServer(DrainServerRequest request, StreamObserver<ClusterMap> reply) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getDrainBuilder().setServerId(request.getServerId()).setStay(request.getStay());
    String what = request.getStay() ? "server %s keeps its replicas" : "server %s is drained";
    errors.respond(reply, () -> append(command, what.formatted(request.getServerId())));
  }

  @Override
  public void moveLeaders(MoveLeadersRequest request, StreamObserver<MoveLeadersResponse> reply) {
    errors.respond(
        reply,
        () -> {
          String own = server.node().me().getId();
          if (!request.getServerId().equals(own)) {
            throw new Refusal(
                    Reason.REQUEST_INVALID,
                    "server_id: value=\"%s\" allowed=%s, the server that is asked"
                        .formatted(request.getServerId(), own))
                .with("value", request.getServerId());
          }
          request.getShardsList().forEach(server::checkShard);
          String successor = request.getSuccessor();
          return CompletableFuture.supplyAsync(
              () ->
                  MoveLeadersResponse.newBuilder()
                      .addAllKept(
                          server
                              .node()
                              .moveLeaders(
                                  request.getShardsList(),
                                  successor.isEmpty()
                                      ? survey.withSpace()::contains
                                      : successor::equals))
                      .build(),
              server.executor());
        });
  }

  /** Changes the catalog, logs what that means, and returns the cluster's map after that. */
  private CompletableFuture<ClusterMap> append(CatalogCommand.Builder command, String what) {
    return OperatorChanges.append(server.node().catalog(), Call.current(), command.build())
        .thenApply(
            done -> {
              log.info("{}", what);
              return map.get();
            });
  }

  @Override
  public void getServerStatus(GetServerStatusRequest request, StreamObserver<ServerStatus> reply) {
    errors.respondNow(
        reply,
        () ->
            report.status(request.getChecksums()).toBuilder()
                .putAllUnreachable(survey.unreachable())
                .addAllControllerWork(survey.work())
                .addAllNotReady(problems.get())
                .build());
  }

  @Override
  public void measureModel(
      MeasureModelRequest request, StreamObserver<MeasureModelResponse> reply) {
    AtomicBoolean gone = new AtomicBoolean();
    ((ServerCallStreamObserver<?>) reply).setOnCancelHandler(() -> gone.set(true));
    errors.respond(
        reply,
        () -> {
          ModelUsage task = report.measure(request.getModelId(), Call.current()::keep);
          CompletableFuture<MeasureModelResponse> done = new CompletableFuture<>();
          return reports.add(
              Call.current().connection(),
              Context.current(),
              () -> {
                reportThreads.repeat(() -> step(task, done, gone.get()));
                return done;
              });
        });
  }

  /** Does a step of a task; false: it is finished. */
  private static boolean step(
      ModelUsage task, CompletableFuture<MeasureModelResponse> done, boolean gone) {
    try {
      if (gone) { // the call counts until it has a result
        throw new Refusal(Reason.UNAVAILABLE, "the call was cancelled");
      }
      if (task.step()) {
        return true;
      }
      done.complete(task.result());
    } catch (RuntimeException | Error e) {
      done.completeExceptionally(e);
    }
    return false;
  }
}
