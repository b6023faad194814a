package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.MeasureModelRequest;
import io.tensorhold.proto.v1.MeasureSharingRequest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.channel.TokenHeader;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Small requests that make a server with the default heap work on large descriptions at once. */
@Tag("long")
class LargeModelCallsTest {
  private LocalCluster server;
  private TensorholdClient client;
  private ManagedChannel channel;

  @BeforeEach
  void start() throws Exception {
    server = Replicas.processes("-Xmx336m", "-XX:+ExitOnOutOfMemoryError");
    server.startServers(1, "--shards=1", "--memory.budget=128MiB");
    client = Replicas.connect(server);
    channel = AccessTest.channel(server.address(0));
    Replicas.until("a server", () -> !client.map().getShards(0).getLeader().isEmpty());
  }

  @AfterEach
  void stop() {
    channel.shutdownNow();
    client.close();
    server.close();
  }

  /** How some calls that are made at once end. */
  private Set<Status.Code> atOnce(int count, Supplier<Future<?>> call) throws Exception {
    Set<Status.Code> codes = new HashSet<>();
    List<Future<?>> calls = Stream.generate(call).limit(count).toList();
    for (Future<?> one : calls) {
      try {
        var _ = one.get();
        codes.add(Status.Code.OK);
      } catch (ExecutionException e) {
        codes.add(Status.fromThrowable(e).getCode());
      }
    }
    assertThat(server.log(0)).doesNotContain("OutOfMemoryError");
    return codes;
  }

  @Test
  void theServerOutlivesReports() throws Exception {
    long id = client.create(ManyTensorsTest.experts("experts", 90_000)).id();
    MeasureModelRequest model = MeasureModelRequest.newBuilder().setModelId(id).build();
    assertThat(atOnce(40, () -> ClusterGrpc.newFutureStub(channel).measureModel(model)))
        .contains(Status.Code.OK);
    MeasureSharingRequest shard = MeasureSharingRequest.getDefaultInstance();
    assertThat(atOnce(16, () -> VersionsGrpc.newFutureStub(channel).measureSharing(shard)))
        .containsOnly(Status.Code.OK);
  }

  @Test
  void theServerOutlivesModelsThatGrowWhenTheyAreCompleted() throws Exception {
    ModelSpec.Builder spec = ManyTensorsTest.experts("experts", 99_000).toBuilder();
    spec.getOptimizerBuilder().setKind("adamw");
    spec.getParametersBuilderList().forEach(one -> one.getOptimizerBuilder().setKind("adamw"));
    CreateModelRequest request = CreateModelRequest.newBuilder().setSpec(spec).build();
    assertThat(atOnce(4, () -> CatalogGrpc.newFutureStub(channel).createModel(request)))
        .contains(Status.Code.RESOURCE_EXHAUSTED);
  }

  @Test
  void theServerOutlivesTheFirstCallsOfModelsWithMuchMetadata() throws Exception {
    ModelSpec.Builder spec = ManyTensorsTest.experts("noted", 1).toBuilder();
    for (int i = 0; i < 250_000; i++) {
      spec.putMetadata(Integer.toString(i, 36), "");
    }
    ModelHandle model = client.create(spec.build());
    PullRequest.Builder pull = PullRequest.newBuilder().setModelId(model.id());
    pull.addBlocksBuilder().setParameterId(model.parameters().iterator().next().id()).setCount(1);
    PullRequest request = pull.build();
    try (ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor()) {
      Callable<Object> call = () -> BlocksGrpc.newBlockingStub(channel).pull(request).next();
      assertThat(atOnce(32, () -> threads.submit(call))).containsOnly(Status.Code.OK);
    }
  }

  @Test
  void theServerOutlivesTheAccessChecksOfEditions() throws Exception {
    ModelVersions base = client.versions(client.create(ManyTensorsTest.experts("base", 40_000)));
    var _ = base.seal("v");
    CreateModelRequest.Builder edition = CreateModelRequest.newBuilder().setEditionOf(1);
    edition.getSpecBuilder().setName("edition");
    edition.getBaseBuilder().setModelId(base.fork("v", "fork").id());
    BearerToken admin = BearerToken.of(client.access().init(false));
    try (TensorholdClient operator =
        TensorholdClient.connect(new ClientOptions(List.of(server.address(0))).withToken(admin))) {
      List<Grant> grants = List.of(AccessTest.grant(Permission.MANAGE, "*"));
      BearerToken eve = BearerToken.of(operator.access().createToken("eve", null, grants));
      var catalog = CatalogGrpc.newFutureStub(channel).withInterceptors(new TokenHeader(eve));
      assertThat(atOnce(64, () -> catalog.createModel(edition.build())))
          .doesNotContain(Status.Code.OK);
    }
  }

  @Test
  void aFloodOfChangesEndsWithTheRevocationOfItsCaller() throws Exception {
    long id = client.create(ManyTensorsTest.experts("experts", 90_000)).id();
    BearerToken admin = BearerToken.of(client.access().init(false));
    try (TensorholdClient operator =
        TensorholdClient.connect(new ClientOptions(List.of(server.address(0))).withToken(admin))) {
      List<Grant> grants = List.of(AccessTest.grant(Permission.MANAGE, "experts*"));
      BearerToken eve = BearerToken.of(operator.access().createToken("eve", null, grants));
      var catalog = CatalogGrpc.newFutureStub(channel).withInterceptors(new TokenHeader(eve));
      operator.setOptimizer("experts", Map.of("", Map.of("lr", 0.5))); // answers are decoded now
      List<Future<?>> flood = new ArrayList<>();
      for (int i = 0; i < 300; i++) {
        var rename = RenameModelRequest.newBuilder().setModelId(id).setName("experts" + i);
        flood.add(catalog.renameModel(rename.build()));
      }
      Replicas.until("a change", () -> flood.stream().anyMatch(Future::isDone));
      operator.access().revoke("eve", new byte[0]);

      Iterator<Future<?>> calls = flood.iterator();
      assertThat(atOnce(flood.size(), calls::next)).contains(Status.Code.UNAVAILABLE);
      assertThat(server.log(0).lines().filter(line -> line.contains("is renamed")))
          .hasSizeBetween(1, 100);
      assertThat(server.log(0)).doesNotContain("did not answer");
    }
  }
}
