package io.tensorhold.cli;

import static io.tensorhold.cli.HubClient.large;
import static io.tensorhold.cli.HubClient.line;
import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.random;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.BearerToken;
import java.net.Socket;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicLong;
import java.util.zip.CRC32C;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** What the requests of uploads are answered, and who may make them. */
@Tag("long")
class UploadRequestsTest extends Uploading {

  @Test
  void whatNamesACommitNeverNamesAnother() throws Exception {
    String name = created("team/pinned");
    hub.commit(name, Map.of("x", withChecksum("one"))).json();
    String second =
        hub.commit(name, Map.of("x", withChecksum("two"))).json().get("commitOid").asText();
    ModelVersions versions = client.versions(client.model(name));
    versions.tag("commit-1", second);
    assertSame("pinned", hub.download(name, second), Map.of("x", withChecksum("two")));
    List<String> etags = new ArrayList<>();
    for (String version : List.of("commit-1", "commit-2")) {
      var answer = hub.get("/%s/resolve/%s/x".formatted(name, version)).response();
      etags.add(answer.headers().firstValue("ETag").orElseThrow());
    }
    assertThat(etags).doesNotHaveDuplicates();

    versions.tag("commit-1", "main");
    assertThat(hub.get("/api/models/" + name + "/commits/main").json()).hasSize(1);
    versions.delete("commit-2");
    hub.commit(name, Map.of("x", text("three"))).json();
    assertThat(client.versions(client.model(name)).get("main").getName()).isEqualTo("commit-3");
  }

  @Test
  void commitsAfterARollbackAreNumberedOnFromItsVersion() throws Exception {
    String name = created("team/numbered");
    hub.commit(name, Map.of("x", text("one"))).json();
    hub.commit(name, Map.of("x", text("two"))).json();
    done("rollback", name + "@commit-2", "--aside", name + "-aside");
    hub.commit(name, Map.of("x", text("three"))).json();
    ModelVersions versions = client.versions(client.model(name));
    assertThat(versions.get("main").getName()).isEqualTo("commit-3");

    versions.delete("commit-2");
    hub.commit(name, Map.of("x", text("four"))).json();
    assertThat(client.versions(client.model(name)).get("main").getName()).isEqualTo("commit-4");
  }

  /** All such files of a length have one CRC-32C. */
  private static byte[] withChecksum(String content) {
    CRC32C checksum = new CRC32C();
    checksum.update(text(content));
    ByteBuffer file = ByteBuffer.allocate(content.length() + 4).order(ByteOrder.LITTLE_ENDIAN);
    return file.put(text(content)).putInt((int) checksum.getValue()).array();
  }

