package io.tensorhold.server.rpc.peer;

import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.sealing.Held;
import io.tensorhold.server.rpc.sealing.HoldRequest;
import io.tensorhold.server.rpc.sealing.Prepared;
import io.tensorhold.server.rpc.sealing.SealRequest;
import io.tensorhold.server.rpc.sealing.SealedShard;
import io.tensorhold.server.rpc.sealing.SealingGrpc;
import io.tensorhold.server.training.VersionSealer;

/** Holds and seals the shards that this server leads, as a {@link SealCoordinator} asks. */
public final class SealingService extends SealingGrpc.SealingImplBase {
  private final ClusterLogs node;
  private final VersionSealer seals;
  private final Errors errors;

  /** The service of a server that may lead shards. */
  public SealingService(ServiceContext server) {
    this.node = server.node();
    this.seals = server.writePath().seals();
    this.errors = server.errors();
  }

  @Override
  public void prepare(SealRequest request, StreamObserver<Prepared> reply) {
    errors.respond(
        reply,
        () -> {
          requireCluster(request.getClusterId());
          if (request.getVersion() == 0) { // of CatalogSync: nothing is sealed
            return node.catalog().fence().thenApply(current -> Prepared.getDefaultInstance());
          }
          return seals
              .prepare(request.getModelId(), request.getShard())
              .thenApply(
                  shard ->
                      Prepared.newBuilder()
                          .setTerm(shard.term())
                          .setSteps(held(shard.steps()))
                          .addAllUnheard(shard.unheard())
                          .build());
        });
  }

  @Override
  public void hold(HoldRequest request, StreamObserver<Held> reply) {
    errors.respondNow(
        reply,
        () -> {
          requireCluster(request.getClusterId());
          Model model =
              node.catalogCache()
                  .model(request.getModelId(), request.getCatalogIndex(), true)
                  .model();
          return held(
              seals.hold(model, request.getShard(), request.getVersion(), request.getTerm()));
        });
  }

  private static Held held(VersionSealer.Steps steps) {
    Held.Builder held = Held.newBuilder().setStep(steps.begun());
    steps.closed().ifPresent(held::setClosed);
    return held.build();
  }

  @Override
  public void seal(SealRequest request, StreamObserver<SealedShard> reply) {
    errors.respond(
        reply,
        () -> {
          requireCluster(request.getClusterId());
          return seals
              .seal(
                  request.getShard(),
                  request.getVersion(),
                  request.getStep(),
                  request.getUnfinished())
              .thenApply(index -> SealedShard.newBuilder().setLogIndex(index).build());
        });
  }

  @Override
  public void release(SealRequest request, StreamObserver<Held> reply) {
    errors.respondNow(
        reply,
        () -> {
          requireCluster(request.getClusterId());
          seals.release(request.getShard(), request.getVersion());
          return Held.getDefaultInstance();
        });
  }

  private void requireCluster(String clusterId) {
    PeerCalls.requireCluster(clusterId, node.clusterId());
  }
}
