package io.tensorhold.cli;

import static io.tensorhold.cli.HubClient.large;
import static io.tensorhold.cli.HubClient.line;
import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.random;
import static io.tensorhold.cli.UploadedFiles.safetensors;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.app.HttpListener;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.TlsFiles;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.zip.CRC32C;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Commits over HTTP, and what the rest of the store makes of them. */
@ExtendWith(SharedServer.class)
class UploadTest {
  private static final String WEIGHTS = "model.safetensors";
  private static final int MIB = 1 << 20;
  private static final Tensor FROZEN = new Tensor("frozen", "F32", MIB / 4, 0);

  private final TensorholdClient client = SharedServer.client();
  private final HubClient hub = new HubClient(SharedServer.http(), "");

  @TempDir private Path folder;

  private static Tensor head(int seed) {
    return new Tensor("head", "F32", 4, seed);
  }

  private static Map<String, byte[]> model(int seed) {
    return Map.of(WEIGHTS, safetensors(FROZEN, head(seed)), "config.json", random(seed + 1, 0));
  }

  private String created(String repository) throws Exception {
    assertThat(hub.create(repository).said()).isEqualTo("200");
    return repository;
  }

  private static String done(String... args) {
    List<String> all = new ArrayList<>(List.of(args));
    all.add("--servers=" + SharedServer.address());
    RanCommand ran = RanCommand.of(all.toArray(String[]::new));
    assertThat(ran.status()).as(ran.err()).isZero();
    return ran.out();
  }

  /** Of all that a repository's versions reach and nothing else does. */
  private long ownBytes(String name) {
    return client.versions(client.model(name)).list().stream()
        .mapToLong(version -> client.sharedBytes().models().getOrDefault(version.getModelId(), 0L))
        .sum();
  }

  @Test
  void frozenLayersAreStoredOnceInAnyNumberOfCommits() throws Exception {
    String name = created("team/frozen");
    hub.commit(name, model(0)).json();
    for (int i = 1; i < 20; i++) { // beyond the longest chain of parents
      hub.commit(name, i % 3 == 0 ? model(i) : Map.of("README.md", random(i, i))).json();
    }
    assertThat(ownBytes(name)).isLessThan(MIB / 10);
    assertThat(hub.download(name, "main").get(WEIGHTS)).isEqualTo(model(18).get(WEIGHTS));
    assertSame("first", hub.download(name, "commit-1"), model(0));

    byte[] card = text("---\nbase_model: team/frozen\ntags: [tuned]\nloss: .nan\n---\n");
    Map<String, byte[]> tuned = new TreeMap<>(model(99));
    hub.commit(created("team/tuned"), Map.of("README.md", card)).json();
    hub.commit("team/tuned", tuned).json();
    tuned.put("README.md", card);
    assertSame("tuned", hub.download("team/tuned", "main"), tuned);
    assertThat(ownBytes("team/tuned")).isLessThan(MIB / 10);
    assertThat(hub.get("/api/models?filter=tuned&filter=safetensors").json().findValuesAsText("id"))
        .containsExactly("team/tuned");
    assertThatThrownBy(() -> client.delete(name, false)).hasMessageContaining("team/tuned");
  }

  @Test
  void commandsAndClientsTakeEveryCommit() throws Exception {
    String name = created("team/commands");
    Map<String, String> header = Map.of("summary", "First", "description", "of all");
    String first =
        hub.commit(name, header, hub.upload(name, model(1))).json().get("commitOid").asText();
    ModelHandle opened = client.model(name);
    hub.commit(name, model(2)).json();
    assertThat(hub.post("/api/models/" + name + "/tag/" + first, Map.of("tag", "v1")).said())
        .isEqualTo("200");

    JsonNode oldest = hub.get("/api/models/" + name + "/commits/main").json().get(1);
    assertThat(List.of("id", "title", "message"))
        .map(field -> oldest.get(field).asText())
        .containsExactly(first, "First", "of all");
    assertThat(done("versions", name)).containsPattern("commit-1 .* v1 +First");
    assertThat(done("diff", name + "@v1", "commit-2")).contains("head");
    assertThat(done("du")).containsPattern(name + "@commit-1 +1");
    ModelVersions versions = client.versions(opened);
    byte[] pulled = new byte[16];
    versions.reader("main").pull(opened.parameter("head"), null, MemorySegment.ofArray(pulled));
    assertThat(pulled).isEqualTo(head(2).bytes());

    done("fork", name + "@v1", "team/forked");
    assertSame("fork", hub.download("team/forked", "main"), model(1));
    String archive = folder.resolve("archive").toString();
    done("checkpoint", name, name + "@v1", archive);
    done("rm", name, "--flatten");
    done("restore", archive);
    assertSame("restored", hub.download(name, "main"), model(2));
    assertSame("restored version", hub.download(name + "-v1", "main"), model(1));
    hub.commit(name, model(3)).json();
    assertSame("after the restore", hub.download(name, "main"), model(3));
    assertSame("fork", hub.download("team/forked", "main"), model(1));
  }

