package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.assertj.core.api.InstanceOfAssertFactories.THROWABLE;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.FutureTask;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** A server with the default heap, and a model with as many tensors as a mixture of experts has. */
@Tag("long")
class ManyTensorsTest {
  private static final String NAME = "team/experts";
  private static final int VERSIONS = 40;

  @Test
  void theServerOutlivesDownloadsOfAllVersions() throws Exception {
    List<Tensor> tensors =
        IntStream.range(0, 18_432)
            .mapToObj(i -> new Tensor("model.layers.mlp.experts." + i + ".weight", "BF16", 4, i))
            .toList();
    byte[] config = UploadedFiles.text("{}");
    String http = "127.0.0.1:" + LocalCluster.freePort();
    HubClient hub = new HubClient(http, "");
    try (LocalCluster server = Replicas.processes("-Xmx336m", "-XX:+ExitOnOutOfMemoryError")) {
      server.startServers(1, "--shards=1", "--memory.budget=128MiB", "--http.listen=" + http);
      try (TensorholdClient client = Replicas.connect(server)) {
        Replicas.until("a server", () -> !client.map().getShards(0).getLeader().isEmpty());
        hub.create(NAME).json();
        hub.commit(NAME, Map.of(Uploading.WEIGHTS, safetensors(tensors), "config.json", config))
            .json();
        ModelVersions versions = client.versions(client.model(NAME));
        IntStream.range(0, VERSIONS).forEach(i -> versions.seal("night-" + i));
      }
      for (int i = 0; i < VERSIONS; i++) {
        String path = "/%s/resolve/night-%d/config.json".formatted(NAME, i);
        assertThat(hub.get(path).bytes()).isEqualTo(config);
      }
    }
  }

  @Test
  void theServerOutlivesLookupsAtOnce() throws Exception {
    String http = "127.0.0.1:" + LocalCluster.freePort();
    HubClient hub = new HubClient(http, "");
    try (LocalCluster server = Replicas.processes("-Xmx336m", "-XX:+ExitOnOutOfMemoryError")) {
      server.startServers(1, "--shards=1", "--memory.budget=128MiB", "--http.listen=" + http);
      try (TensorholdClient client = Replicas.connect(server)) {
        client.create(experts(NAME, 90_000));
        for (String path :
            List.of(
                "/console/model?model=" + NAME,
                "/console/tensor?tensor=w&model=" + NAME,
                "/api/models?filter=safetensors")) {
          List<FutureTask<String>> lookups =
              Stream.generate(() -> new FutureTask<>(() -> hub.get(path).said())).limit(8).toList();
          lookups.forEach(Thread::startVirtualThread);
          for (FutureTask<String> one : lookups) {
            assertThat(one.get()).as(path).isEqualTo("200");
          }
        }
        client.setOptimizer(NAME, Map.of("", Map.of("lr", 0.5)));
        assertThat(hub.get("/console/model?model=" + NAME).json().at("/about/optimizer/hyper/lr"))
            .hasToString("0.5");
      }
    }
  }

  /** A model with the tensor {@code w}, and so many more. */
  static ModelSpec experts(String name, int tensors) {
    ModelSpec.Builder spec = AccessTest.model(name).toBuilder();
    for (int i = 0; i < tensors; i++) {
      spec.addParameters(
          spec.getParameters(0).toBuilder().setName("model.layers.mlp.experts." + i + ".weight"));
    }
    return spec.build();
  }

  /** Each tensor that differs is described with a whole optimizer. */
  @Test
  void hyperParametersLeaveAModelThatCanBeOpened() throws Exception {
    try (LocalCluster server = Replicas.processes("-Xmx336m", "-XX:+ExitOnOutOfMemoryError")) {
      server.startServers(1, "--shards=1", "--memory.budget=128MiB");
      try (TensorholdClient client = Replicas.connect(server)) {
        OptimizerSpec adamw = OptimizerSpec.newBuilder().setKind("adamw").build();
        client.create(experts(NAME, 70_000).toBuilder().setOptimizer(adamw).build());
        assertThatThrownBy(() -> client.setOptimizer(NAME, rates(0, 70_000)))
            .hasMessageContaining("bytes of a model's specification");

        List<FutureTask<ModelHandle>> halves =
            Stream.of(rates(0, 25_000), rates(25_000, 50_000))
                .map(rates -> new FutureTask<>(() -> client.setOptimizer(NAME, rates)))
                .toList();
        halves.forEach(Thread::startVirtualThread);
        assertThat(halves.stream().map(half -> catchThrowable(half::get)).filter(Objects::nonNull))
            .singleElement(THROWABLE)
            .hasMessageContaining("bytes of a model's specification");
        assertThat(client.model(NAME).parameters()).hasSize(70_001);
      }
    }
  }

  /** A rate of its own for each of some experts. */
  private static Map<String, Map<String, Double>> rates(int from, int to) {
    return IntStream.range(from, to)
        .boxed()
        .collect(
            Collectors.toMap(
                i -> "model.layers.mlp.experts." + i + ".weight", i -> Map.of("lr", 1.0 + i)));
  }
}
