package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import io.grpc.ManagedChannel;
import io.grpc.stub.StreamObserver;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.PullRowsResponse;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.PushRowsHeader;
import io.tensorhold.proto.v1.PushRowsRequest;
import io.tensorhold.proto.v1.Room;
import io.tensorhold.proto.v1.RowsGrpc;
import io.tensorhold.proto.v1.ShardRows;
import io.tensorhold.proto.v1.ShareMemoryRequest;
import io.tensorhold.proto.v1.ShareMemoryResponse;
import io.tensorhold.wire.SharedMemory;
import io.tensorhold.wire.channel.ChannelSettings;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.atomic.AtomicReference;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Payloads between a server and clients on its host go through memory that both have. */
@Timeout(300)
@Tag("long")
class SharedMemoryTest {
  private static final int DIM = 8;
  private static final int BYTES = 1 << 20;
  private static final Pattern NAME = Pattern.compile("tensorhold-[0-9a-f]{32}");

  @TempDir private Path folder;
  private LocalServer server;
  private TensorholdClient client;
  private ManagedChannel channel;
  private ModelHandle model;
  private long seq = 1000;

  @BeforeEach
  void start() throws Exception {
    server = new LocalServer(folder, "64MiB", "1MiB", 1);
    client = server.connect();
    int colon = server.address().indexOf(':');
    channel =
        ChannelSettings.client("127.0.0.1", Integer.parseInt(server.address().substring(colon + 1)))
            .build();
    model =
        client.create(
            RowsTest.spec("m", Durability.LOGGED)
                .addParameters(
                    ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(3 << 19))
                .addParameters(
                    ParameterSpec.newBuilder()
                        .setName("large")
                        .setDtype(DType.F32)
                        .addDims(5 << 20))
                .addParameters(
                    ParameterSpec.newBuilder()
                        .setName("blocks")
                        .setDtype(DType.F32)
                        .setBlockElements(256)
                        .addDims(1 << 19))
                .build());
  }

  @AfterEach
  void stop() {
    channel.shutdownNow();
    client.close();
    server.close();
  }

