package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/**
 * Uploads and downloads as Hugging Face's libraries do.
 *
 * @param token empty: none is shown
 */
record HubClient(String server, String token) {
  static final ObjectMapper JSON = new ObjectMapper();

  private static final HttpClient HTTP =
      HttpClient.newBuilder()
          .version(HttpClient.Version.HTTP_1_1)
          .followRedirects(HttpClient.Redirect.NORMAL)
          .build();

  /**
   * Larger files go by git-lfs: far smaller ones than the server asks for, so that tests are quick.
   */
  private static final int LARGE_BYTES = 1000;

  /** An answer. */
  record Answer(HttpResponse<byte[]> response) {
    /** The status, and the message of an error. */
    String said() {
      return response.statusCode()
          + response.headers().firstValue("X-Error-Message").map(text -> " " + text).orElse("");
    }

    byte[] bytes() {
      assertThat(said()).as("%s", response.uri()).isEqualTo("200");
      return response.body();
    }

    JsonNode json() throws IOException {
      return JSON.readTree(bytes());
    }
  }

  Answer send(String method, String path, String type, byte[] body) throws Exception {
    URI uri = URI.create(path.startsWith("/") ? "http://" + server + path : path);
    HttpRequest.Builder request =
        HttpRequest.newBuilder(uri)
            .timeout(Duration.ofMinutes(2))
            .header("Content-Type", type)
            .method(method, BodyPublishers.ofByteArray(body));
    if (!token.isEmpty() && !method.equals("PUT")) {
      request.header("Authorization", "Bearer " + token);
    }
    return new Answer(HTTP.send(request.build(), HttpResponse.BodyHandlers.ofByteArray()));
  }

  Answer get(String path) throws Exception {
    return send("GET", path, "text/plain", new byte[0]);
  }

  /** Some bytes of a file, without a token. */
  HttpResponse<byte[]> part(String path, int from, int to) throws Exception {
    return HTTP.send(
        HttpRequest.newBuilder(URI.create("http://" + server + path))
            .header("Range", "bytes=%d-%d".formatted(from, to - 1))
            .build(),
        HttpResponse.BodyHandlers.ofByteArray());
  }

  Answer post(String path, Object body) throws Exception {
    return send("POST", path, "application/json", JSON.writeValueAsBytes(body));
  }

  Answer put(String link, byte[] content) throws Exception {
    return send("PUT", link, "application/octet-stream", content);
  }

  Answer create(String repository) throws Exception {
    String[] parts = repository.split("/", 2);
    return post("/api/repos/create", Map.of("organization", parts[0], "name", parts[1]));
  }

  /** Asks where to send a large file. */
  Answer batch(String repository, byte[] content) throws Exception {
    Map<String, Object> object = Map.of("oid", hash("SHA-256", content), "size", content.length);
    return post(
        "/" + repository + ".git/info/lfs/objects/batch",
        Map.of("operation", "upload", "objects", List.of(object)));
  }

  /** Empty if the server has the file. */
  String link(String repository, byte[] content) throws Exception {
    return batch(repository, content).json().at("/objects/0/actions/upload/href").asText();
  }

  static Map<String, Object> line(String key, Map<String, ?> value) {
    return Map.of("key", key, "value", value);
  }

  static Map<String, Object> large(String path, byte[] content) {
    return line("lfsFile", Map.of("path", path, "oid", hash("SHA-256", content)));
  }

  /** Sends the large ones of some files; returns their lines of a commit. */
  List<Map<String, Object>> upload(String repository, Map<String, byte[]> files) throws Exception {
    List<Map<String, Object>> lines = new ArrayList<>();
    for (Map.Entry<String, byte[]> file : files.entrySet()) {
      byte[] content = file.getValue();
      if (content.length <= LARGE_BYTES) {
        lines.add(
            line("file", Map.of("path", file.getKey(), "content", content, "encoding", "base64")));
        continue;
      }
      String link = link(repository, content);
      if (!link.isEmpty()) {
        assertThat(put(link, content).said()).isEqualTo("200");
      }
      lines.add(large(file.getKey(), content));
    }
    return lines;
  }

  Answer commit(String repository, Map<String, String> header, List<Map<String, Object>> lines)
      throws Exception {
    StringBuilder body = new StringBuilder(JSON.writeValueAsString(line("header", header)));
    for (Map<String, Object> line : lines) {
      body.append('\n').append(JSON.writeValueAsString(line));
    }
    return send(
        "POST",
        "/api/models/" + repository + "/commit/main",
        "application/x-ndjson",
        body.toString().getBytes(StandardCharsets.UTF_8));
  }

  /** Uploads files and deletes others in one commit. */
  Answer commit(String repository, Map<String, byte[]> files, String... deleted) throws Exception {
    List<Map<String, Object>> lines = new ArrayList<>();
    for (String path : deleted) {
      lines.add(line(path.endsWith("/") ? "deletedFolder" : "deletedFile", Map.of("path", path)));
    }
    lines.addAll(upload(repository, files));
    return commit(repository, Map.of("summary", "Upload"), lines);
  }

  /** All files of a revision, each compared with the hash that is listed for it. */
  Map<String, byte[]> download(String repository, String revision) throws Exception {
    Map<String, byte[]> files = new TreeMap<>();
    String tree = "/api/models/%s/tree/%s?recursive=true".formatted(repository, revision);
    for (JsonNode entry : get(tree).json()) {
      if (entry.get("type").asText().equals("file")) {
        String path = entry.get("path").asText();
        byte[] content = get("/%s/resolve/%s/%s".formatted(repository, revision, path)).bytes();
        byte[] head = ("blob " + content.length + "\0").getBytes(StandardCharsets.US_ASCII);
        assertThat(entry.has("lfs") ? entry.at("/lfs/oid").asText() : entry.get("oid").asText())
            .as(path)
            .isEqualTo(entry.has("lfs") ? hash("SHA-256", content) : hash("SHA-1", head, content));
        files.put(path, content);
      }
    }
    return files;
  }

  static String hash(String algorithm, byte[]... parts) {
    try {
      MessageDigest digest = MessageDigest.getInstance(algorithm);
      for (byte[] part : parts) {
        digest.update(part);
      }
      return HexFormat.of().formatHex(digest.digest());
    } catch (NoSuchAlgorithmException e) {
      throw new AssertionError(e);
    }
  }
}