  @Test
  void watchFollowsCommitsAndTheWayBack() throws Exception {
    String name = created("team/watched");
    hub.commit(name, model(1)).json();
    Path told = folder.resolve("told");
    Path copy = Files.createDirectory(folder.resolve("copy"));
    CompletableFuture<String> watch =
        CompletableFuture.supplyAsync(
            () ->
                done(
                    "watch",
                    name + "@main",
                    "--out=" + copy,
                    "--count=3",
                    "--run=cp $TENSORHOLD_OUT/config.json %s-$TENSORHOLD_VERSION".formatted(told)));
    awaitFile(Path.of(told + "-commit-1"), watch);
    Map<String, byte[]> other =
        Map.of("config.json", text("2"), "bin/pytorch_model.bin", text("2"));
    hub.commit(name, other, WEIGHTS).json();
    awaitFile(Path.of(told + "-commit-2"), watch);
    assertSame("without safetensors", visible(copy), other);
    client.versions(client.model(name)).tag("commit-1", "main");
    assertThat(watch.get(1, TimeUnit.MINUTES).lines())
        .containsExactly("commit-1", "commit-2", "commit-1");
    assertSame("back", visible(copy), model(1));
  }

  private static Map<String, byte[]> visible(Path folder) throws IOException {
    Map<String, byte[]> files = UploadedFiles.in(folder);
    files.keySet().removeIf(path -> path.startsWith("."));
    return files;
  }

  @Test
  void watchLeavesNoFileOfTensorsBesideWeightsThatWereUploadedInAnotherFormat() throws Exception {
    String name = created("team/pickled");
    Path copy = Files.createDirectory(folder.resolve("copy"));
    hub.commit(name, Map.of(WEIGHTS, safetensors(head(1)))).json();
    done("watch", name, "--out=" + copy, "--count=1");
    Map<String, byte[]> files = Map.of("pytorch_model.bin", random(100, 1));
    hub.commit(name, files, WEIGHTS).json();
    for (Path out : List.of(Files.createDirectory(folder.resolve("new")), copy)) {
      done("watch", name, "--out=" + out, "--count=1");
      assertSame(out.toString(), visible(out), files);
    }
  }

  @Test
  void watchPointsTheIndexOfAFolderToTheFileThatItKeeps() throws Exception {
    String name = created("team/indexed");
    hub.commit(name, model(1)).json();
    Path copy = folder.resolve("copy");
    done("export", name, copy.toString(), "--shard-size=1MiB");
    Path index = copy.resolve(WEIGHTS + ".index.json");
    assertThat(index).content().contains("model-00002-of-00002.safetensors");
    hub.commit(name, model(2)).json();
    done("watch", name, "--out=" + copy, "--count=1");
    assertThat(HubClient.JSON.readTree(index.toFile()).get("weight_map"))
        .isEqualTo(HubClient.JSON.valueToTree(Map.of("frozen", WEIGHTS, "head", WEIGHTS)));
    done("verify", copy.toString(), "--model", name);
  }

  private static void awaitFile(Path file, Future<?> writer) throws Exception {
    while (!Files.exists(file) && !writer.isDone()) {
      Thread.sleep(20);
    }
  }

  @Test
  void loadedModelsKeepTheirCodecsTiesAndFormerState() throws Exception {
    Path file = folder.resolve(WEIGHTS);
    String header =
        "{\"__metadata__\":{\"tied\":\"w\"},\"w\":{\"dtype\":\"F32\",\"shape\":[2,32],\"data_offsets\":[0,256]}}";
    byte[] loaded = new byte[8 + header.length() + 256];
    loaded[0] = (byte) header.length();
    System.arraycopy(text(header), 0, loaded, 8, header.length());
    Arrays.fill(loaded, 8 + header.length(), loaded.length, (byte) 60);
    Files.write(file, loaded);
    done("load", file.toString(), "--name=plain", "--codec=q8_0");
    Map<String, byte[]> before = hub.download("plain", "main");

    JsonNode made = hub.commit("_/plain", Map.of("README.md", text("card"))).json();

    assertThat(made.get("commitUrl").asText()).contains("/_/plain/commit/");
    assertThat(client.model("plain").parameter("tied").codec()).isEqualTo(Codec.Q8_0);
    assertThat(client.model("plain").aliases()).containsOnlyKeys("tied");
    assertSame("before", hub.download("plain", "before-commit-1"), before);
    before.put("README.md", text("card"));
    assertSame("after", hub.download("plain", "commit-1"), before);
  }

