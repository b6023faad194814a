package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.grpc.Channel;
import io.grpc.ClientInterceptors;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import io.grpc.stub.StreamObserver;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.LeaveRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OpenSessionRequest;
import io.tensorhold.proto.v1.OpenSessionResponse;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.PushRequest;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.server.base.SessionNumber;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.ChannelSettings;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.io.TempDir;

/** What one client does with sessions, by mistake or in great numbers, harms no other's. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class OthersSessionsTest {
  private static final int SHORT_SESSIONS = 4200; // more than a shard remembers

  private LocalServer server;
  private TensorholdClient owner;
  private ManagedChannel other;
  private ModelHandle model;
  private float expected;

  @BeforeAll
  void start(@TempDir Path folder) throws Exception {
    server = new LocalServer(folder, "64MiB", "1MiB", 1);
    owner = server.connect();
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("m");
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
    model = owner.create(spec.build());
    int port = Integer.parseInt(server.address().substring(server.address().indexOf(':') + 1));
    other = ChannelSettings.client("127.0.0.1", port).build();
  }

  @AfterAll
  void stop() {
    other.shutdownNow();
    owner.close();
    server.close();
  }

  private PushRequest push(long session, long seq, long ackedBelow) {
    return push(model, session, seq, ackedBelow);
  }

  private static PushRequest push(ModelHandle model, long session, long seq, long ackedBelow) {
    PushHeader.Builder header =
        PushHeader.newBuilder()
            .setSession(session)
            .setSeq(seq)
            .setAckedBelow(ackedBelow)
            .setModelId(model.id())
            .setOperation(Operation.ADD);
    header
        .addBlocksBuilder()
        .setParameterId(model.parameter("w").id())
        .setCodec(Codec.CODEC_F32)
        .setPayloadBytes(4);
    ByteBuffer one = ByteBuffer.allocate(4).order(ByteOrder.LITTLE_ENDIAN).putFloat(0, 1);
    return PushRequest.newBuilder().setHeader(header).setPayload(ByteString.copyFrom(one)).build();
  }

  /** Sends pushes by the other client's connection, and counts those that were applied. */
  private List<PushResponse> send(List<PushRequest> pushes) throws InterruptedException {
    Answers<PushResponse> answers = new Answers<>();
    StreamObserver<PushRequest> stream = BlocksGrpc.newStub(other).push(answers);
    pushes.forEach(stream::onNext);
    List<PushResponse> all = new ArrayList<>();
    while (all.size() < pushes.size()) {
      all.add(answers.next(PushResponse.class));
    }
    stream.onCompleted();
    expected += all.stream().filter(one -> !one.hasError() && !one.getDuplicate()).count();
    return all;
  }

  private PushResponse sendOne(long session, long seq, long ackedBelow) throws Exception {
    return send(List.of(push(session, seq, ackedBelow))).getFirst();
  }

  private static String reason(PushResponse answer) {
    return answer.hasError() ? TensorholdException.of(answer.getError()).reason() : "applied";
  }

  /** Adds 1 as the SDK does it. */
  private void add(Session session) {
    MemorySegment one = Arena.ofAuto().allocateFrom(ValueLayout.JAVA_FLOAT, 1);
    session.push(model.parameter("w"), Operation.ADD, io.tensorhold.numerics.Codec.F32, one).join();
    expected++;
  }

  private void requireAllApplied() {
    assertThat(owner.pullFloats(model.parameter("w"))).containsExactly(expected);
  }

  @Test
  void thousandsOfShortSessionsOfOneClientLeaveAnothersAlone() throws Exception {
    try (Session pushed = owner.openSession("has pushed");
        Session fresh = owner.openSession("has not pushed yet")) {
      add(pushed);
      List<Future<OpenSessionResponse>> opened = new ArrayList<>();
      for (int i = 0; i < SHORT_SESSIONS; i++) {
        opened.add(
            CatalogGrpc.newFutureStub(other).openSession(OpenSessionRequest.getDefaultInstance()));
      }
      List<Long> shorts = new ArrayList<>();
      for (Future<OpenSessionResponse> one : opened) {
        shorts.add(one.get().getSession());
      }
      shorts.sort(Long::compareUnsigned);
      assertThat(send(shorts.stream().map(one -> push(one, 1, 1)).toList()))
          .noneMatch(PushResponse::hasError);
      assertThat(reason(sendOne(shorts.getFirst(), 2, 2))).isEqualTo("SESSION_EXPIRED");
      assertThat(reason(sendOne(shorts.getLast(), 2, 2))).isEqualTo("applied");
      add(pushed);
      add(fresh);
      requireAllApplied();
    }
  }

  @Test
  void numberThatNoSessionHasIsRefused() throws Exception {
    try (Session session = owner.openSession("owner")) {
      for (long number : new long[] {1, session.id() - 1, session.id() + 1, 1L << 50, -1}) {
        assertThat(reason(sendOne(number, 1, 1))).isEqualTo("SESSION_UNKNOWN");
      }
      add(session);
      requireAllApplied();
    }
  }

  @Test
  void impossibleNumbersOfPushesUnderAnothersSessionChangeNothing() throws Exception {
    try (Session session = owner.openSession("owner")) {
      add(session);
      assertThat(reason(sendOne(session.id(), 1L << 60, 1L << 60))).isEqualTo("REQUEST_INVALID");
      assertThat(reason(sendOne(session.id(), 2, 3))).isEqualTo("REQUEST_INVALID");
      assertThat(reason(sendOne(session.id(), 2, -1))).isEqualTo("REQUEST_INVALID");
      add(session);
      requireAllApplied();
    }
  }

  /** A push that was never applied must not be acknowledged as a duplicate. */
  @Test
  void pushThatAnotherHasDeclaredDoneIsRefused() throws Exception {
    Session session = owner.openSession("owner");
    add(session);
    assertThat(reason(sendOne(session.id(), 1000, 1000))).isEqualTo("applied");
    assertThatThrownBy(() -> add(session)).hasMessageContaining("two programs push under one");
    requireAllApplied();
    session.close();
  }

  @Test
  void closedSessionIsForgottenAtOnce() throws Exception {
    Session session = owner.openSession("short");
    add(session);
    session.close();
    // The shard's log has it when the next push does.
    try (Session next = owner.openSession("next")) {
      add(next);
    }
    assertThat(reason(sendOne(session.id(), 2, 2))).isEqualTo("SESSION_EXPIRED");
    requireAllApplied();
  }

  /** Else it could reconnect until it shares a group with another team's worker, and evict that. */
  @Test
  void workersOfAnIdentityKeepToItsGroups(@TempDir Path data) throws Exception {
    try (LocalServer closed = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = closed.connect()) {
      open.create(new NewModel("m").tensor("w", 1).optimizer("sgd", Map.of("lr", 1.0)));
      BearerToken token = BearerToken.of(open.access().init(false));
      Set<Integer> groups = new HashSet<>();
      for (int rank = 0; rank < 12; rank++) {
        try (TensorholdClient client = AccessTest.connect(closed, token);
            Worker worker = client.joinModel("m", rank, 0)) {
          groups.add(SessionNumber.group(worker.session().id()));
        }
      }
      assertThat(groups).hasSizeLessThanOrEqualTo(8);
    }
  }

  @Test
  void anotherIdentityCanNeitherPushUnderAWorkersNumberNorEndItsLock(@TempDir Path data)
      throws Exception {
    try (LocalServer closed = new LocalServer(data, "64MiB", "1MiB", 1);
        TensorholdClient open = closed.connect()) {
      ModelHandle twin = open.create(new NewModel("m").tensor("w", 1));
      ManagedChannel channel =
          ManagedChannelBuilder.forTarget(closed.address()).usePlaintext().build();
      try (TensorholdClient manager =
              AccessTest.connect(closed, BearerToken.of(open.access().init(false)));
          Worker load = manager.joinAlone(twin, "load")) {
        Grant grant = Grant.newBuilder().setPermission(Permission.PUSH).setModels("m").build();
        Metadata token = new Metadata();
        token.put(
            Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER),
            "Bearer " + manager.access().createToken("trainer", null, List.of(grant)));
        Channel trainer =
            ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(token));
        Answers<PushResponse> answers = new Answers<>();
        BlocksGrpc.newStub(trainer).push(answers).onNext(push(twin, load.session().id(), 1, 1));
        assertThat(reason(answers.next(PushResponse.class))).isEqualTo("SESSION_UNKNOWN");
        var _ =
            TrainingGrpc.newBlockingStub(trainer)
                .leave(LeaveRequest.newBuilder().setSession(load.session().id()).build());
        assertThat(manager.training(twin).sessions()).hasSize(1);
      } finally {
        channel.shutdownNow();
      }
    }
  }
}
