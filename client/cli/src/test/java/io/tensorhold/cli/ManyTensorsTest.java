package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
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
}