  @Test
  void noPushIsLostToACommit() throws Exception {
    String name = "team/pushed";
    ModelHandle model = client.create(new NewModel(name).tensor("w", 1));
    client.versions(model).tag(client.versions(model).seal("zero").getName(), "main");
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    try (Session session = client.openSession("pusher")) {
      session.push(model.parameter("w"), Operation.ADD, Codec.F32, one).join();
      try (Worker worker = client.joinAlone(model, "writer")) {
        assertThat(hub.commit(worker.model().name(), model(2)).said())
            .contains("400", "has workers");
      }
      ModelVersions versions = client.versions(model);
      assertThat(hub.commit(name, Map.of("README.md", text("card"))).said())
          .contains("seal it first");
      versions.seal("one");
      hub.commit(name, Map.of("README.md", text("card"))).json();

      assertThat(versions.list()).map(Version::getName).containsExactly("zero", "one", "commit-1");
      assertThat(versions.reader("one").pullFloats(model.parameter("w"))).containsExactly(1);
      assertThat(versions.reader("main").pullFloats(model.parameter("w"))).containsExactly(0);
      for (ModelHandle edition : List.of(model, client.model(name))) {
        assertThatThrownBy(
                () -> session.push(edition.parameter("w"), Operation.ADD, Codec.F32, one).join())
            .hasMessageContaining("changes by commits alone");
      }
    }
    client.create(AccessTest.model("team/trained"));
    assertThat(hub.commit("team/trained", model(1)).said()).contains("has an optimizer");
  }

  @Test
  void pushesDuringACommitAreKeptOrRefused() throws Exception {
    String name = "team/raced";
    ModelHandle model = client.create(new NewModel(name).tensor("w", 1));
    MemorySegment one = MemorySegment.ofArray(new float[] {1});
    AtomicLong acknowledged = new AtomicLong();
    CompletableFuture<Void> pusher =
        CompletableFuture.runAsync(
            () -> {
              try (Session session = client.openSession("pusher")) {
                while (true) {
                  session.push(model.parameter("w"), Operation.ADD, Codec.F32, one).join();
                  acknowledged.incrementAndGet();
                }
              }
            });
    String said = hub.commit(name, Map.of("README.md", text("card"))).said();
    for (int i = 0; said.contains("seal it first"); i++) {
      client.versions(model).seal("v" + i);
      said = hub.commit(name, Map.of("README.md", text("card"))).said();
    }
    assertThat(said).isEqualTo("200");
    assertThatThrownBy(pusher::join).hasMessageContaining("changes by commits alone");
    assertThat(client.versions(model).reader("main").pullFloats(model.parameter("w")))
        .containsExactly(acknowledged.floatValue());
  }

