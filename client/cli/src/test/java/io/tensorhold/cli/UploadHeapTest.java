package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.index;
import static io.tensorhold.cli.UploadedFiles.safetensors;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.NewModel;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Uploads that would take much of the server's heap. */
@Tag("long")
class UploadHeapTest extends Uploading {
  /** Weights with a header of about 500 bytes a tensor. */
  private static byte[] weights(String prefix, int tensors) {
    return safetensors(
        IntStream.range(0, tensors)
            .mapToObj(i -> new Tensor(prefix + i + "x".repeat(440), "U8", 1, i))
            .toList());
  }

  @Test
  void contentsInOneLineCountAsChanges() throws Exception {
    String value = ", \"value\": {\"path\": \"a\", \"encoding\": \"base64\", \"content\": \"\"}";
    String body =
        "{\"key\": \"header\", \"value\": {\"summary\": \"s\"}}\n{\"key\": \"file\"%s}"
            .formatted(value.repeat(10_001));
    String path = "/api/models/" + created("team/one-line") + "/commit/main";
    assertThat(hub.send("POST", path, "application/x-ndjson", text(body)).said())
        .startsWith("400")
        .contains("limit=10000");
  }

  @Test
  void headersOfPartsAreLimitedBeforeAllAreRead() throws Exception {
    List<String> parts = List.of("a.safetensors", "b.safetensors", "c.safetensors");
    Map<String, byte[]> files = new HashMap<>();
    parts.forEach(part -> files.put(part, weights(part, 5000)));
    // Only a scan of all three headers finds that the index names tensors that are missing.
    files.put(WEIGHTS + ".index.json", index(parts, part -> part));
    assertThat(hub.commit(created("team/long-heads"), files).said())
        .startsWith("400")
        .contains("bytes of the headers");
  }

  @Test
  void largeUploadsAtOnceAllCompleteOnce() throws Exception {
    Map<String, byte[]> files = Map.of(WEIGHTS, weights("w", 700));
    List<Callable<Void>> uploads = new ArrayList<>();
    for (int i = 0; i < 4; i++) {
      String name = created("team/at-once-" + i);
      String api = "/api/models/" + name;
      uploads.add(
          () -> {
            hub.commit(name, files).json();
            hub.post(api + "/tag/main", Map.of("tag", "first")).json();
            hub.post(api + "/preupload/main", Map.of("files", List.of())).json();
            assertThat(hub.link(name, text("new"))).isNotEmpty();
            hub.commit(name, Map.of("notes", text("notes"))).json();
            assertSame(name, hub.download(name, "first"), files);
            assertThat(client.versions(client.model(name)).list()).hasSize(2);
            return null;
          });
    }
    try (ExecutorService threads = Executors.newCachedThreadPool()) {
      for (Future<Void> upload : threads.invokeAll(uploads)) {
        upload.get();
      }
    }
  }

  @Test
  void tiesAreLimitedBeforeTheyBecomeAliases() throws Exception {
    String ties =
        IntStream.rangeClosed(0, 10_000)
            .mapToObj("\"%d\": \"w\""::formatted)
            .collect(Collectors.joining(",", "{", "}"));
    List<Tensor> tensors = List.of(new Tensor("w", "U8", 1, 0));
    byte[] index =
        text("{\"metadata\": %s, \"weight_map\": {\"w\": \"a.safetensors\"}}".formatted(ties));
    String name = created("team/many-ties");
    for (Map<String, byte[]> files :
        List.of(
            Map.of(WEIGHTS, safetensors(ties, tensors)),
            Map.of(WEIGHTS + ".index.json", index, "a.safetensors", safetensors(tensors)))) {
      assertThat(hub.commit(name, files).said()).startsWith("400").contains("limit=10000");
    }
  }

  @Test
  void headersOfLoadedWeightsThatStayCount() throws Exception {
    NewModel model = new NewModel("team/long-loaded");
    for (int i = 0; i < 6000; i++) {
      model = model.tensor(i + "x".repeat(500), 1);
    }
    String name = client.create(model).name();
    String said = hub.commit(name, Map.of("notes", text("notes"))).said();
    client.delete(name, false);
    assertThat(said).startsWith("400").contains("bytes of the headers");
  }

  @Test
  void aHeaderWithManyKeysOfMetadataIsRefused() throws Exception {
    String keys =
        IntStream.range(0, 60_000)
            .mapToObj("\"%d\":\"\""::formatted)
            .collect(Collectors.joining(",", "{", "}"));
    byte[] weights = safetensors(keys, List.of(new Tensor("w", "U8", 1, 0)));
    assertThat(hub.commit(created("team/many-keys"), Map.of(WEIGHTS, weights)).said())
        .startsWith("400")
        .contains("value=60000", "limit=10000");
  }
}
