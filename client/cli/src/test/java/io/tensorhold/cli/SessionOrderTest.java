package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.within;

import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.stub.StreamObserver;
import io.tensorhold.client.BlockPayload;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.RowGradients;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushPullResponse;
import io.tensorhold.proto.v1.PushRequest;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.PushRowsRequest;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.proto.v1.RowsGrpc;
import io.tensorhold.wire.channel.ChannelSettings;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Pushes of one session to one block are applied in the order they were made. */
@Timeout(300)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class SessionOrderTest {
  private static final int ELEMENTS = 1 << 18;
  private static final int DIM = 4;

  /** No memory has this number: a push whose payload lies there is refused, and to be retried. */
  private static final Room LOST = Room.newBuilder().setMemory(1).setBytes(4 * DIM).build();

  private LocalServer server;
  private TensorholdClient client;
  private ManagedChannel channel;

  @BeforeAll
  void start(@TempDir Path data) throws Exception {
    server = new LocalServer(data, "64MiB", "1MiB", 1);
    client =
        TensorholdClient.connect(
            new ClientOptions(List.of(server.address())).withMaxInFlightBytes(1 << 20));
    int port = Integer.parseInt(server.address().split(":", -1)[1]);
    channel = ChannelSettings.client("127.0.0.1", port).build();
  }

  @AfterAll
  void stop() {
    channel.shutdownNow();
    client.close();
    server.close();
  }

  private ModelHandle create(String name, int elements, Consistency consistency, int workers) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName(name).setConsistency(consistency).setWorkers(workers);
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(elements);
    spec.addParametersBuilder().setName("small").setDtype(DType.F32).addDims(DIM);
    spec.addParametersBuilder().setName("rows").setDtype(DType.F32).getTableBuilder().setDim(DIM);
    return client.create(spec.build());
  }

  private static MemorySegment full(int elements, float value) {
    float[] values = new float[elements];
    Arrays.fill(values, value);
    return MemorySegment.ofArray(values);
  }

  private static ByteString values(float value) {
    ByteBuffer values = ByteBuffer.allocate(4 * DIM).order(ByteOrder.LITTLE_ENDIAN);
    while (values.hasRemaining()) {
      values.putFloat(value);
    }
    return ByteString.copyFrom(values.flip());
  }

  /** Assigns all of a small tensor; the payload lies in lost memory if there is no value. */
  private static PushRequest block(ModelHandle model, Session session, long seq, float... value) {
    PushHeader.Builder header =
        PushHeader.newBuilder()
            .setSession(session.id())
            .setSeq(seq)
            .setAckedBelow(1)
            .setModelId(model.id())
            .setOperation(Operation.ASSIGN);
    header
        .addBlocksBuilder()
        .setParameterId(model.parameter("w").id())
        .setCodecValue(Codec.F32.id())
        .setPayloadBytes(4 * DIM);
    return value.length == 0
        ? PushRequest.newBuilder().setHeader(header.setRoom(LOST)).build()
        : PushRequest.newBuilder().setHeader(header).setPayload(values(value[0])).build();
  }

  private static PushRowsRequest row(ModelHandle model, Session session, long seq, float... value) {
    PushRowsHeader.Builder header =
        PushRowsHeader.newBuilder()
            .setSession(session.id())
            .setSeq(seq)
            .setAckedBelow(1)
            .setModelId(model.id())
            .setTableId(model.table("rows").id())
            .setOperation(Operation.ASSIGN)
            .setCodecValue(Codec.F32.id())
            .addKeys(5);
    return value.length == 0
        ? PushRowsRequest.newBuilder().setHeader(header.setRoom(LOST)).build()
        : PushRowsRequest.newBuilder().setHeader(header).setValues(values(value[0])).build();
  }

  private static String reason(PushResponse answer) {
    return answer.hasError() ? TensorholdException.of(answer.getError()).reason() : "";
  }

  @Test
  void pushBehindOneThatIsRetriedIsNotAppliedBeforeIt() throws Exception {
    ModelHandle model = create("retried", DIM, Consistency.ASP, 0);
    try (Session session = client.openSession("stock")) {
      Answers<PushResponse> acks = new Answers<>();
      StreamObserver<PushRequest> pushes = BlocksGrpc.newStub(channel).push(acks);
      pushes.onNext(block(model, session, 1));
      pushes.onNext(block(model, session, 2, 2));
      assertThat(reason(acks.next(PushResponse.class))).isEqualTo("UNAVAILABLE");
      assertThat(reason(acks.next(PushResponse.class))).isEqualTo("UNAVAILABLE");
      pushes.onNext(block(model, session, 1, 1));
      pushes.onNext(block(model, session, 2, 2));
      assertThat(reason(acks.next(PushResponse.class))).isEmpty();
      assertThat(reason(acks.next(PushResponse.class))).isEmpty();
      pushes.onCompleted();
      assertThat(client.pullFloats(model.parameter("w"))).containsOnly(2);

      Answers<PushPullResponse> blocks = new Answers<>();
      StreamObserver<PushRequest> pulls = BlocksGrpc.newStub(channel).pushPull(blocks);
      pulls.onNext(block(model, session, 3));
      pulls.onNext(block(model, session, 4, 4));
      for (int i = 0; i < 2; i++) {
        assertThat(reason(blocks.next(PushPullResponse.class).getHeader().getAck()))
            .isEqualTo("UNAVAILABLE");
      }
      pulls.onCompleted();
      assertThat(client.pullFloats(model.parameter("w"))).containsOnly(2);

      Answers<PushResponse> ofRows = new Answers<>();
      StreamObserver<PushRowsRequest> rows = RowsGrpc.newStub(channel).pushRows(ofRows);
      rows.onNext(row(model, session, 5));
      rows.onNext(row(model, session, 6, 6));
      assertThat(reason(ofRows.next(PushResponse.class))).isEqualTo("UNAVAILABLE");
      assertThat(reason(ofRows.next(PushResponse.class))).isEqualTo("UNAVAILABLE");
      rows.onCompleted();
      assertThat(RowsTest.pull(client, model.table("rows"), 5)).containsOnly(0);
    }
  }

  /** Names of shared memory that both client and server, which are this process, have mapped. */
  private static Set<String> shared() {
    try (var lines = Files.lines(Path.of("/proc/self/maps"))) {
      List<String> names =
          lines
              .filter(line -> line.contains("/dev/shm/"))
              .map(line -> line.split("/", 2)[1])
              .toList();
      return names.stream()
          .filter(name -> Collections.frequency(names, name) == 2)
          .collect(Collectors.toSet());
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Whole tensors go through shared memory, the small pushes behind them by the socket. */
  @Test
  void sessionThatEndsLosesItsOwnSharedMemoryAlone() {
    ModelHandle model = create("beside", ELEMENTS, Consistency.BSP, 2);
    Parameter w = model.parameter("w");
    Slice end = Slice.of(w.shape(), new long[] {ELEMENTS - 100}, new long[] {ELEMENTS});
    Set<String> others = shared();
    try (TensorholdClient own = server.connect();
        Session session = own.openSession("own")) {
      Replicas.until(
          "shared memory",
          () -> {
            own.pullFloats(w);
            return shared().size() > others.size();
          });
      Set<String> before = shared();
      Worker other = own.joinModel("beside", new JoinOptions(0, 2));
      var _ = other.step(1, Map.of(w, full(ELEMENTS, 1)));
      Replicas.until("a step that waits", () -> !own.training(model).waits(model.id()).isEmpty());
      List<CompletableFuture<?>> pushes = new ArrayList<>();
      for (int i = 1; i <= 8; i++) {
        pushes.add(session.push(w, Operation.ASSIGN, Codec.F32, full(ELEMENTS, i)));
        pushes.add(session.push(w, end, Operation.ASSIGN, Codec.F32, full(100, -i)));
        if (i == 4) {
          other.abandon();
        }
      }
      pushes.forEach(CompletableFuture::join);
      assertThat(own.pullFloats(w)).startsWith(8).endsWith(-8);
      assertThat(shared()).isEqualTo(before);
    }
  }

  @Test
  void pushOfAnotherThreadComesAfterAllMessagesOfTheOneBefore() throws Exception {
    int elements = 8 * ELEMENTS; // eight times the in-flight window
    Parameter w = create("threads", elements, Consistency.ASP, 0).parameter("w");
    Slice end = Slice.of(w.shape(), new long[] {elements - 100}, new long[] {elements});
    try (Session session = client.openSession("threads")) {
      for (int round = 1; round <= 5; round++) {
        MemorySegment whole = full(elements, round);
        Thread first =
            Thread.ofPlatform()
                .start(
                    () -> {
                      var _ = session.push(w, Operation.ASSIGN, Codec.F32, whole);
                    });
        Replicas.until("the window is full", () -> waits(first));
        var _ = session.push(w, end, Operation.ASSIGN, Codec.F32, full(100, -round));
        first.join();
        session.flush();
        assertThat(client.pullFloats(w)[elements - 1]).isEqualTo(-round);
      }
    }
  }

  private static boolean waits(Thread thread) {
    return thread.getState() == Thread.State.WAITING || !thread.isAlive();
  }

  /** Each rank makes two steps at once, each larger than the window. */
  @Test
  void ranksWhoseStepsAreLargerThanTheWindowDoNotWaitForEachOtherForEver() throws Exception {
    ModelHandle model = create("window", 4 * ELEMENTS, Consistency.BSP, 2);
    Parameter w = model.parameter("w");
    List<Worker> workers =
        List.of(
            client.joinModel("window", new JoinOptions(0, 2)),
            client.joinModel("window", new JoinOptions(1, 2)));
    List<Thread> threads = new ArrayList<>();
    for (Worker worker : workers) {
      for (int step = 1; step <= 2; step++) {
        int now = step;
        Thread thread =
            Thread.ofPlatform()
                .start(
                    () -> {
                      var _ = worker.step(now, Map.of(w, full(4 * ELEMENTS, now)));
                    });
        Replicas.until("the window is full", () -> waits(thread));
        threads.add(thread);
      }
    }
    for (Thread thread : threads) {
      thread.join();
    }
    workers.parallelStream().forEach(Worker::close);
    assertThat(client.pullFloats(w)).containsOnly(-3);
  }

  /** They take two streams; the push has its small tensor in its last message. */
  @Test
  void stepThatBringsValuesBackDoesNotOvertakeAPush() {
    ModelHandle model = create("methods", 16 * ELEMENTS, Consistency.ASP, 0);
    Parameter w = model.parameter("w");
    Parameter small = model.parameter("small");
    float[] updated = new float[DIM];
    try (TensorholdClient own = server.connect();
        Session session = own.openSession("methods")) {
      for (int round = 1; round <= 3; round++) {
        List<BlockPayload> blocks = new ArrayList<>();
        for (int block = 0; block < w.blocks(); block++) {
          blocks.add(new BlockPayload(w, block, Codec.F32, full(ELEMENTS, round)));
        }
        blocks.add(new BlockPayload(small, 0, Codec.F32, full(DIM, round)));
        var _ = session.pushBlocks(model, Operation.ASSIGN, blocks);
        session
            .stepAndPull(
                model,
                round,
                0,
                Map.of(small, full(DIM, 0.5f)),
                Map.of(small, MemorySegment.ofArray(updated)))
            .join();
        assertThat(updated).containsOnly(round - 0.5f);
        session.flush();
        assertThat(client.pullFloats(small)).containsOnly(round - 0.5f);
      }
    }
  }

  /** The trust ratio of lamb shows which weights the shard has measured. */
  @Test
  void bspStepDoesNotOvertakeAPush() {
    NewModel lamb = new NewModel("measured").tensor("w", 4 * ELEMENTS).tensor("small", DIM);
    ModelHandle model = client.create(lamb.optimizer("lamb", Map.of("lr", 0.1)).bsp(1));
    Parameter small = model.parameter("small");
    try (TensorholdClient own = server.connect();
        Worker worker = own.joinModel("measured", 0, 1)) {
      Session session = worker.session();
      for (int step = 1; step <= 20; step++) {
        session.push(small, Operation.ASSIGN, Codec.F32, full(DIM, 100)).join();
        var _ = session.push(model.parameter("w"), Operation.ADD, Codec.F32, full(4 * ELEMENTS, 0));
        var _ = session.push(small, Operation.ASSIGN, Codec.F32, full(DIM, 1));
        worker.step(step, Map.of(small, full(DIM, 1))).join();
        assertThat(client.pullFloats(small)[0]).isCloseTo(0.9f, within(1e-4f));
      }
    }
  }

  @Test
  void pushesBehindAStepOfBlocksAndRowsComeAfterIt() {
    ModelHandle model = create("tables", DIM, Consistency.ASP, 1);
    Parameter w = model.parameter("w");
    Table rows = model.table("rows");
    try (Worker worker = client.joinModel("tables", 0, 1)) {
      for (int step = 1; step <= 20; step++) {
        var _ =
            worker.step(
                step,
                Map.of(w, full(DIM, 1)),
                List.of(new RowGradients(rows, new long[] {5}, new float[] {1, 1, 1, 1})));
        var _ = worker.session().push(w, Operation.ASSIGN, Codec.F32, full(DIM, step));
        worker.session().flush();
        assertThat(client.pullFloats(w)).containsOnly(step);
      }
    }
  }

  @Test
  void stepThatIsRepeatedAfterAChangeOfTheRateHasTheNewOne() {
    ModelHandle model = create("repeated-rate", DIM, Consistency.BSP, 2);
    var ones = Map.of(model.parameter("w"), full(DIM, 1));
    try (Worker first = client.joinModel(model.name(), 0, 2);
        Worker second = client.joinModel(model.name(), 1, 2)) {
      var cancelled = first.step(1, ones);
      Replicas.until("it waits", () -> !client.training(model).waits(model.id()).isEmpty());
      cancelled.cancel(true);
      client.setOptimizer(model.name(), Map.of("", Map.of("lr", 0.25)));
      var repeated = first.step(1, ones);
      // Its stream has delivered the repetition when it answers a later push.
      first.session().push(model.parameter("small"), Operation.ADD, Codec.F32, full(DIM, 0)).join();
      second.step(1, ones).join();
      repeated.join();
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsOnly(-0.25f);
  }
}
