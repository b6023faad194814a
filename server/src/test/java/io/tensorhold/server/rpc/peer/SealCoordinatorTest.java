package io.tensorhold.server.rpc.peer;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.log.CatalogReply;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.rpc.sealing.Held;
import io.tensorhold.server.rpc.sealing.HoldRequest;
import io.tensorhold.server.rpc.sealing.Prepared;
import io.tensorhold.server.rpc.sealing.SealRequest;
import io.tensorhold.server.rpc.sealing.SealingGrpc;
import io.tensorhold.wire.channel.ChannelSettings;
import java.lang.reflect.Proxy;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

/** A seal that fails, on two shards that another server leads. */
class SealCoordinatorTest {
  /** Shard 0 refuses to hold pushes. Shard 1 is slow to, and lets a release overtake. */
  private static final class Leaders extends SealingGrpc.SealingImplBase {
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

  private static SealCoordinator coordinator(int port) {
    var appended = CompletableFuture.completedFuture(CatalogReply.getDefaultInstance());
    var catalog = stub(CatalogLog.class, Map.of("append", appended, "state", new CatalogState()));
    var shard = stub(ShardLog.class, Map.of("leadership", new Leadership(false, "s2", 1, "")));
    var node =
        stub(
            ClusterLogs.class,
            Map.of("catalog", catalog, "shard", shard, "shardCount", 2, "clusterId", "c"));
    PeerCalls calls = new PeerCalls(new ClusterSecret(false), null, new TrafficCounters());
    return new SealCoordinator(node, null, null, calls, id -> "127.0.0.1:" + port);
  }

  @Test
  void slowShardIsReleasedAfterItBeganToHold() throws Exception {
    Leaders leaders = new Leaders();
    var server =
        ChannelSettings.server(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
            .addService(leaders)
            .build()
            .start();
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