  @Test
  void aCommitThatIsRefusedOrCutOffLeavesALoadedModelAsItWas() throws Exception {
    String name = "team/kept";
    ModelHandle model = client.create(new NewModel(name).tensor("w", 1));
    assertThat(hub.commit(name, Map.of(WEIGHTS, new byte[3])).said()).startsWith("400");
    assertThat(client.versions(model).seal("first").getNumber()).isOne();
    try (TensorholdClient killed = SharedServer.connect()) {
      var _ = killed.versions(model).nextEdition(model.model().getSpec(), null);
      assertThat(client.model(name).model().getReadOnly()).isTrue();
    }
    while (client.model(name).model().getReadOnly()) {
      Thread.sleep(50);
    }
    try (Session session = client.openSession("pusher")) {
      MemorySegment one = MemorySegment.ofArray(new float[] {1});
      session.push(model.parameter("w"), Operation.ADD, Codec.F32, one).join();
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsExactly(1);
  }

  @Test
  void handlesOutliveTheirCommitButSealNothingOld() throws Exception {
    String name = created("team/opened");
    hub.commit(name, model(1)).json();
    ModelVersions opened = client.versions(client.model(name));
    hub.commit(name, model(2)).json();
    assertThatThrownBy(() -> opened.seal("release")).hasMessageContaining("open it again");
    opened.fork("commit-2", "team/opened-fork");
    opened.delete("commit-1");
    assertThat(opened.tag("commit-2", "release").getName()).isEqualTo("commit-2");
    assertSame("fork", hub.download("team/opened-fork", "main"), model(2));
    client.delete(name, false, true);
    hub.commit(created(name), model(3)).json();
    assertThatThrownBy(opened::list).hasMessageContaining("no model");
  }

  @Test
  void uploadedWeightsReplaceThoseOfALoad() throws Exception {
    Path own = Files.write(folder.resolve(WEIGHTS), safetensors(new Tensor("w", "I32", 1, 1)));
    done("load", own.toString(), "--name=team/loaded");
    hub.commit("team/loaded", Map.of("README.md", text("card"))).json();
    Map<String, byte[]> files = new TreeMap<>(Map.of("README.md", text("card")));
    files.put("model-1.safetensors", safetensors(new Tensor("w", "I32", 1, 2)));
    files.put(WEIGHTS + ".index.json", UploadedFiles.index(List.of("model-1.safetensors")));
    hub.commit("team/loaded", files).json();
    assertSame("main", hub.download("team/loaded", "main"), files);

    hub.commit(created("team/tokenizer"), Map.of("tokenizer.json", text("{}"))).json();
    done("export", "team/tokenizer", folder.toString());
    assertThat(own).exists();
  }

  @Test
  void aFolderKeepsItsCommitUntilAllOfTheNextIsFetched() throws Exception {
    String name = created("team/staged");
    List<String> parts = List.of("model-1.safetensors", "model-2.safetensors");
    Map<String, byte[]> files = new TreeMap<>();
    files.put(WEIGHTS + ".index.json", UploadedFiles.index(parts));
    hub.commit(name, Map.of("README.md", text("card"))).json();
    for (int seed = 1; seed <= 2; seed++) {
      for (String part : parts) {
        files.put(part, safetensors(new Tensor(part + ".w", "I32", 1, seed)));
      }
      files.put("only" + seed, text("in one commit"));
      hub.commit(name, files, seed == 1 ? "README.md" : "only1").json();
      files.remove("only1");
    }
    done("export", name + "@commit-2", folder.toString());
    Map<String, byte[]> before = visible(folder);
    ModelHandle model = client.model(name);
    AtomicLong fetched = new AtomicLong();
    ModelExporter cutOff =
        new ModelExporter(
            client.versions(model).reader("main"),
            model,
            _ -> assertThat(fetched.incrementAndGet()).as("cut off").isOne());
    assertThatThrownBy(() -> cutOff.write(folder, 0)).hasMessageContaining("cut off");
    assertSame("cut off", UploadedFiles.in(folder), before);
    done("watch", name, "--out=" + folder, "--count=1");
    assertSame("next", visible(folder), files);

    done("fork", name + "@main", "team/staged-fork");
    done("seal", "team/staged-fork", "v1");
    done("watch", "team/staged-fork", "--out=" + folder, "--count=1");
    assertThat(visible(folder)).containsKey(WEIGHTS).doesNotContainKey(parts.getFirst());
    assertThat(folder.resolve(WEIGHTS + ".index.json"))
        .content()
        .doesNotContain("\"model-1.safetensors\"");
  }

  @Test
  void theIndexSaysWhichPartsAreTheWeights() throws Exception {
    String name = created("team/parts");
    for (int parts = 2; parts <= 3; parts++) {
      Map<String, byte[]> files = new TreeMap<>();
      for (int i = 1; i <= parts; i++) {
        files.put(
            "model-0000%d-of-0000%d.safetensors".formatted(i, parts),
            safetensors(new Tensor("w" + i, "I32", 1, parts)));
      }
      files.put(WEIGHTS + ".index.json", UploadedFiles.index(List.copyOf(files.keySet())));
      hub.commit(name, files).json();
      byte[] pulled = new byte[4];
      client.pull(client.model(name).parameter("w1"), null, MemorySegment.ofArray(pulled));
      assertThat(pulled).isEqualTo(random(4, parts));
    }
  }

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
    assertThat(hub.put(link, new byte[1]).said()).contains("403", "was used");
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
    assertThat(mode.at("/files/0/oid").asText()).isEqualTo(HubClient.hash("SHA-256", content));
    assertThat(hub.link(name, content)).isEmpty();
    hub.commit(name, Map.of("last/optimizer.pt", content), "optimizer.pt").json();
    assertSame("moved", hub.download(name, "main"), Map.of("last/optimizer.pt", content));
    done("fork", name + "@main", "team/large-fork"); // which has no hashes stored
    assertSame(
        "fork", hub.download("team/large-fork", "main"), Map.of("last/optimizer.pt", content));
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
        HttpListener.installed()
            .listen(
                new InetSocketAddress(InetAddress.getLoopbackAddress(), port),
                SharedServer.address(),
                "",
                TlsFiles.NONE,
                "",
                HttpListener.Pages.NONE,
                HttpListener.Blocks.NONE,
                new HttpListener.Disk(folder, space::get));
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
}