  @Test
  void refusedCommitsChangeNothing() throws Exception {
    String name = created("team/refused");
    hub.commit(name, model(1)).json();
    byte[] weights = model(2).get(WEIGHTS);
    Map<String, String> header = Map.of("summary", "no");
    String commit = "/api/models/" + name + "/commit/main";

    assertThat(hub.create(name).said()).isEqualTo("409");
    assertThat(hub.commit(name, Map.of(WEIGHTS, Arrays.copyOf(weights, 5000))).said())
        .startsWith("400 model.safetensors: truncated");
    byte[] padded =
        ByteBuffer.allocate(5 * MIB).order(ByteOrder.LITTLE_ENDIAN).putLong(4 * MIB).array();
    assertThat(hub.commit(name, Map.of(WEIGHTS, padded)).said())
        .contains("headers", "limit=3145728");
    assertThat(hub.commit(name, Map.of("../x", text("x"))).said()).contains("400", "without ..");
    assertThat(hub.commit(name, Map.of("config.json/x", text("x"))).said()).contains("folder of");
    assertThat(
            hub.commit(
                    name,
                    header,
                    List.of(
                        line(
                            "lfsFile",
                            Map.of(
                                "path", "x", "oid", "0".repeat(64), "size", "1".repeat(60_000)))))
                .said())
        .contains("400", "digits of a file's size");
    assertThat(hub.commit(name, Map.of(), "none").said()).startsWith("404");
    assertThat(hub.commit(name, header, List.of(large(WEIGHTS, weights))).said())
        .contains("was not sent to this server");
    assertThat(hub.commit(name, header, List.of(line("other", Map.of()))).said()).startsWith("400");
    assertThat(
            hub.commit(name, Map.of("summary", "x", "parentCommit", "abcdef1"), List.of()).said())
        .startsWith("412");
    assertThat(hub.commit(name, Map.of("summary", "x".repeat(20_000)), List.of()).said())
        .contains("limit=16384");
    Map<String, String> damaged = Map.of("path", "x", "encoding", "base64", "content", "?");
    assertThat(hub.commit(name, header, List.of(line("file", damaged))).said()).startsWith("400");
    assertThat(hub.send("POST", commit, "application/x-ndjson", text("{\"key\"")).said())
        .startsWith("400");
    assertThat(hub.send("POST", commit, "text/plain", text("{}")).said()).contains("Content-Type");
    assertThat(hub.post(commit + "?create_pr=1", Map.of()).said()).contains("no pull requests");
    assertThat(hub.get("/api/models/" + name + "/xet-write-token/main").said())
        .contains("HF_HUB_DISABLE_XET=1");

    String link = hub.link(name, weights);
    assertThat(hub.put(link, random(weights.length, 1)).said()).contains("400", "SHA-256");
    assertThat(hub.put(link, weights).said()).isEqualTo("200");
    assertThat(hub.put(link, new byte[1]).said()).contains("400", "SHA-256");
    assertThat(hub.link(name, weights)).isEmpty();
    assertThat(hub.commit(created("team/other"), header, List.of(large(WEIGHTS, weights))).said())
        .contains("was not sent");
    assertThat(client.versions(client.model(name)).list()).hasSize(1);
    assertSame("main", hub.download(name, "main"), model(1));
  }

  @Test
  void largeFilesAreKnownByTheirHash() throws Exception {
    String name = created("team/large");
    byte[] content = random(11 * MIB, 1);
    hub.commit(name, Map.of("optimizer.pt", content)).json();
    List<Object> asked = List.of(Map.of("path", "optimizer.pt", "size", content.length));
    JsonNode mode =
        hub.post("/api/models/" + name + "/preupload/main", Map.of("files", asked)).json();
    assertThat(mode.at("/files/0/uploadMode").asText()).isEqualTo("lfs");
    assertThat(hub.link(name, content)).isEmpty();
    hub.commit(name, Map.of("optimizer.pt", content)).json();
    assertThat(client.versions(client.model(name)).list()).hasSize(1);
    hub.commit(name, Map.of("last/optimizer.pt", content), "optimizer.pt").json();
    assertSame("moved", hub.download(name, "main"), Map.of("last/optimizer.pt", content));
    done("fork", name + "@main", "team/large-fork"); // which has no hashes stored
    assertSame(
        "fork", hub.download("team/large-fork", "main"), Map.of("last/optimizer.pt", content));
  }

  @Test
  void allPathsOfALongFormAreLookedUp() throws Exception {
    hub.commit(created("asked/many"), Map.of("last", text("1"))).json();
    byte[] form = text("paths=other&".repeat(1100) + "paths=last");
    String type = "application/x-www-form-urlencoded";
    HubClient.Answer found = hub.send("POST", "/api/models/asked/many/paths-info/main", type, form);
    assertThat(found.json().findValuesAsText("path")).containsExactly("last");
  }

  @Test
  void listsHavePagesAndFolders() throws Exception {
    for (String name : List.of("paged/Bert-1", "paged/bert-2", "paged/BERT-3", "paged/gpt")) {
      created(name);
    }
    List<String> found = new ArrayList<>();
    for (String next = "/api/models?author=paged&search=berT&limit=2"; !next.isEmpty(); ) {
      HubClient.Answer page = hub.get(next);
      found.add(String.join(" ", page.json().findValuesAsText("id")));
      next = page.response().headers().firstValue("Link").orElse("").replaceAll("^<|>.*", "");
    }
    assertThat(found).containsExactly("paged/BERT-3 paged/Bert-1", "paged/bert-2");

    hub.commit("paged/gpt", Map.of("a/b/c", text("1"), "a/d", text("2"), "e", text("3"))).json();
    assertThat(hub.get("/api/models/paged/gpt/tree/main/a").json().findValuesAsText("path"))
        .containsExactly("a/b", "a/d");
    hub.commit("paged/gpt", Map.of(), "a/", "e").json();
    assertThat(hub.download("paged/gpt", "main")).isEmpty();
  }