  /** Names of the memory that clients share, as often as a process has mapped it. */
  private static List<String> mapped(String process) {
    try (var lines = Files.lines(Path.of("/proc", process, "maps"))) {
      return lines.map(NAME::matcher).filter(Matcher::find).map(Matcher::group).toList();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** As the one process has mapped it that this one has started. */
  static List<String> mappedByServer() {
    return ProcessHandle.current()
        .children()
        .filter(ProcessHandle::isAlive)
        .flatMap(server -> mapped(Long.toString(server.pid())).stream())
        .toList();
  }

  /** Pulls until server and client, both in this process, have the same memory: its name. */
  private static String untilShared(TensorholdClient own, ModelHandle model) {
    Set<String> before = Set.copyOf(mapped("self"));
    AtomicReference<String> shared = new AtomicReference<>();
    Replicas.until(
        "shared memory",
        () -> {
          own.pullFloats(model.parameter("w"));
          List<String> now = mapped("self");
          now.stream()
              .filter(name -> !before.contains(name) && Collections.frequency(now, name) == 2)
              .forEach(shared::set);
          return shared.get() != null;
        });
    return shared.get();
  }

  @Test
  void tensorsAndRowsGoThroughMemoryThatNobodyElseFinds() {
    Random random = new Random(7);
    float[] values = new float[3 << 19];
    long[] keys = random.longs(4000).distinct().toArray();
    float[] rows = new float[keys.length * DIM];
    String name;
    try (TensorholdClient own = server.connect();
        Session session = own.openSession("shared memory")) {
      ModelHandle same = own.model("m");
      name = untilShared(own, same);
      for (int round = 0; round < 3; round++) {
        for (int i = 0; i < values.length; i++) {
          values[i] = random.nextFloat();
        }
        for (int i = 0; i < rows.length; i++) {
          rows[i] = random.nextFloat();
        }
        var pushed =
            session.push(
                same.parameter("w"), Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values));
        session.pushRows(same.table("rows"), Operation.ASSIGN, keys, rows).join();
        pushed.join();
        float[] pulled = new float[rows.length];
        own.pullRows(same.table("rows"), keys, pulled).join();
        assertThat(Arrays.equals(pulled, rows)).isTrue();
        assertThat(Arrays.equals(own.pullFloats(same.parameter("w")), values)).isTrue();
      }
    }
    assertThat(Path.of("/dev/shm", name)).doesNotExist();
  }

  @Test
  void valuesOfStepsReplaceTheirGradientsInTheSlots() {
    float[] gradient = new float[5 << 20];
    float[] updated = new float[gradient.length];
    float[] expected = new float[gradient.length];
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("trained");
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(gradient.length);
    try (TensorholdClient own = server.connect();
        Session session = own.openSession("steps")) {
      ModelHandle trained = own.create(spec.build());
      Parameter w = trained.parameter("w");
      untilShared(own, trained);
      for (int step = 1; step <= 3; step++) {
        for (int i = 0; i < gradient.length; i++) {
          gradient[i] = i % (250 + step);
          expected[i] -= gradient[i];
        }
        session
            .stepAndPull(
                trained,
                step,
                0,
                Map.of(w, MemorySegment.ofArray(gradient)),
                Map.of(w, MemorySegment.ofArray(updated)))
            .join();
        assertThat(Arrays.mismatch(updated, expected)).isEqualTo(-1);
      }
    }
  }

  /** Sixteen MiB as stored, and a thousand blocks, are what one answer is made of at most. */
  @Test
  void muchThatIsStoredAndManyBlocksComeInSeveralAnswers() throws Exception {
    try (TensorholdClient own = server.connect();
        Session session = own.openSession("much")) {
      ModelHandle same = own.model("m");
      untilShared(own, same);
      for (String name : List.of("large", "blocks")) {
        Parameter parameter = same.parameter(name);
        float[] values = new float[(int) parameter.elements()];
        for (int i = 0; i < values.length; i++) {
          values[i] = i % 16 - 8; // q4_0 has them exactly
        }
        session.push(parameter, Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values)).join();
        MemorySegment encoded =
            MemorySegment.ofArray(new byte[Math.toIntExact(parameter.bytes(Codec.Q4_0))]);
        own.pull(parameter, Codec.Q4_0, encoded);
        float[] pulled = new float[values.length];
        Codec.Q4_0.decode(
            Kernels.best(), encoded, 0, MemorySegment.ofArray(pulled), 0, values.length);
        assertThat(Arrays.equals(pulled, values)).as(name).isTrue();
      }
    }
  }

  private PushResponse push(Session session, Room room) throws InterruptedException {
    return push(session, room, ByteString.EMPTY);
  }

  private PushResponse push(Session session, Room room, ByteString values)
      throws InterruptedException {
    Answers<PushResponse> acks = new Answers<>();
    StreamObserver<PushRowsRequest> pushes = RowsGrpc.newStub(channel).pushRows(acks);
    PushRowsHeader.Builder header =
        PushRowsHeader.newBuilder()
            .setSession(session.id())
            .setSeq(seq++)
            .setModelId(model.id())
            .setTableId(model.table("rows").id())
            .setOperation(Operation.ASSIGN)
            .setCodecValue(Codec.F32.id())
            .addKeys(5)
            .setRoom(room);
    pushes.onNext(PushRowsRequest.newBuilder().setHeader(header).setValues(values).build());
    PushResponse answer = acks.next(PushResponse.class);
    pushes.onCompleted();
    return answer;
  }

  private PullRowsResponse pull(Room room) throws InterruptedException {
    Answers<PullRowsResponse> answers = new Answers<>();
    StreamObserver<PullRowsRequest> pulls = RowsGrpc.newStub(channel).pullRows(answers);
    pulls.onNext(
        PullRowsRequest.newBuilder()
            .setModelId(model.id())
            .setTableId(model.table("rows").id())
            .setCodecValue(Codec.F32.id())
            .addShards(ShardRows.newBuilder().setCount(1))
            .addKeys(5)
            .setRoom(room)
            .build());
    PullRowsResponse answer = answers.next(PullRowsResponse.class);
    pulls.onCompleted();
    return answer;
  }

