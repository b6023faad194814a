package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Context;
import io.grpc.Status;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClaimRankRequest;
import io.tensorhold.proto.v1.ClaimRankResponse;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.DescribeModelRequest;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.HeartbeatRequest;
import io.tensorhold.proto.v1.HeartbeatResponse;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.LeaveResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.proto.v1.TrainingGrpc;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** How long a worker holds its rank. The server of these tests only notes its calls. */
@Timeout(60)
@Tag("long")
class HeartbeatTest {
  private static final int BEATS = 3;

  private final CountDownLatch beats = new CountDownLatch(BEATS);

  /** Whether shards answer claims at once; otherwise when the worker's lease would be over. */
  private volatile boolean ready;

  /** Whether heartbeats are answered. */
  private volatile boolean hangs;

  /** Joins with less time are not answered. */
  private volatile int secondsToJoin;

  private volatile boolean refusesClaims;
  private final List<LeaveRequest> left = new CopyOnWriteArrayList<>();

  private final io.grpc.Server server =
      NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
          .addService(new Cluster())
          .addService(new Catalog())
          .addService(new Training())
          .build();

  @BeforeEach
  void start() throws IOException {
    var _ = server.start();
  }

  @AfterEach
  void stop() {
    var _ = server.shutdownNow();
  }

  private TensorholdClient connect() {
    return TensorholdClient.connect(new ClientOptions(List.of("127.0.0.1:" + server.getPort())));
  }

  private static Worker join(TensorholdClient client) {
    return client.joinModel("m", new JoinOptions(0, 1).withLease(Duration.ofSeconds(1)));
  }

  @Test
  void heartbeatsAreSentWhileShardsAreSlowToAnswerAJoin() {
    try (TensorholdClient client = connect()) {
      Worker worker = join(client);
      assertThat(beats.getCount()).isZero();
      worker.abandon();
    }
  }

  @Test
  void catalogThatIsTooSlowForAnAttemptGetsMoreTime() {
    ready = true;
    secondsToJoin = 6;
    try (TensorholdClient client = connect()) {
      Worker worker = join(client);
      assertThat(worker.model().id()).isEqualTo(1);
      worker.abandon();
    }
  }

  @Test
  void joinWhoseClaimFailsLeavesAsAMissingRank() {
    refusesClaims = true;
    try (TensorholdClient client = connect()) {
      assertThatThrownBy(() -> join(client)).hasMessageContaining("no claims");
      assertThat(left).containsExactly(LeaveRequest.newBuilder().setSession(1).build());
    }
  }

  @Test
  void heartbeatIsSentAgainWithinTheLeaseIfTheServerHangs() throws InterruptedException {
    ready = true;
    hangs = true;
    try (TensorholdClient client = connect()) {
      Worker worker = join(client);
      assertThat(beats.await(8, TimeUnit.SECONDS)).isTrue(); // another server would have ended it
      worker.abandon();
    }
  }

  @Test
  void heartbeatsAreSentWhileTheProgramComputesOnAllVirtualThreads() throws InterruptedException {
    ready = true;
    AtomicBoolean computing = new AtomicBoolean(true);
    List<Thread> threads = new ArrayList<>();
    try (TensorholdClient client = connect()) {
      Worker worker = join(client);
      for (int i = 0; i < Runtime.getRuntime().availableProcessors(); i++) {
        threads.add(
            Thread.startVirtualThread(
                () -> {
                  while (computing.get()) {
                    Thread.onSpinWait();
                  }
                }));
      }
      boolean sent = beats.await(10, TimeUnit.SECONDS);
      computing.set(false);
      assertThat(sent).isTrue();
      worker.abandon();
    } finally {
      computing.set(false);
    }
    for (Thread thread : threads) {
      thread.join();
    }
  }

  private static <T> void answer(StreamObserver<T> to, T answer) {
    to.onNext(answer);
    to.onCompleted();
  }

  private final class Cluster extends ClusterGrpc.ClusterImplBase {
    @Override
    public void getClusterMap(GetClusterMapRequest request, StreamObserver<ClusterMap> to) {
      String address = "127.0.0.1:" + server.getPort();
      answer(
          to,
          ClusterMap.newBuilder()
              .setShardCount(1)
              .addServers(Server.newBuilder().setId("s").setAddress(address))
              .addShards(Shard.newBuilder().addReplicas("s").setLeader("s").setTerm(1))
              .setCatalogLeader("s")
              .setAnsweredBy("s")
              .build());
    }
  }

  private static final class Catalog extends CatalogGrpc.CatalogImplBase {
    @Override
    public void describeModel(DescribeModelRequest request, StreamObserver<Model> to) {
      ParameterSpec w =
          ParameterSpec.newBuilder()
              .setId(1)
              .setName("w")
              .setDtype(DType.F32)
              .addDims(256)
              .setBlockElements(256)
              .build();
      ModelSpec spec = ModelSpec.newBuilder().setName("m").addParameters(w).build();
      answer(to, Model.newBuilder().setId(1).setSpec(spec).build());
    }
  }

  private final class Training extends TrainingGrpc.TrainingImplBase {
    @Override
    public void joinModel(JoinModelRequest request, StreamObserver<JoinModelResponse> to) {
      if (Context.current().getDeadline().timeRemaining(TimeUnit.SECONDS) < secondsToJoin) {
        return;
      }
      answer(
          to,
          JoinModelResponse.newBuilder().setSession(1).setLeaseMs(request.getLeaseMs()).build());
    }

    @Override
    public void claimRank(ClaimRankRequest request, StreamObserver<ClaimRankResponse> to) {
      if (refusesClaims) {
        to.onError(Status.FAILED_PRECONDITION.withDescription("no claims").asException());
        return;
      }
      try {
        if (!ready) {
          var _ = beats.await(4, TimeUnit.SECONDS); // a claim may take 5
        }
      } catch (InterruptedException stopped) {
        return;
      }
      answer(to, ClaimRankResponse.getDefaultInstance());
    }

    @Override
    public void leave(LeaveRequest request, StreamObserver<LeaveResponse> to) {
      left.add(request);
      answer(to, LeaveResponse.getDefaultInstance());
    }

    @Override
    public void heartbeat(HeartbeatRequest request, StreamObserver<HeartbeatResponse> to) {
      beats.countDown();
      if (!hangs) {
        answer(to, HeartbeatResponse.getDefaultInstance());
      }
    }
  }
}