  @Test
  void commitsThroughSeveralServersAreAllKept() throws Exception {
    String name = created("team/shared");
    AtomicLong space = new AtomicLong(Long.MAX_VALUE);
    int port = LocalCluster.freePort();
    HubClient second = new HubClient("127.0.0.1:" + port, "");
    Map<String, byte[]> all = new TreeMap<>();
    List<Callable<JsonNode>> commits = new ArrayList<>();
    for (int i = 0; i < 6; i++) {
      Map<String, byte[]> one = Map.of("file" + i, random(2000, i));
      HubClient through = i % 2 == 0 ? hub : second;
      all.putAll(one);
      commits.add(() -> through.commit(name, one).json());
    }
    AutoCloseable listening =
        LocalServer.listenBeside(SharedServer.address(), port, folder, space::get);
    try (listening;
        ExecutorService threads = Executors.newVirtualThreadPerTaskExecutor()) {
      for (Future<JsonNode> commit : threads.invokeAll(commits)) {
        commit.get();
      }
      space.set(3000);
      assertThat(second.batch(name, new byte[2000]).said()).contains("507", "allowed=1500");
    }
    assertSame("main", hub.download(name, "main"), all);
    assertThat(client.versions(client.model(name)).list()).hasSize(6);
  }

  @Test
  void grantsDecideWhoUploads() throws Exception {
    try (LocalServer server = new LocalServer(folder, "64MiB", "1MiB", 1);
        TensorholdClient open = server.connect();
        TensorholdClient operator =
            AccessTest.connect(server, BearerToken.of(open.access().init(false)))) {
      var manage = List.of(AccessTest.grant(Permission.MANAGE, "ann/bert"));
      var push = List.of(AccessTest.grant(Permission.PUSH, "ann/*"));
      String token = operator.access().createToken("ann", null, manage);
      HubClient ann = new HubClient(server.http(), token);
      HubClient bob =
          new HubClient(server.http(), operator.access().createToken("bob", null, push));
      HubClient nobody = new HubClient(server.http(), "");

      assertThat(ann.get("/api/whoami-v2").json().get("name").asText()).isEqualTo("ann");
      assertThat(ann.post("/api/repos/create", Map.of("name", "bert")).json().get("url").asText())
          .endsWith("/ann/bert");
      ann.commit("ann/bert", model(1)).json();
      ann.commit("ann/bert", model(2)).json();

      assertThat(nobody.get("/api/whoami-v2").said()).startsWith("401");
      assertThat(nobody.create("ann/other").said()).startsWith("401");
      assertThat(ann.create("ann/other").said()).startsWith("403");
      assertThat(bob.batch("ann/bert", new byte[1]).said()).contains("403", "grant to manage");
      assertThat(bob.commit("ann/bert", Map.of("x", new byte[1])).said()).startsWith("403");
      assertThat(folder.resolve("audit.log"))
          .content()
          .containsPattern("for 127.0.0.1.*UNAUTHENTICATED")
          .containsPattern("\"bob\".*PERMISSION_DENIED");
      assertThat(bob.get("/api/models/ann/bert/auth-check").said()).isEqualTo("200");
      assertThat(bob.get("/api/models/ann/bert/auth-check/write").said()).startsWith("403");
      assertThat(bob.get("/api/models/ann/bert/commits/main").json().findValuesAsText("user"))
          .containsExactly("ann", "ann");

      ModelHandle first = operator.model("ann/bert");
      first = operator.versions(first).model(operator.versions(first).get("commit-1"));
      assertSame("first", bob.download("ann/bert", "commit-1"), model(1));
      operator.rename(operator.model("ann/bert"), "secret");
      try (TensorholdClient former = AccessTest.connect(server, BearerToken.of(token))) {
        var earlier = first.parameter("head");
        assertThatThrownBy(() -> former.pullFloats(earlier)).hasMessageContaining("no model");
      }
    }
  }