  @Test
  void stockClientSharesMemoryAndWrongRoomsAreRefused() throws Exception {
    Table table = model.table("rows");
    String name = SharedMemory.newName();
    MemorySegment memory = SharedMemory.create(name, BYTES);
    Answers<ShareMemoryResponse> shared = new Answers<>();
    StreamObserver<ShareMemoryRequest> sharing = ClusterGrpc.newStub(channel).shareMemory(shared);
    sharing.onNext(ShareMemoryRequest.newBuilder().setName(name).setBytes(BYTES).build());
    long number = shared.next(ShareMemoryResponse.class).getMemory();
    Room room = Room.newBuilder().setMemory(number).setOffset(64).setBytes(4 * DIM).build();
    Room last = room.toBuilder().setOffset(BYTES - 4 * DIM).build();
    try (Session session = client.openSession("stock")) {
      for (int i = 0; i < DIM; i++) {
        memory.set(ValueLayout.JAVA_FLOAT_UNALIGNED, 64 + 4L * i, i + 0.5f);
      }
      assertThat(push(session, room).hasError()).isFalse();
      assertThat(pull(last).getHeader().getInRoom()).isEqualTo(4 * DIM);
      assertThat(memory.asSlice(BYTES - 4 * DIM).mismatch(memory.asSlice(64, 4 * DIM)))
          .isEqualTo(-1);

      memory.asSlice(64, 4 * DIM).fill((byte) 0);
      for (Room wrong :
          new Room[] {
            last.toBuilder().setOffset(BYTES - 4 * DIM + 1).build(),
            room.toBuilder().setOffset(-64).build(),
            room.toBuilder().setOffset(Long.MAX_VALUE).build()
          }) {
        assertThat(TensorholdException.of(push(session, wrong).getError()).reason())
            .isEqualTo("REQUEST_INVALID");
        assertThat(TensorholdException.of(pull(wrong).getHeader().getError()).reason())
            .isEqualTo("REQUEST_INVALID");
      }
      Room shorter = room.toBuilder().setBytes(4 * DIM - 4).build();
      assertThat(TensorholdException.of(push(session, shorter).getError()).reason())
          .isEqualTo("PAYLOAD_LENGTH");
      assertThat(pull(shorter).getValues().size())
          .as("too small: by the socket")
          .isEqualTo(4 * DIM);
      ByteString besides = ByteString.copyFrom(new byte[4 * DIM]);
      assertThat(TensorholdException.of(push(session, room, besides).getError()).reason())
          .isEqualTo("REQUEST_INVALID");
      Room foreign = room.toBuilder().setMemory(number + 1).build();
      assertThat(TensorholdException.of(push(session, foreign).getError()).reason())
          .isEqualTo("UNAVAILABLE");

      sharing.onCompleted();
      assertThat(shared.next(String.class)).isEqualTo("completed");
      Replicas.until("the server lets go", () -> Collections.frequency(mapped("self"), name) == 1);
      memory.fill((byte) 0); // this test still has it
      assertThat(TensorholdException.of(pull(room).getHeader().getError()).reason())
          .isEqualTo("UNAVAILABLE");
      float[] pulled = new float[DIM];
      client.pullRows(table, new long[] {5}, pulled).join();
      assertThat(pulled).as("nothing was changed").startsWith(0.5f, 1.5f);
    }
  }

  @Test
  void onlyMemoryOfThisKindIsShared() throws Exception {
    Files.write(folder.resolve("secret"), new byte[BYTES]);
    String name = SharedMemory.newName();
    for (ShareMemoryRequest wrong :
        new ShareMemoryRequest[] {
          ShareMemoryRequest.newBuilder().setName(name).setBytes(BYTES).build(), // nobody made it
          ShareMemoryRequest.newBuilder()
              .setName("../.." + folder.resolve("secret"))
              .setBytes(BYTES)
              .build(),
          ShareMemoryRequest.newBuilder().setName(name).build(),
          ShareMemoryRequest.newBuilder().setName(name).setBytes(-1).build()
        }) {
      Answers<ShareMemoryResponse> answers = new Answers<>();
      ClusterGrpc.newStub(channel).shareMemory(answers).onNext(wrong);
      assertThat(answers.next(Throwable.class)).hasMessageContaining("shared memory");
    }
  }
}
