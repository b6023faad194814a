package io.tensorhold.server.rpc.peer;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Server;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.rpc.sealing.Held;
import io.tensorhold.server.rpc.sealing.HoldRequest;
import io.tensorhold.server.rpc.sealing.Prepared;
import io.tensorhold.server.rpc.sealing.SealRequest;
import io.tensorhold.server.rpc.sealing.SealedShard;
import io.tensorhold.server.rpc.sealing.SealingGrpc;
import io.tensorhold.wire.channel.ChannelSettings;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

/** Seals on two shards that another server leads. */
class SealCoordinatorTest {
  private final CatalogState state = new CatalogState();

  /** Shard 0 refuses to hold pushes. Shard 1 is slow to, and lets a release overtake. */
  private static class Leaders extends SealingGrpc.SealingImplBase {
    final List<String> ofSlowShard = new CopyOnWriteArrayList<>();
    private final CompletableFuture<Void> released = new CompletableFuture<>();

    @Override
    public void prepare(SealRequest request, StreamObserver<Prepared> reply) {
      reply.onNext(Prepared.getDefaultInstance());
      reply.onCompleted();
    }

    @Override
    public void hold(HoldRequest request, StreamObserver<Held> reply) {
      if (request.getShard() == 0) {
        reply.onError(Status.FAILED_PRECONDITION.asException());
        return;
      }
      released.completeOnTimeout(null, 500, TimeUnit.MILLISECONDS).join();
      ofSlowShard.add("hold");
      reply.onNext(Held.getDefaultInstance());
      reply.onCompleted();
    }

    @Override
    public void release(SealRequest request, StreamObserver<Held> reply) {
      if (request.getShard() == 1) {
        ofSlowShard.add("release");
        released.complete(null);
      }
      reply.onNext(Held.getDefaultInstance());
      reply.onCompleted();
    }
  }

  /** An object whose methods return constants, by their names. */
  private static <T> T stub(Class<T> type, Map<String, Object> results) {
    return type.cast(
        Proxy.newProxyInstance(
            type.getClassLoader(),
            new Class<?>[] {type},
            (_, method, _) -> results.get(method.getName())));
  }

  private SealCoordinator coordinator(int port) {
    var appended = CompletableFuture.completedFuture(CatalogReply.getDefaultInstance());
    var catalog = stub(CatalogLog.class, Map.of("append", appended, "state", state));
    var shard = stub(ShardLog.class, Map.of("leadership", new Leadership(false, "s2", 1, "")));
    var node =
        stub(
            ClusterLogs.class,
            Map.of("catalog", catalog, "shard", shard, "shardCount", 2, "clusterId", "c"));
    PeerCalls calls = new PeerCalls(new ClusterSecret(false), null, new TrafficCounters());
    return new SealCoordinator(node, null, null, calls, id -> "127.0.0.1:" + port);
  }

  private static Server serve(Leaders leaders) throws IOException {
    return ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
        .addService(leaders)
        .build()
        .start();
  }

  @Test
  void stepOfAWorkerThatJoinsMeanwhileIsCompleted() throws Exception {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getCreateBuilder().getSpecBuilder().setName("m");
    Model model =
        Model.newBuilder().setId(state.apply(1, 1, command.build()).getModel().getId()).build();
    command.getJoinModelBuilder().setModelId(model.getId());
    List<SealRequest> seals = new CopyOnWriteArrayList<>();
    Server server =
        serve(
            new Leaders() {
              @Override
              public void hold(HoldRequest request, StreamObserver<Held> reply) {
                int step = request.getShard(); // shard 1 makes the step before it holds
                if (step == 1) {
                  var _ = state.apply(1, 2, command.build());
                }
                reply.onNext(Held.newBuilder().setStep(step).setClosed(step).build());
                reply.onCompleted();
              }

              @Override
              public void seal(SealRequest request, StreamObserver<SealedShard> reply) {
                seals.add(request);
                reply.onNext(SealedShard.getDefaultInstance());
                reply.onCompleted();
              }
            });
    try {
      var _ = coordinator(server.getPort()).seal(model, SealVersionRequest.getDefaultInstance());
      assertThat(seals).hasSize(2).noneMatch(SealRequest::getUnfinished);
    } finally {
      server.shutdownNow();
    }
  }

  @Test
  void slowShardIsReleasedAfterItBeganToHold() throws Exception {
    Leaders leaders = new Leaders();
    Server server = serve(leaders);
    try {
      SealCoordinator sealer = coordinator(server.getPort());
      assertThatThrownBy(
              () ->
                  sealer.seal(Model.getDefaultInstance(), SealVersionRequest.getDefaultInstance()))
          .hasMessageContaining("the version was not sealed");
      assertThat(leaders.ofSlowShard).containsExactly("hold", "release");
    } finally {
      server.shutdownNow();
    }
  }
}