  @Test
  void weightsThatOneRankHeldAreRefused() throws Exception {
    String name = created("team/zero-3");
    hub.commit(name, model(1)).json();
    byte[] empty = UploadedFiles.safetensors(new UploadedFiles.Tensor("fc.weight", "F32", 0, 1));
    assertThat(hub.commit(name, Map.of(WEIGHTS, empty)).said())
        .startsWith("400 " + WEIGHTS)
        .contains("ZeRO-3");
    assertSame("main", hub.download(name, "main"), model(1));
  }

  @Test
  void partsThatAreDividedAnewCanComeOneByOne() throws Exception {
    String name = created("team/divided");
    List<String> parts = List.of("model-1.safetensors", "model-2.safetensors");
    UploadedFiles.Tensor moved = new UploadedFiles.Tensor("moved", "F32", 2, 1);
    Map<String, byte[]> files = new TreeMap<>();
    files.put(
        WEIGHTS + ".index.json",
        UploadedFiles.index(parts, part -> part.equals(parts.get(0)) ? "frozen" : "head"));
    files.put(parts.get(0), UploadedFiles.safetensors(FROZEN));
    files.put(parts.get(1), UploadedFiles.safetensors(moved, head(1)));
    hub.commit(name, files).json();
    files.put(parts.get(0), UploadedFiles.safetensors(FROZEN, moved));
    files.put(parts.get(1), UploadedFiles.safetensors(head(2)));
    for (String part : parts) {
      hub.commit(name, Map.of(part, files.get(part))).json();
    }
    assertSame("main", hub.download(name, "main"), files);
    assertThat(client.model(name).tensors()).hasSize(3);
  }

  @Test
  void aLargeFileOfAnEarlierCommitNeedNotBeSentAgain() throws Exception {
    String name = created("team/reverted");
    byte[] content = random(11 * MIB, 2);
    hub.commit(name, Map.of("large", content)).json();
    assertThat(hub.link(name, content)).isEmpty();
    hub.commit(name, Map.of("large", new byte[1])).json(); // by somebody else, meanwhile
    hub.commit(name, Map.of("summary", "Back"), List.of(HubClient.large("large", content))).json();
    assertSame("main", hub.download(name, "main"), Map.of("large", content));
  }

  @Test
  void filesOfSeveralEarlierCommitsAreFoundForAllTheirPaths() throws Exception {
    String name = created("team/gathered");
    byte[] one = random(11 * MIB, 3);
    byte[] two = random(11 * MIB, 4);
    for (byte[] content : List.of(one, two, new byte[1])) {
      hub.commit(name, Map.of("large", content)).json();
    }
    var copies =
        List.of(
            HubClient.large("a", two), HubClient.large("b", one), HubClient.large("large", two));
    hub.commit(name, Map.of("summary", "Back"), copies).json();
    assertSame("main", hub.download(name, "main"), Map.of("a", two, "b", one, "large", two));
  }

  @Test
  void revisionsCanBeNamedAsGitNamesThem() throws Exception {
    String name = created("team/git-names");
    String first = hub.commit(name, model(1)).json().get("commitOid").asText();
    hub.commit(name, model(2)).json();
    assertSame("short", hub.download(name, first.substring(0, 7)), model(1));
    assertSame("tag", hub.download(name, "refs%2Ftags%2Fcommit-1"), model(1));
    assertSame("branch", hub.download(name, "refs%2Fheads%2Fmain"), model(2));
  }

