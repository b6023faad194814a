package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Status;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClaimRankRequest;
import io.tensorhold.proto.v1.ClaimRankResponse;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.DescribeModelRequest;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.JoinModelRequest;
import io.tensorhold.proto.v1.JoinModelResponse;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.LeaveResponse;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRequest;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.proto.v1.TrainingGrpc;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** A worker of a BSP model with clip_norm, against a server with fixed answers. */
@Timeout(120)
class WorkerTest {
  private static final int BLOCK = 1 << 18;
  private static final int ELEMENTS = 4 * BLOCK;

  private final io.grpc.Server server =
      NettyServerBuilder.forAddress(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0))
          .maxInboundMessageSize(8 * ELEMENTS)
          .addService(new Cluster())
          .addService(new Catalog())
          .addService(new Training())
          .addService(new Blocks())
          .build();

  /** Pushes that are no steps; only a test answers them. */
  private final BlockingQueue<Received> received = new LinkedBlockingQueue<>();

  private volatile LeaveRequest left = LeaveRequest.getDefaultInstance();
  private volatile int leaseMillis = 3_600_000;

  /** Attempts to leave that find no leader. */
  private final AtomicInteger outage = new AtomicInteger();

  private record Received(PushHeader push, StreamObserver<PushResponse> call) {
    void acknowledge() {
      call.onNext(PushResponse.newBuilder().setSeq(push.getSeq()).build());
    }
  }

  @AfterEach
  void stop() {
    var _ = server.shutdownNow();
  }

  @Test
  void stepThatOthersCompletedCountsAfterTheyHaveGoneOn() throws IOException {
    ClientOptions options = new ClientOptions(List.of("127.0.0.1:" + server.start().getPort()));
    try (TensorholdClient client = TensorholdClient.connect(options);
        Worker worker = client.joinModel("m", 0, 2)) {
      MemorySegment zeros = MemorySegment.ofArray(new float[ELEMENTS]);
      assertThat(worker.step(1, Map.of(worker.model().parameter("w"), zeros)).join()).isNotNull();
    }
    assertThat(left.getLastStep()).isEqualTo(1);
  }

  @Test
  void closingTheClientFreesTheRankOfAnOpenWorker() throws IOException {
    try (TensorholdClient client =
        TensorholdClient.connect("127.0.0.1:" + server.start().getPort())) {
      var _ = client.joinModel("m", 0, 2);
    }
    assertThat(left).isEqualTo(LeaveRequest.newBuilder().setSession(1).build());
  }

  @Test
  @Tag("long")
  void workerFinishesAfterAnOutageThatIsLongerThanItsLease() throws IOException {
    leaseMillis = 1000;
    outage.set(45); // each is followed by a pause of 50 ms or more
    try (TensorholdClient client =
        TensorholdClient.connect("127.0.0.1:" + server.start().getPort())) {
      client.joinModel("m", 0, 2).close();
    }
    assertThat(left.getFinished()).isTrue();
  }

  @Test
  @Tag("long")
  void workerFinishesAlthoughAPushHasUsedUpTheDeadlineOfItsClose() throws IOException {
    ClientOptions options = new ClientOptions(List.of("127.0.0.1:" + server.start().getPort()));
    try (TensorholdClient patient = TensorholdClient.connect(options)) {
      patient.joinModel("m", 0, 2).abandon(); // loads classes, which may take longer than 3 s
    }
    try (TensorholdClient client =
        TensorholdClient.connect(options.withDeadline(Duration.ofSeconds(3)))) {
      Worker worker = client.joinModel("m", 0, 2);
      MemorySegment zeros = MemorySegment.ofArray(new float[ELEMENTS]);
      var _ = worker.session().push(worker.model().parameter("w"), Operation.ADD, Codec.F32, zeros);
      assertThatThrownBy(worker::close).hasMessageContaining("not acknowledged in time");
      assertThat(left.getFinished()).isTrue();
    }
  }

  @Test
  void workerWhoseTargetWasRefusedHasNotFinished() throws IOException {
    try (TensorholdClient client =
            TensorholdClient.connect("127.0.0.1:" + server.start().getPort());
        Worker worker = client.joinModel("m", 0, 2)) {
      var tooShort = Map.of(worker.model().parameter("w"), MemorySegment.ofArray(new float[1]));
      assertThatThrownBy(() -> worker.stepAndPull(1, Map.of(), tooShort))
          .isInstanceOf(TensorholdException.class);
    }
    assertThat(left).isEqualTo(LeaveRequest.newBuilder().setSession(1).build());
  }

  /** The server may still have the cancelled push in the buffer of the broken call. */
  @Test
  void pushBehindACancelledOneExcludesItOnANewCall() throws Exception {
    try (TensorholdClient client =
            TensorholdClient.connect("127.0.0.1:" + server.start().getPort());
        Worker worker = client.joinModel("m", 0, 2)) {
      var _ = assign(worker);
      CompletableFuture<?> cancelled = assign(worker);
      var _ = assign(worker);
      List<Received> first = List.of(received.take(), received.take(), received.take());
      cancelled.cancel(true);
      first.getFirst().call.onError(Status.UNAVAILABLE.asException());
      received.take().acknowledge();
      Received later = received.take();
      later.acknowledge();
      assertThat(later.push.getAckedBelow()).isGreaterThan(first.get(1).push.getSeq());
    }
  }

  private static CompletableFuture<?> assign(Worker worker) {
    Parameter w = worker.model().parameter("w");
    MemorySegment value = MemorySegment.ofArray(new float[1]);
    return worker
        .session()
        .push(w, Slice.parse("0:1", w.shape()), Operation.ASSIGN, Codec.F32, value);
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
              .addShards(Shard.newBuilder().addReplicas("s").setLeader("s"))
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
          .setConsistency(Consistency.BSP)
          .setWorkers(2)
          .addParametersBuilder()
          .setId(1)
          .setName("w")
          .setDtype(DType.F32)
          .setCodecValue(Codec.F32.id())
          .addDims(ELEMENTS)
          .setBlockElements(BLOCK);
      model.getSpecBuilder().getOptimizerBuilder().setKind("sgd").setClipNorm(1);
      answer(to, model.build());
    }
  }

  private final class Training extends TrainingGrpc.TrainingImplBase {
    @Override
    public void joinModel(JoinModelRequest request, StreamObserver<JoinModelResponse> to) {
      answer(
          to,
          JoinModelResponse.newBuilder()
              .setSession(1)
              .setWorkers(2)
              .setLeaseMs(leaseMillis)
              .build());
    }

    @Override
    public void claimRank(ClaimRankRequest request, StreamObserver<ClaimRankResponse> to) {
      answer(to, ClaimRankResponse.getDefaultInstance());
    }

    @Override
    public void leave(LeaveRequest request, StreamObserver<LeaveResponse> to) {
      if (outage.getAndDecrement() > 0) {
        to.onError(Status.UNAVAILABLE.asException());
        return;
      }
      left = request;
      answer(to, LeaveResponse.getDefaultInstance());
    }
  }

  /** Measures a step. When its factors come, another rank has made it and the next one. */
  private final class Blocks extends BlocksGrpc.BlocksImplBase {
    private volatile boolean made;

    @Override
    public StreamObserver<PushRequest> push(StreamObserver<PushResponse> to) {
      return new StreamObserver<>() {
        @Override
        public void onNext(PushRequest request) {
          PushHeader push = request.getHeader();
          if (push.getStep() == 0) {
            received.add(new Received(push, to));
            return;
          }
          if (push.hasFactors()) {
            made = true;
          }
          PushResponse.Builder ack =
              PushResponse.newBuilder().setSeq(push.getSeq()).setDuplicate(made);
          if (!made) {
            push.getBlocksList().forEach(_ -> ack.getSumsBuilder().addGradient(1));
          }
          to.onNext(ack.build());
        }

        @Override
        public void onError(Throwable gone) {}

        @Override
        public void onCompleted() {
          to.onCompleted();
        }
      };
    }
  }
}
