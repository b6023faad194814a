package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.random;
import static io.tensorhold.cli.UploadedFiles.safetensors;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.databind.JsonNode;
import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.net.http.HttpResponse;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Commits over HTTP, and what the rest of the store makes of them. */
class UploadTest extends Uploading {
  @Test
  @Tag("long")
  void aRefusalNamesAFineTuneOfSeveralCommitsOnce() throws Exception {
    hub.commit(created("team/origin"), model(0)).json();
    Map<String, byte[]> tuned = new TreeMap<>(model(1));
    tuned.put("README.md", text("---\nbase_model: team/origin\n---\n"));
    hub.commit(created("team/derived"), tuned).json();
    hub.commit("team/derived", model(2)).json();
    assertThatThrownBy(() -> client.delete("team/origin", false))
        .hasMessageContaining(": \"team/derived\" stands on it");
  }

  @Test
  @Tag("long")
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
  void deletingAnUnknownTagListsTheTags() throws Exception {
    String name = created("team/tagged");
    hub.commit(name, Map.of("README.md", text("one"))).json();
    hub.post("/api/models/" + name + "/tag/main", Map.of("tag", "v1")).json();
    assertThat(hub.post("/api/models/" + name + "/tag/main", Map.of("tag", "commit-1")).said())
        .startsWith("409");
    assertThat(
            hub.post("/api/models/" + name + "/tag/main", Map.of("tag", "refs/heads/main")).said())
        .startsWith("400");
    assertThatThrownBy(() -> client.versions(client.model(name)).deleteTag("v2"))
        .hasMessageContainingAll("no tag named \"v2\"", "main, v1");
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
  void metadataMayBeNull() throws Exception {
    var files = Map.of(WEIGHTS, safetensors("null", List.of(new Tensor("w", "I32", 3, 1))));
    String name = created("team/no-metadata");
    hub.commit(name, files).json();
    assertSame("main", hub.download(name, "main"), files);
    assertThat(client.model(name).parameter("w").elements()).isEqualTo(3);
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
  @Tag("long")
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
  @Tag("long")
  void aCommitThatIsRefusedOrCutOffLeavesALoadedModelAsItWas() throws Exception {
    String name = "team/kept";
    ModelHandle model = client.create(new NewModel(name).tensor("w", 1));
    assertThat(hub.commit(name, Map.of(WEIGHTS, new byte[3])).said()).startsWith("400");
    assertThat(client.versions(model).seal("first").getNumber()).isOne();
    try (TensorholdClient killed = SharedServer.connect()) {
      var _ = killed.versions(model).nextEdition(model.model().getSpec(), null);
      assertThat(client.model(name).model().getReadOnly()).isTrue();
    }
    Replicas.until("the lease to end", () -> !client.model(name).model().getReadOnly());
    try (Session session = client.openSession("pusher")) {
      MemorySegment one = MemorySegment.ofArray(new float[] {1});
      session.push(model.parameter("w"), Operation.ADD, Codec.F32, one).join();
    }
    assertThat(client.pullFloats(model.parameter("w"))).containsExactly(1);
  }

  @Test
  @Tag("long")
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
    files.put(
        WEIGHTS + ".index.json", UploadedFiles.index(List.of("model-1.safetensors"), _ -> "w"));
    hub.commit("team/loaded", files).json();
    assertSame("main", hub.download("team/loaded", "main"), files);

    hub.commit(created("team/tokenizer"), Map.of("tokenizer.json", text("{}"))).json();
    done("export", "team/tokenizer", folder.toString());
    assertThat(own).exists();
  }

  @Test
  @Tag("long")
  void loadedWeightsStayUntilAllPartsOfOthersAreThere() throws Exception {
    Path own = Files.write(folder.resolve(WEIGHTS), safetensors(new Tensor("a", "I32", 1, 1)));
    for (String whole : List.of(WEIGHTS, "pytorch_model.bin")) {
      String name = "team/part-by-part-" + whole.charAt(0);
      done("load", own.toString(), "--name=" + name);
      List<String> parts = List.of("a-" + whole, "b-" + whole);
      Map<String, byte[]> files = new TreeMap<>();
      files.put(whole + ".index.json", UploadedFiles.index(parts, part -> part.substring(0, 1)));
      hub.commit(name, files).json();
      for (String part : parts) {
        assertThat(hub.download(name, "main")).containsKey(WEIGHTS);
        files.put(part, safetensors(new Tensor(part.substring(0, 1), "I32", 1, 2)));
        hub.commit(name, Map.of(part, files.get(part))).json();
      }
      assertSame("main", hub.download(name, "main"), files);
    }
  }

  @Test
  @Tag("long")
  void theIndexSaysWhichPartsAreTheWeights() throws Exception {
    String name = created("team/parts");
    for (int parts = 2; parts <= 3; parts++) {
      Map<String, byte[]> files = new TreeMap<>();
      for (int i = 1; i <= parts; i++) {
        files.put(
            "model-0000%d-of-0000%d.safetensors".formatted(i, parts),
            safetensors(new Tensor("w" + i, "I32", 1, parts)));
      }
      List<String> names = List.copyOf(files.keySet());
      files.put(
          WEIGHTS + ".index.json",
          UploadedFiles.index(names, part -> "w" + (names.indexOf(part) + 1)));
      hub.commit(name, files).json();
      byte[] pulled = new byte[4];
      client.pull(client.model(name).parameter("w1"), null, MemorySegment.ofArray(pulled));
      assertThat(pulled).isEqualTo(random(4, parts));
    }
  }

  @Test
  @Tag("long")
  void uploadedWeightsOfAForkStayBesideThoseInAnotherFormat() throws Exception {
    hub.commit(created("team/forked-from"), model(1)).json();
    done("fork", "team/forked-from@main", "team/spin-off");
    Map<String, byte[]> files = new TreeMap<>(model(1));
    for (String path : List.of("README.md", "pytorch_model.bin")) {
      files.put(path, text(path));
      hub.commit("team/spin-off", Map.of(path, text(path))).json();
    }
    assertSame("main", hub.download("team/spin-off", "main"), files);
  }

  @Test
  @Tag("long")
  void forksRefuseNaNUnlessTheUploadedWeightsHaveOne() throws Exception {
    String name = created("team/finite");
    byte[] weights = safetensors(head(0));
    Arrays.fill(weights, weights.length - 16, weights.length, (byte) -1);
    hub.commit(name, Map.of(WEIGHTS, weights)).json();
    hub.commit(name, Map.of("README.md", text("card"))).json();
    assertThat(hub.download(name, "commit-2").get(WEIGHTS)).isEqualTo(weights);
    assertThat(client.model(name).model().getSpec().getAllowNonfinite()).isTrue();

    Arrays.fill(weights, weights.length - 16, weights.length, (byte) 60);
    hub.commit(name, Map.of(WEIGHTS, weights)).json();
    ModelHandle fork = client.versions(client.model(name)).fork("commit-3", "team/finite-fork");
    MemorySegment nan = MemorySegment.ofArray(new float[] {0, 0, 0, Float.NaN});
    try (Session session = client.openSession("pusher")) {
      assertThatThrownBy(
              () -> session.push(fork.parameter("head"), Operation.ADD, Codec.F32, nan).join())
          .hasMessageContaining("NaN");
    }
  }

  @Test
  @Tag("long")
  void largeFilesOfALoadedModelCanBeCopied() throws Exception {
    byte[] large = random(10 * MIB + 1, 0);
    Files.write(folder.resolve("tokenizer.json"), large);
    Files.write(folder.resolve(WEIGHTS), safetensors(new Tensor("w", "I32", 1, 1)));
    done("load", folder.toString(), "--name=team/copied");
    List<Map<String, Object>> copy = List.of(HubClient.large("copy.json", large));
    hub.commit("team/copied", Map.of("summary", "Copy"), copy).json();
    assertThat(hub.get("/team/copied/resolve/main/copy.json").bytes()).isEqualTo(large);
  }

  @Test
  @Tag("long")
  void partsAreNoModelWhileATensorOfTheirIndexIsMissing() throws Exception {
    String name = created("team/lacking");
    String part = "model-1.safetensors";
    byte[] index = UploadedFiles.index(List.of(part), _ -> "head");
    Map<String, byte[]> files = Map.of(WEIGHTS + ".index.json", index, part, safetensors(FROZEN));
    hub.commit(name, files).json();
    assertThat(client.model(name).tensors()).isEmpty();
    assertSame("main", hub.download(name, "main"), files);
    hub.commit(name, Map.of(part, safetensors(FROZEN, head(1)))).json();
    assertThat(client.model(name).tensors()).hasSize(2);
  }

  @Test
  @Tag("long")
  void weightsOfOpenClipKeepTheirNameThroughLoadsAndCommits() throws Exception {
    String weights = "open_clip_model.safetensors";
    Files.write(folder.resolve(weights), safetensors(head(1)));
    done("load", folder.toString(), "--name=team/clip");
    hub.commit("team/clip", Map.of("README.md", text("card"))).json();
    assertThat(hub.download("team/clip", "main")).containsOnlyKeys(weights, "README.md");
    assertThat(client.model("team/clip").tensors()).hasSize(1);
    hub.commit("team/clip", Map.of("open_clip_pytorch_model.bin", text("newer"))).json();
    done("export", "team/clip", folder.toString());
    assertThat(UploadedFiles.in(folder))
        .containsOnlyKeys("open_clip_pytorch_model.bin", "README.md");
  }

  /** Clients cache files by their hashes, also those of a pinned commit. */
  @Test
  void editionWithTheFormerSpecificationHasNotItsHashes() throws Exception {
    String name = created("team/edited");
    Map<String, byte[]> first = Map.of("code.py", text("first"));
    hub.commit(name, first).json();
    ModelHandle model = client.model(name);
    Version main = client.versions(model).tags().get("main");
    try (NextEdition next = client.versions(model).nextEdition(model.model().getSpec(), main);
        Session session = client.openSession("edit")) {
      MemorySegment other = MemorySegment.ofArray(text("other"));
      session
          .push(next.model().attachments().get("code.py"), Operation.ASSIGN, Codec.RAW, other)
          .join();
      var _ = next.publish("edited", Commit.getDefaultInstance(), main);
    }
    hub.commit(name, first).json();
    assertThat(hub.download(name, "main").get("code.py")).isEqualTo(text("first"));
  }

  /** Commits other bytes of code.bin under its former hash. */
  private void forge(String name, int bytes) {
    ModelHandle model = client.model(name);
    Version main = client.versions(model).tags().get("main");
    ModelSpec.Builder spec = model.model().getSpec().toBuilder();
    spec.getParametersBuilder(0).setDims(0, bytes);
    try (NextEdition next = client.versions(model).nextHashedEdition(spec.build(), main);
        Session session = client.openSession("edit")) {
      MemorySegment other = MemorySegment.ofArray(random(bytes, 2));
      session
          .push(next.model().attachments().get("code.bin"), Operation.ASSIGN, Codec.RAW, other)
          .join();
      var _ = next.publish("forged", Commit.getDefaultInstance(), main);
    }
  }

  /** The sizes are those of one piece, of several, and of a file in git-lfs with large pieces. */
  @ParameterizedTest
  @ValueSource(ints = {5, MIB, 30 * MIB})
  @Tag("long")
  void aFileWithAFalseHashIsNeverSentWhole(int bytes) throws Exception {
    String name = created("team/forged-" + bytes);
    Map<String, byte[]> first = Map.of("code.bin", random(bytes, 1));
    hub.commit(name, first).json();
    forge(name, bytes);
    String file = "/" + name + "/resolve/forged/code.bin";
    assertThatThrownBy(() -> hub.get(file).bytes())
        .isInstanceOf(bytes <= MIB ? AssertionError.class : IOException.class);
    assertThat(hub.get(file).said()).startsWith("400").contains("which has other bytes");
    assertSame("pinned", hub.download(name, "commit-1"), first);
    hub.commit(name, first).json();
    assertSame("again", hub.download(name, "main"), first);
  }

  @Test
  @Tag("long")
  void aKeptFileThatIsPushedToDuringACommitIsNotSent() throws Exception {
    String name = created("team/forged-meanwhile");
    hub.commit(name, Map.of("code.py", text("first"))).json();
    String file = "/" + name + "/resolve/main/code.py";
    assertThat(hub.get(file).bytes()).isEqualTo(text("first"));
    boolean pushed = false;
    for (int attempt = 0; attempt < 10 && !pushed; attempt++) {
      Map<String, byte[]> large = Map.of("large.bin", random(30 * MIB, attempt));
      ModelHandle before = client.model(name);
      FutureTask<?> commit = new FutureTask<>(() -> hub.commit(name, large).json());
      Thread.startVirtualThread(commit);
      while (!commit.isDone()) {
        pushed |= pushesToNextEdition(before, text("other"));
      }
      commit.get();
    }
    assertThat(hub.get(file).said()).startsWith("400").contains("which has other bytes");
  }

  /** Assigns the first file of the edition that is being written; its ids are the next ones. */
  private boolean pushesToNextEdition(ModelHandle before, byte[] content) {
    long file = before.model().getSpec().getParametersList().getLast().getId() + 1;
    try (Session session = client.openSession("edit")) {
      PushHeader.Builder push = PushHeader.newBuilder().setSession(session.id()).setLoading(true);
      push.setModelId(before.id() + 1).setOperation(Operation.ASSIGN);
      push.addBlocksBuilder()
          .setParameterId(file)
          .setCodecValue(Codec.RAW.id())
          .setPayloadBytes(content.length);
      return IntStream.range(0, client.map().getShardCount())
          .mapToObj(shard -> push.setSeq(shard + 1L).setShard(shard).build())
          .anyMatch(
              one ->
                  !StepPieces.send(SharedServer.address(), one, ByteBuffer.wrap(content))
                      .hasError());
    }
  }

  /** Some clients keep a part, and complete it from any file with the same ETag. */
  @ParameterizedTest
  @ValueSource(ints = {MIB, 11 * MIB})
  @Tag("long")
  void noFalseByteIsSentUnderTheHashOfASmallFile(int bytes) throws Exception {
    String name = created("team/forged-part-" + bytes);
    byte[] right = random(MIB, 1);
    hub.commit(name, Map.of("code.bin", right)).json();
    forge(name, bytes);
    HttpResponse<byte[]> pinned = hub.part("/" + name + "/resolve/commit-1/code.bin", 5, 100);
    assertThat(pinned.body()).isEqualTo(Arrays.copyOfRange(right, 5, 100));
    HttpResponse<byte[]> forged = hub.part("/" + name + "/resolve/forged/code.bin", 0, 100);
    if (bytes == MIB) {
      assertThat(forged.statusCode()).isEqualTo(400);
    } else {
      assertThat(forged.headers().allValues("ETag"))
          .hasSize(1)
          .isNotEqualTo(pinned.headers().allValues("ETag"));
    }
  }

  @ParameterizedTest
  @ValueSource(ints = {5, 11 * MIB})
  @Tag("long")
  void anUploadReplacesAFileWithAFalseHashThatNobodyHasDownloaded(int bytes) throws Exception {
    String name = created("team/planted-" + bytes);
    Map<String, byte[]> right = Map.of("code.bin", random(bytes, 1));
    hub.commit(name, right).json();
    forge(name, bytes);
    if (bytes > 10 * MIB) { // it gets no link, and would be copied or kept
      assertThat(hub.commit(name, Map.of("copy.bin", right.get("code.bin"))).said())
          .contains("which has other bytes");
      assertThat(hub.commit(name, right).said()).contains("upload it once more");
    }
    hub.commit(name, right).json();
    assertSame("mended", hub.download(name, "main"), right);
  }

  @Test
  @Tag("long")
  void ofTwoThatCreateATagAtOnceOnlyOneSucceeds() throws Exception {
    String name = created("team/tagged-twice");
    hub.commit(name, Map.of("file", text("commit-1"))).json();
    hub.commit(name, Map.of("file", text("commit-2"))).json();
    for (int i = 0; i < 10; i++) {
      Map<String, String> tag = Map.of("tag", "v" + i);
      FutureTask<String> first =
          new FutureTask<>(() -> hub.post("/api/models/" + name + "/tag/commit-1", tag).said());
      Thread.startVirtualThread(first);
      String second = hub.post("/api/models/" + name + "/tag/commit-2", tag).said();
      assertThat(List.of(first.get(), second)).containsOnlyOnce("200");
      assertThat(hub.download(name, "v" + i).get("file"))
          .isEqualTo(text(second.equals("200") ? "commit-2" : "commit-1"));
    }
  }

  @Test
  @Tag("long")
  void onlyTheFirstBasesOfACardAreTried() throws Exception {
    hub.commit(created("team/ninth"), model(0)).json();
    Map<String, byte[]> tuned = new TreeMap<>(model(1));
    tuned.put("README.md", text("---\nbase_model: [a, b, c, d, e, f, g, h, team/ninth]\n---\n"));
    hub.commit(created("team/merged"), tuned).json();
    assertThatCode(() -> client.delete("team/ninth", false)).doesNotThrowAnyException();
  }
}