  @Test
  void clientsLeaveOutWhatTheGitignoreOfTheirUploadOrOfMainNames() throws Exception {
    String name = created("team/ignoring");
    String url = "/api/models/" + name + "/preupload/main";
    List<Map<String, String>> files = List.of(Map.of("path", ".env"), Map.of("path", "logs/a"));
    hub.commit(name, Map.of(".gitignore", text("logs/\n"))).json();
    assertThat(hub.post(url, Map.of("files", files)).json().findValuesAsText("shouldIgnore"))
        .containsExactly("false", "true");
    JsonNode answer = hub.post(url, Map.of("files", files, "gitIgnore", ".env")).json();
    assertThat(answer.findValuesAsText("shouldIgnore")).containsExactly("true", "false");
  }

  @Test
  void gitignoreAppliesInForksAndAfterARollback() throws Exception {
    String name = created("team/still-ignoring");
    hub.commit(name, Map.of(".gitignore", text(".env\n"))).json();
    done("fork", name + "@commit-1", name + "-fork");
    done("rollback", name + "@commit-1", "--aside", name + "-aside");
    Map<String, Object> files = Map.of("files", List.of(Map.of("path", ".env")));
    for (String repository : List.of(name, name + "-fork")) {
      JsonNode answer = hub.post("/api/models/" + repository + "/preupload/main", files).json();
      assertThat(answer.findValuesAsText("shouldIgnore")).as(repository).containsExactly("true");
    }
  }

  @Test
  void listingsHaveTheFieldsThatPipelinesAndListsOfRefsRead() throws Exception {
    String name = created("team/task");
    String card = "---\npipeline_tag: fill-mask\nlibrary_name: transformers\n---\n";
    hub.commit(name, Map.of("README.md", text(card))).json();
    JsonNode info = hub.get("/api/models/" + name).json();
    assertThat(info.path("pipeline_tag").asText()).isEqualTo("fill-mask");
    assertThat(info.path("library_name").asText()).isEqualTo("transformers");
    assertThat(hub.get("/api/models/" + name + "/refs?include_prs=1").json().has("pullRequests"))
        .isTrue();
  }

  @Test
  void whatTheEndpointLacksIsNotReportedAsAMissingRepository() throws Exception {
    String url = "/api/models/" + created("team/plain");
    assertThat(hub.post(url + "/super-squash/main", Map.of()).said()).startsWith("400");
    assertThat(hub.send("PUT", url + "/settings", "application/json", text("{}")).said())
        .startsWith("400");
    assertThat(hub.post("/api/repos/move", Map.of()).said()).contains("400", "tensorhold mv");
    assertThat(hub.post(url + "/duplicate", Map.of()).said()).contains("400", "tensorhold fork");
    assertThat(hub.get(url + "/discussions?p=0").said()).startsWith("400");
    assertThat(hub.get(url + "/lfs-files").said()).startsWith("400");
    assertThat(hub.get("/api/datasets/team/plain").response().headers().firstValue("X-Error-Code"))
        .contains("RepoNotFound");
  }

  @Test
  void aPathOfWindowsIsRefusedWithItsReason() throws Exception {
    assertThat(hub.commit(created("team/windows"), Map.of("a\\b.txt", text("x"))).said())
        .contains("400", "backslashes");
  }

  @Test
  void theDeepestPathThatIsTakenCanBeDownloaded() throws Exception {
    String name = created("team/deep");
    String path = "d/".repeat(255) + "x";
    assertThat(hub.commit(name, Map.of("d/" + path, text("x"))).said()).contains("512 bytes");
    hub.commit(name, Map.of(path, text("x"))).json();
    assertThat(hub.download(name, "main")).containsOnlyKeys(path);
  }

  @Test
  void aRefusalThatBeginsWithASpaceIsSent() throws Exception {
    assertThat(hub.create(" a/tree").said()).startsWith("400 a/tree");
  }

  @Test
  void mainIsABranchAndNoTag() throws Exception {
    hub.commit(created("team/branch"), Map.of("README.md", text("card"))).json();
    client.versions(client.model("team/branch")).seal(BackupVersion.name());
    JsonNode references = hub.get("/api/models/team/branch/refs").json();
    assertThat(references.get("tags").findValuesAsText("name")).containsExactly("commit-1");
  }

