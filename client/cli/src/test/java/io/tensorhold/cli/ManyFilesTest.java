package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.examples.LocalCluster;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

@Tag("long")
class ManyFilesTest {
  private static List<Map<String, Object>> emptyFiles(String folder, int count) {
    return IntStream.range(0, count)
        .mapToObj(i -> Map.of("path", folder + "/" + i, "encoding", "base64", "content", ""))
        .map(file -> HubClient.line("file", file))
        .toList();
  }

  private static boolean serves(LocalCluster server, String http) {
    try {
      return server.log(0).contains(http);
    } catch (IOException notYet) {
      return false;
    }
  }

  @Test
  void aRepositoryGetsNoMoreFilesThanItsCommitsHaveHeapFor() throws Exception {
    String http = "127.0.0.1:" + LocalCluster.freePort();
    try (LocalCluster server = Replicas.processes("-Xmx160m", "-XX:+ExitOnOutOfMemoryError")) {
      server.startServers(1, "--shards=1", "--memory.budget=64MiB", "--http.listen=" + http);
      Replicas.until("the endpoint", () -> serves(server, http));
      HubClient hub = new HubClient(http, "");
      Map<String, String> header = Map.of("summary", "more");
      assertThat(hub.create("a/many").said()).startsWith("200");
      assertThat(hub.commit("a/many", header, emptyFiles("a", 9000)).said()).startsWith("200");
      assertThat(hub.commit("a/many", header, emptyFiles("b", 9000)).said())
          .contains("files of a repository: value=18000");
      assertThat(hub.commit("a/many", header, emptyFiles("b", 5000)).said()).startsWith("200");
      byte[] weights =
          UploadedFiles.safetensors(
              IntStream.range(0, 7000)
                  .mapToObj(i -> new UploadedFiles.Tensor("t" + i, "F32", 1, i))
                  .toList());
      assertThat(hub.commit("a/many", Map.of("model.safetensors", weights)).said())
          .contains("other files of a repository: value=21000");
    }
  }
}
