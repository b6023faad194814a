package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.random;
import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import io.tensorhold.client.ModelHandle;
import java.net.Socket;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Uploads that have files in common with other commits. */
@Tag("long")
class UploadOverlapTest extends Uploading {
  private static final String CONFIG = "config.json";

  /** The files that huggingface_hub sends: it leaves out those whose hash it is told. */
  private Map<String, byte[]> toSend(String name, Map<String, byte[]> files) throws Exception {
    Map<String, byte[]> sent = new HashMap<>(files);
    for (Map.Entry<String, byte[]> file : files.entrySet()) {
      byte[] content = file.getValue();
      List<Object> asked = List.of(Map.of("path", file.getKey(), "size", content.length));
      JsonNode mode =
          hub.post("/api/models/" + name + "/preupload/main", Map.of("files", asked)).json();
      byte[] head = ("blob " + content.length + "\0").getBytes(StandardCharsets.US_ASCII);
      if (mode.at("/files/0/oid").asText().equals(HubClient.hash("SHA-1", head, content))) {
        sent.remove(file.getKey());
      }
    }
    return sent;
  }

  @Test
  void overtakenUploadKeepsItsOwnWeightsAndConfig() throws Exception {
    String name = created("team/overtaken");
    for (String changed : List.of(WEIGHTS, CONFIG)) {
      hub.commit(name, model(1)).json();
      Map<String, byte[]> mine = new HashMap<>(model(1));
      mine.put(changed, model(2).get(changed));
      Map<String, byte[]> sent = toSend(name, mine);
      hub.commit(name, model(3)).json();
      String commit = hub.commit(name, sent).json().get("commitOid").asText();
      assertSame(changed, hub.download(name, commit), mine);
    }
  }

  @Test
  void commitWhoseClientGoesWhileItWaitsIsDropped() throws Exception {
    String name = created("team/abandoned");
    URI url = URI.create("http://" + SharedServer.http());
    Map<String, String> file = Map.of("path", "old", "encoding", "base64", "content", "eA==");
    String body =
        HubClient.JSON.writeValueAsString(HubClient.line("header", Map.of("summary", "old")))
            + "\n"
            + HubClient.JSON.writeValueAsString(HubClient.line("file", file));
    String request =
        "POST /api/models/%s/commit/main HTTP/1.1\r\nHost: %s\r\nContent-Type: application/x-ndjson\r\nContent-Length: %d\r\n\r\n%s"
            .formatted(name, url.getAuthority(), body.length(), body);
    ModelHandle model = client.model(name);
    try (var _ = client.versions(model).nextEdition(model.model().getSpec(), null);
        Socket leaving = new Socket(url.getHost(), url.getPort())) {
      leaving.setSoTimeout(30_000);
      leaving.getOutputStream().write(request.getBytes(StandardCharsets.US_ASCII));
      leaving.shutdownOutput();
      assertThat(leaving.getInputStream().readAllBytes()).asString().isEmpty();
    }
    hub.commit(name, Map.of("new", random(8, 1))).json();
    assertThat(hub.download(name, "main")).containsOnlyKeys("new");
  }

  @Test
  void unchangedFileStaysIfItsCommitDeletesAndAddsIt() throws Exception {
    String name = created("team/renewed");
    hub.commit(name, Map.of("a.onnx", random(8, 1), "b.onnx", random(8, 2))).json();
    Map<String, byte[]> files = Map.of("a.onnx", random(8, 1), "b.onnx", random(8, 3));
    hub.commit(name, toSend(name, files), "a.onnx", "b.onnx").json();
    assertSame("main", hub.download(name, "main"), files);
  }

  @Test
  void uploadThatChangesNothingMakesNoVersion() throws Exception {
    String name = created("team/unchanged");
    JsonNode first = hub.commit(name, model(1)).json();
    assertThat(hub.commit(name, model(1)).json()).isEqualTo(first);
    assertThat(hub.commit(name, model(1), CONFIG).json()).isEqualTo(first);
    assertThat(client.versions(client.model(name)).list()).hasSize(1);
    assertThat(hub.commit(name, Map.of(), CONFIG).json()).isNotEqualTo(first);
  }

  @Test
  void duSaysWhatTheDeletionOfAnOldCommitFrees() throws Exception {
    String name = created("team/freed");
    for (int seed = 1; seed <= 3; seed++) {
      hub.commit(name, Map.of("kept", random(1024, 0), "state", random(2048, seed))).json();
    }
    assertThat(done("du"))
        .containsPattern(name + "@commit-1 +3\\.\\d+ KiB +2\\.\\d+ KiB")
        .containsPattern(name + "@commit-2 +3\\.\\d+ KiB +2\\.\\d+ KiB")
        .containsPattern(name + "@commit-3 +3\\.\\d+ KiB +0 B");
  }
}
