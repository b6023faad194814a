package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.ManagedChannel;
import io.grpc.stub.StreamObserver;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.BlockRange;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PullResponse;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.PullRowsResponse;
import io.tensorhold.proto.v1.PushRequest;
import io.tensorhold.proto.v1.PushResponse;
import io.tensorhold.proto.v1.RowsGrpc;
import io.tensorhold.proto.v1.ShardRows;
import io.tensorhold.wire.channel.ChannelSettings;
import java.nio.file.Path;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.io.TempDir;

/** Pulls that share a stream, by a stock client: none waits for another. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class SmallPullsTest {
  /** A server waits for its catalog to come so far, for seconds, and gives up. */
  private static final long NEVER = 1L << 40;

  private LocalServer server;
  private TensorholdClient client;
  private ManagedChannel channel;
  private ModelHandle model;

  @BeforeAll
  void start(@TempDir Path folder) throws Exception {
    server = new LocalServer(folder, "64MiB", "1MiB", 1);
    client = server.connect();
    int colon = server.address().indexOf(':');
    channel =
        ChannelSettings.client("127.0.0.1", Integer.parseInt(server.address().substring(colon + 1)))
            .build();
    ModelSpec.Builder spec =
        RowsTest.spec("m", Durability.LOGGED)
            .addParameters(
                ParameterSpec.newBuilder()
                    .setName("w")
                    .setDtype(DType.F32)
                    .setBlockElements(256)
                    .addDims(1 << 20));
    model = client.create(spec.build());
  }

  @AfterAll
  void stop() {
    channel.shutdownNow();
    client.close();
    server.close();
  }

  private PullRequest.Builder blocks(long id, int count) {
    Parameter parameter = model.parameter("w");
    return PullRequest.newBuilder()
        .setId(id)
        .setModelId(model.id())
        .addBlocks(BlockRange.newBuilder().setParameterId(parameter.id()).setCount(count));
  }

  private PullRowsRequest.Builder rows(long id) {
    return PullRowsRequest.newBuilder()
        .setId(id)
        .setModelId(model.id())
        .setTableId(model.table("rows").id())
        .addShards(ShardRows.newBuilder().setCount(1))
        .addKeys(7);
  }

  @Test
  void slowPullHoldsUpNothingElseOfItsConnection() throws Exception {
    Answers<PullResponse> answers = new Answers<>();
    StreamObserver<PullRequest> pulls = BlocksGrpc.newStub(channel).pullEach(answers);
    Answers<PullRowsResponse> rowAnswers = new Answers<>();
    StreamObserver<PullRowsRequest> rowPulls = RowsGrpc.newStub(channel).pullRows(rowAnswers);
    pulls.onNext(blocks(1, 1).setCatalogIndex(NEVER).build());
    rowPulls.onNext(rows(1).setCatalogIndex(NEVER).build());

    pulls.onNext(blocks(2, 1).build());
    rowPulls.onNext(rows(2).build());

    assertThat(answers.next())
        .isInstanceOfSatisfying(
            PullResponse.class, answer -> assertThat(answer.getHeader().getId()).isEqualTo(2));
    assertThat(rowAnswers.next())
        .isInstanceOfSatisfying(
            PullRowsResponse.class, answer -> assertThat(answer.getHeader().getId()).isEqualTo(2));
    assertThat(
            ClusterGrpc.newBlockingStub(channel)
                .getClusterMap(GetClusterMapRequest.getDefaultInstance())
                .getServersCount())
        .isEqualTo(1);
    assertThat(answers.waiting()).as("the slow one still waits").isEmpty();
    assertThat(rowAnswers.waiting()).isEmpty();
  }

  @Test
  void pullOfMoreThanAMessageIsRefusedAndTheStreamGoesOn() throws Exception {
    Answers<PullResponse> answers = new Answers<>();
    StreamObserver<PullRequest> pulls = BlocksGrpc.newStub(channel).pullEach(answers);

    pulls.onNext(blocks(1, 1025).build());
    assertThat(answers.next())
        .isInstanceOfSatisfying(
            PullResponse.class,
            answer ->
                assertThat(TensorholdException.of(answer.getHeader().getError()))
                    .hasMessageContaining("1024 blocks")
                    .satisfies(e -> assertThat(e.reason()).isEqualTo("LIMIT")));

    pulls.onNext(blocks(2, 1024).build());
    assertThat(answers.next())
        .isInstanceOfSatisfying(
            PullResponse.class,
            answer -> assertThat(answer.getPayload().size()).isEqualTo(1 << 20));
    pulls.onCompleted();
    assertThat(answers.next()).isEqualTo("completed");
  }

  @Test
  void serverThatStopsEndsTheStreamsThatClientsKeepOpen(@TempDir Path folder) throws Exception {
    Answers<PullRowsResponse> pulls = new Answers<>();
    Answers<PushResponse> pushes = new Answers<>();
    ManagedChannel own;
    try (LocalServer stopping = new LocalServer(folder, "64MiB", "1MiB", 1)) {
      int colon = stopping.address().indexOf(':');
      int port = Integer.parseInt(stopping.address().substring(colon + 1));
      own = ChannelSettings.client("127.0.0.1", port).build();
      RowsGrpc.newStub(own).pullRows(pulls).onNext(rows(1).build());
      BlocksGrpc.newStub(own).push(pushes).onNext(PushRequest.getDefaultInstance());
      assertThat(pulls.next()).as("a refusal").isInstanceOf(PullRowsResponse.class);
      assertThat(pushes.next()).as("a refusal").isInstanceOf(PushResponse.class);
    }
    assertThat(pulls.next()).isEqualTo("completed");
    assertThat(pushes.next()).isEqualTo("completed");
    own.shutdownNow();
  }
}