  @Test
  void filesOfGitAreNeitherTakenNorServed() throws Exception {
    String name = created("team/git");
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("team/git-attached");
    ParameterSpec.Builder file =
        ParameterSpec.newBuilder().setDtype(DType.U8).addDims(1).setAttachment(true);
    for (String path :
        List.of(
            ".git/config",
            "a/.GIT/config",
            ".git",
            "git~1/config",
            ".g\u200cit/config",
            ".cache./huggingface/a",
            ".cache/huggingface/download/a.metadata")) {
      assertThat(hub.commit(name, Map.of(path, text("x"))).said()).startsWith("400");
      spec.addParameters(file.setName(path));
    }
    client.create(spec.addParameters(file.setName(".github/a.git")).build());
    assertThat(hub.download(spec.getName(), "main")).containsOnlyKeys(".github/a.git");
  }

  /** The server asks for a body when it begins to wait for it; an address has 8 turns to work. */
  @Test
  void withheldBodiesHoldUpNobody() throws Exception {
    String name = created("team/withheld");
    URI url = URI.create("http://" + SharedServer.http().replace("http://", ""));
    String head =
        "POST /api/models/%s/paths-info/main HTTP/1.1\r\nHost: %s\r\nContent-Length: 7\r\nExpect: 100-continue\r\n\r\n"
            .formatted(name, url.getAuthority());
    List<Socket> waiting = new ArrayList<>();
    try {
      for (int i = 0; i < 12; i++) {
        Socket socket = new Socket(url.getHost(), url.getPort());
        waiting.add(socket);
        socket.getOutputStream().write(text(head));
        assertThat(socket.getInputStream().readNBytes(25)).asString().contains(" 100 ");
      }
      for (Socket socket : waiting) {
        socket.getOutputStream().write(text("paths=a"));
        assertThat(socket.getInputStream().readNBytes(25)).asString().contains(" 200 ");
      }
    } finally {
      for (Socket socket : waiting) {
        socket.close();
      }
    }
  }

  @Test
  void brokenUtf32IsRefused() throws Exception {
    String name = created("team/encoding");
    byte[] broken = {0, 0, 0, '{', 127, 127, 127, 127};
    for (String kind : List.of("commit", "preupload")) {
      String url = "/api/models/%s/%s/main".formatted(name, kind);
      assertThat(hub.send("POST", url, "application/json", broken).said()).startsWith("400");
    }
    assertThat(hub.commit(name, Map.of(WEIGHTS + ".index.json", broken)).said()).startsWith("400");
  }

  @Test
  void javascriptClientAsksForPathsInJson() throws Exception {
    hub.create("script/paths");
    hub.commit("script/paths", Map.of("100%.txt", new byte[1]));
    String url = "/api/models/script/paths/paths-info/main";
    for (Object paths : List.of(List.of("100%.txt", "none"), "100%.txt")) {
      assertThat(hub.post(url, Map.of("paths", paths)).json().findValuesAsText("path"))
          .containsExactly("100%.txt");
    }
    assertThat(hub.send("POST", url, "application/json", new byte[] {'{'}).said())
        .startsWith("400");
  }

  @Test
  void javascriptClientLosesNoFilesOfANewRepository() throws Exception {
    Map<String, String> file = Map.of("path", "a", "content", "YQ==", "encoding", "base64");
    String url = "/api/repos/create";
    assertThat(hub.post(url, Map.of("name", "script-files", "files", List.of(file))).said())
        .startsWith("400");
    assertThat(hub.post(url, Map.of("name", "script-files", "files", List.of())).said())
        .startsWith("200");
  }

  @Test
  void consoleShowsWhatAnEarlierCommitTakesAlone() throws Exception {
    hub.create("own/bytes");
    hub.commit("own/bytes", Map.of("a", new byte[] {1, 2, 3}));
    hub.commit("own/bytes", Map.of("a", new byte[] {4, 5, 6}));
    String first = hub.get("/console/model?model=own/bytes").json().at("/versions/0/id").asText();
    assertThat(hub.get("/console/sharing?model=own/bytes").json().at("/alone/" + first).asLong())
        .isPositive();
  }
}
