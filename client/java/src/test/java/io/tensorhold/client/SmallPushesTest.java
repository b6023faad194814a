package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.DescribeModelRequest;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.proto.v1.OpenSessionResponse;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A session that makes many small pushes to a shard without a leader. */
@Timeout(300)
class SmallPushesTest {
  /** Pushes of a session that a shard remembers above {@code acked_below}. */
  private static final int REMEMBERED = 1 << 16;

  private final io.grpc.Server server =
      NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
          .addService(new Cluster())
          .addService(new Catalog())
          .build();

  @AfterEach
  void stop() {
    var _ = server.shutdownNow();
  }

  @Test
  @Tag("long")
  void windowHoldsFewerThanAShardRemembers() throws Exception {
    ClientOptions options = new ClientOptions(List.of("127.0.0.1:" + server.start().getPort()));
    try (TensorholdClient client =
        TensorholdClient.connect(options.withDeadline(Duration.ofMinutes(10)))) {
      Parameter w = client.model("m").parameter("w");
      Session session = client.openSession("small");
      MemorySegment one = MemorySegment.ofArray(new float[] {1});
      AtomicBoolean wanted = new AtomicBoolean(true);
      Thread pushing =
          Thread.ofPlatform()
              .start(
                  () -> {
                    for (int i = 0; i < REMEMBERED && wanted.get(); i++) {
                      var _ = session.push(w, Operation.ADD, Codec.F32, one);
                    }
                  });
      while (pushing.isAlive()
          && (pushing.getState() != Thread.State.WAITING || session.inFlight() < 1000)) {
        pushing.join(10);
      }
      int inFlight = session.inFlight();
      wanted.set(false);
      session.leaveBehind();
      pushing.join();
      assertThat(inFlight).isBetween(1000, REMEMBERED - 1);
    }
  }

  private static <T> void answer(StreamObserver<T> to, T answer) {
    to.onNext(answer);
    to.onCompleted();
  }

  private final class Cluster extends ClusterGrpc.ClusterImplBase {
    @Override
    public void getClusterMap(GetClusterMapRequest request, StreamObserver<ClusterMap> to) {
      answer(
          to,
          ClusterMap.newBuilder()
              .setShardCount(1)
              .addServers(
                  Server.newBuilder().setId("s").setAddress("127.0.0.1:" + server.getPort()))
              .addShards(Shard.newBuilder().addReplicas("s"))
              .setCatalogLeader("s")
              .setAnsweredBy("s")
              .build());
    }
  }

  private static final class Catalog extends CatalogGrpc.CatalogImplBase {
    @Override
    public void describeModel(DescribeModelRequest request, StreamObserver<Model> to) {
      Model.Builder model = Model.newBuilder().setId(1);
      model
          .getSpecBuilder()
          .setName("m")
          .addParametersBuilder()
          .setId(1)
          .setName("w")
          .setDtype(DType.F32)
          .addDims(1)
          .setBlockElements(256);
      answer(to, model.build());
    }

    @Override
    public void openSession(OpenSessionRequest request, StreamObserver<OpenSessionResponse> to) {
      answer(to, OpenSessionResponse.newBuilder().setSession(1).build());
    }
  }
}
