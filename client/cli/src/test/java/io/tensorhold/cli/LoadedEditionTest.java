package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.BlockChange;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.MeasureModelResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Next versions that have other tensors or files than the model. */
@ExtendWith(SharedServer.class)
@Tag("long")
class LoadedEditionTest {
  private static final int TENSOR_BYTES = 32 * 32 * Float.BYTES;
  private static final Map<String, String> SHORT = Map.of("config.json", "{}");
  private static final Map<String, String> LONG = Map.of("config.json", "{\"layers\": 3}");

  private final TensorholdClient client = SharedServer.client();
  @TempDir private Path work;

  /** A folder with these files, and the tensors t0, t1 and so on, each filled with one value. */
  private Path folder(Map<String, String> files, float... values) throws IOException {
    Path folder = Files.createTempDirectory(work, "saved");
    List<TensorSpec> tensors =
        IntStream.range(0, values.length)
            .mapToObj(i -> new TensorSpec("t" + i, DType.F32, Shape.of(32, 32)))
            .toList();
    Path weights = folder.resolve("model.safetensors");
    try (SafetensorsWriter writer = SafetensorsWriter.create(weights, tensors, Map.of())) {
      for (int i = 0; i < values.length; i++) {
        ByteBuffer bytes = ByteBuffer.allocate(TENSOR_BYTES).order(ByteOrder.LITTLE_ENDIAN);
        while (bytes.hasRemaining()) {
          bytes.putFloat(values[i]);
        }
        writer.write("t" + i, 0, bytes.flip());
      }
      writer.finish();
    }
    for (Map.Entry<String, String> file : files.entrySet()) {
      Files.createDirectories(folder.resolve(file.getKey()).getParent());
      Files.writeString(folder.resolve(file.getKey()), file.getValue());
    }
    return folder;
  }

  private static RanCommand run(Object... args) {
    return RanCommand.of(
        Stream.concat(Stream.of(args), Stream.of("-s", SharedServer.address()))
            .map(Object::toString)
            .toArray(String[]::new));
  }

  private static RanCommand done(Object... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).as(ran.err()).isZero();
    return ran;
  }

  private void assertHas(String model, Map<String, String> files, float... values)
      throws IOException {
    Path out = Files.createTempDirectory(work, "exported");
    done("export", model, out);
    assertThat(out.toFile().list()).hasSize(files.size() + 1);
    files.forEach((name, text) -> assertThat(out.resolve(name)).hasContent(text));
    done("verify", folder(files, values), "--model", model);
  }

  @Test
  void aTokenizerInASubfolderGoesWithItsWeights() throws IOException {
    String file = "qformer_tokenizer/tokenizer.json";
    Map<String, String> later = Map.of("config.json", "{}", file, "{\"word\": 1}");
    Map<String, String> first = Map.of("config.json", "{}", file, "{}");
    done("load", folder(first, 1), "--name=second-tokenizer", "--seal=v1");
    done("load", folder(later, 2), "--name=second-tokenizer", "--seal=v2");
    assertHas("second-tokenizer@v2", later, 2);
  }

  @Test
  void anExportOfThePresentStateSaysIfMainIsAnEarlierOne() throws IOException {
    Path out = work.resolve("out.safetensors");
    done("load", folder(SHORT, 1), "--name=main-behind", "--seal=mon");
    done("load", folder(SHORT, 2), "--name=main-behind", "--seal=tue");
    assertThat(done("export", "main-behind", out).err()).doesNotContain("@main");
    done("load", folder(LONG, 3), "--name=main-behind", "--seal=wed");
    done("tag", "main-behind@mon", "main");
    assertThat(done("export", "main-behind", out).err()).contains("tue", "main-behind@main");
    assertThat(done("export", "main-behind@main", out).err()).doesNotContain("present state");
  }

  @Test
  void pushesAreSealedBeforeMainTakesTheNameFromThem() throws IOException {
    done("load", folder(SHORT, 1), "--name=pushed-to", "--seal=one");
    done("load", folder(LONG, 2), "--name=pushed-to", "--seal=two");
    for (String version : List.of("one", "two", "one")) {
      done("tag", "pushed-to@" + version, "main");
    }
    float[] sevens = new float[TENSOR_BYTES / Float.BYTES];
    Arrays.fill(sevens, 7);
    try (Session session = client.openSession("test")) {
      session
          .push(
              client.model("pushed-to").parameter("t0"),
              Operation.ASSIGN,
              Codec.F32,
              MemorySegment.ofArray(sevens))
          .join();
    }
    done("tag", "pushed-to@two", "main");
    done("rm", "pushed-to@one");
    assertHas("pushed-to@before-two", SHORT, 7);
    assertThat(client.versions(client.model("pushed-to")).list())
        .extracting(Version::getName)
        .containsExactly("two", "before-two");
  }

  @Test
  void everyVersionComesBackAsItWasLoaded() throws IOException {
    Map<String, String> more = Map.of("config.json", "{}", "chat_template.jinja", "{{ text }}");
    done("load", folder(SHORT, 1, 2), "--name=growing", "--seal=v1");
    RanCommand second = done("load", folder(LONG, 1, 3), "--name=growing", "--seal=v2");
    assertThat(second.err()).contains("takes no more pushes");
    assertThat(client.measure(client.model("growing")).values().stream())
        .extracting(MeasureModelResponse::getWeightBytes)
        .allMatch(bytes -> bytes < 2 * TENSOR_BYTES);
    done("load", folder(more, 1, 3, 4), "--name=growing", "--seal=v3");
    Path bare = folder(Map.of(), 5, 3, 4).resolve("model.safetensors");
    assertThat(done("load", bare, "--name=growing", "--seal=v4").err()).contains("config.json");

    assertHas("growing@v1", SHORT, 1, 2);
    assertHas("growing@v2", LONG, 1, 3);
    assertHas("growing@v3", more, 1, 3, 4);
    assertHas("growing", more, 5, 3, 4);
    done("rm", "growing@v2", "growing@v3");
    assertHas("growing@main", more, 5, 3, 4);

    done("tag", "growing@v1", "main");
    assertHas("growing", SHORT, 1, 2);
    done("load", folder(SHORT, 6, 2), "--name=growing", "--seal=v5");
    assertHas("growing@main", SHORT, 6, 2);
    assertHas("growing@v4", more, 5, 3, 4);
    assertThat(client.versions(client.model("growing")).list())
        .extracting(Version::getName)
        .containsExactly("v1", "v4", "v5");
  }

  @Test
  void watchedFolderGetsTheWeightsAndFilesOfEachVersion() throws IOException {
    Map<String, String> more = Map.of("config.json", "{}", "chat_template.jinja", "{{ text }}");
    done("load", folder(SHORT, 1, 2), "--name=watched editions", "--seal=v1");
    Path out = Files.createDirectory(work.resolve("served"));
    done("export", "watched editions", out);
    done("load", folder(LONG, 1, 3), "--name=watched editions", "--seal=v2");
    assertWatched(out, LONG, 1, 3);
    done("load", folder(more, 4, 3, 5), "--name=watched editions", "--seal=v3");
    assertWatched(out, more, 4, 3, 5);
    assertWatched(Files.createDirectory(work.resolve("empty")), more, 4, 3, 5);

    Path exported = Files.createDirectory(work.resolve("exported"));
    done("export", "watched editions", exported);
    done("tag", "watched editions@v1", "main");
    assertWatched(out, SHORT, 1, 2);
    assertWatched(exported, SHORT, 1, 2);
  }

  private void assertWatched(Path out, Map<String, String> files, float... values)
      throws IOException {
    done("watch", "watched editions@main", "--out", out, "--count=1");
    assertThat(out.toFile().list((_, name) -> !name.startsWith("."))).hasSize(files.size() + 1);
    files.forEach((name, text) -> assertThat(out.resolve(name)).hasContent(text));
    done("verify", folder(files, values), out);
  }

  @Test
  void ggufFileThatIsQuantizedAnewIsNamed() throws IOException {
    for (String codec : List.of("q4_0", "q8_0", "f32")) {
      Path weights = folder(Map.of(), 1).resolve("model.safetensors");
      done("load", weights, "--name=source " + codec, "--codec=" + codec);
      done("export", "source " + codec, work.resolve(codec + ".gguf"));
    }
    Path narrow = work.resolve("q4_0.gguf");
    done("load", narrow, "--name=requantized", "--seal=v1");
    assertThat(done("load", narrow, "--name=requantized", "--seal=v2").err()).isEmpty();
    for (String codec : List.of("q8_0", "f32")) {
      Path wide = work.resolve(codec + ".gguf");
      assertThat(done("load", wide, "--name=requantized", "--seal=" + codec).err())
          .contains("1 tensor, such as t0 from %s to q4_0".formatted(codec));
    }
  }

  @Test
  void exportNamesTheEntriesOfGgufThatItLeavesOut() throws IOException {
    Path gguf = work.resolve("entries-in.gguf");
    done("load", folder(Map.of(), 1), "--name=without entries");
    done("export", "without entries", gguf);
    done("load", gguf, "--name=with entries");
    for (String target : List.of(work + "/folder/", work + "/one.safetensors")) {
      assertThat(done("export", "with entries", target).err()).contains("left out: the entries");
      assertThat(done("export", "without entries", target).err()).isEmpty();
    }
    assertThat(done("export", "with entries", gguf).err()).isEmpty();
  }

  @Test
  void baseWithAnotherCodecSaysWhatToDo() throws IOException {
    Path weights = folder(SHORT, 1);
    done("load", weights, "--name=exact base", "--seal=v1");
    assertThat(run("load", weights, "--name=narrow", "--base=exact base@v1", "--codec=q8_0").err())
        .contains("or create the model without a base");
  }

  @Test
  void uploadedModelSaysHowItGetsVersions() throws IOException {
    done("load", folder(SHORT, 1), "--name=with a commit", "--seal=v1");
    ModelHandle first = client.model("with a commit");
    ModelVersions versions = client.versions(first);
    ModelSpec.Builder spec = first.model().getSpec().toBuilder();
    spec.addFilesBuilder().setName("config.json");
    Version main = versions.get("main");
    try (NextEdition next = versions.nextEdition(spec.build(), main)) {
      var _ = next.publish("commit-1", Commit.getDefaultInstance(), main);
    }
    assertThat(run("load", folder(SHORT, 2), "--name=with a commit", "--seal=v2").err())
        .contains("was uploaded to, and gets its next versions by uploads alone");
  }

  @Test
  void tensorsKeepTheirCodecsAndPushesAreSealed() throws IOException {
    done("load", folder(SHORT, 1), "--name=narrow edition", "--codec=f16");
    ModelHandle first = client.model("narrow edition");
    try (Session session = client.openSession("nightly job")) {
      MemorySegment zeros = MemorySegment.ofArray(new float[32 * 32]);
      var _ = session.push(first.parameter("t0"), Operation.ASSIGN, Codec.F32, zeros).join();
    }
    done("load", folder(LONG, 2), "--name=narrow edition", "--seal=v2");
    ModelHandle next = client.model("narrow edition");
    assertThat(next.parameter("t0").codec()).isEqualTo(Codec.F16);
    assertThat(client.pullFloats(next.parameter("t0"))).containsOnly(2);
    ModelVersions versions = client.versions(next);
    assertThat(versions.reader("before-v2").pullFloats(first.parameter("t0"))).containsOnly(0);
  }

  @Test
  void aPushToAFileIsLostNeitherToACommitNorToALoad() throws Exception {
    String name = "pushed-file";
    done("load", folder(SHORT, 1), "--name=" + name, "--seal=v1");
    try (Session session = client.openSession("editor")) {
      MemorySegment text = MemorySegment.ofArray(new byte[] {'[', ']'});
      var _ =
          session
              .push(
                  client.model(name).attachments().get("config.json"),
                  Operation.ASSIGN,
                  Codec.RAW,
                  text)
              .join();
    }
    HubClient hub = new HubClient(SharedServer.http(), "");
    assertThat(hub.commit(name, Map.of("README.md", new byte[1])).said()).contains("seal it first");
    done("load", folder(LONG, 2), "--name=" + name, "--seal=v2");
    assertThat(hub.download(name, "before-v2").get("config.json")).containsExactly('[', ']');
  }

  @Test
  void refusedLoadLeavesTheModelAsItWas() throws IOException {
    done("load", folder(SHORT, 1), "--name=unchanged");
    assertThat(run("load", folder(LONG, 2, Float.NaN), "--name=unchanged", "--seal=v2").err())
        .contains("NaN");
    assertThat(run("load", folder(Map.of(), 2, 2), "--name=unchanged", "--seal=v2").err())
        .contains("has no config.json");
    assertHas("unchanged", SHORT, 1);
    assertThat(client.versions(client.model("unchanged")).tags()).isEmpty();
    assertThat(done("load", folder(SHORT, 2), "--name=unchanged", "--seal=v2").err()).isEmpty();
    assertThat(client.model("unchanged").model().getReadOnly()).isFalse();
  }

  @Test
  void modelThatIsTrainedKeepsItsParameters() throws IOException {
    done("load", folder(SHORT, 1), "--name=still trained", "--seal=v1", "--optimizer=sgd");
    assertThat(run("load", folder(LONG, 2), "--name=still trained", "--seal=v2").err())
        .contains("has config.json of 13 bytes, and the model of 2");
    Map<String, String> more = Map.of("config.json", "{}", "added_tokens.json", "{}");
    assertThat(run("load", folder(more, 2), "--name=still trained", "--seal=v2").err())
        .contains("has added_tokens.json, which the model has not");
    assertHas("still trained", SHORT, 1);
  }

  @Test
  void tensorsThatAVersionLacksAreNamed() throws IOException {
    done("load", folder(SHORT, 1, 2, 3), "--name=shrinking", "--seal=v1");
    assertThat(done("load", folder(SHORT, 1), "--name=shrinking", "--seal=v2").err())
        .contains("v2 lacks 2 tensors that the model had, such as t1");
  }

  @Test
  void bareWeightsGetTheFilesOfMain() throws IOException {
    Map<String, String> good = Map.of("config.json", "{\"base\": 1}", "empty.txt", "");
    Map<String, String> bad = Map.of("config.json", "{\"base\": 5}", "empty.txt", "");
    done("load", folder(good, 1), "--name=taken back", "--seal=v1");
    done("load", folder(bad, 2), "--name=taken back", "--seal=v2");
    done("tag", "taken back@v1", "main");
    done("load", folder(Map.of(), 3), "--name=taken back", "--seal=v3");
    assertHas("taken back@v3", good, 3);
    assertHas("taken back@v2", bad, 2);
  }

  @Test
  void reportsNeitherEndPushesNorAreMissed() throws IOException {
    Map<String, String> first =
        Map.of("config.json", "{}", "metrics.json", "[1]", "eval_night1.json", "[]");
    Map<String, String> second =
        Map.of("config.json", "{}", "metrics.json", "[0.5]", "eval_night2.json", "[]");
    done("load", folder(first, 1), "--name=reported", "--seal=v1");
    done("load", folder(second, 2), "--name=reported", "--seal=v2");
    assertThat(client.model("reported").model().getReadOnly()).isFalse();
  }

  @Test
  void formerLogsDoNotPileUp() throws IOException {
    Map<String, String> first = Map.of("config.json", "{}", "README.md", "#", "night1.log", "ok");
    done("load", folder(first, 1), "--name=logged", "--seal=v1");
    assertThat(done("load", folder(LONG, 2), "--name=logged", "--seal=v2").err())
        .contains("only in former versions: night1.log");
    assertHas("logged", Map.of("config.json", LONG.get("config.json"), "README.md", "#"), 2);
  }

  @Test
  void weightsDoNotGetTheFormerTokenizerOfAnyEnding() throws IOException {
    Map<String, String> first = Map.of("config.json", "{}", "tokenizer.model.v3", "a");
    Map<String, String> second = Map.of("config.json", "{}", "tokenizer.model.v3", "a b");
    done("load", folder(first, 1), "--name=more tokens", "--seal=v1");
    done("load", folder(second, 2), "--name=more tokens", "--seal=v2");
    assertHas("more tokens", second, 2);
  }

  @Test
  void diffNamesFiles() throws IOException {
    done("load", folder(Map.of("config.json", "[]"), 1), "--name=configured", "--seal=v1");
    done("load", folder(SHORT, 1), "--name=configured", "--seal=v2");
    Map<String, String> more = Map.of("config.json", "{}", "vocab.txt", "a");
    done("load", folder(more, 1), "--name=configured", "--seal=v3");
    assertThat(done("diff", "configured@v1", "v2").out()).containsPattern("config.json +content");
    assertThat(done("diff", "configured@v2", "v3").out())
        .containsPattern("vocab.txt +only in configured@v3")
        .doesNotContain("config.json", "the same");
  }

  @Test
  void versionNamedMainIsRefusedWithAWayOut() throws IOException {
    done("load", folder(SHORT, 1), "--name=sealed as main");
    done("seal", "sealed as main", "main");
    assertThat(run("load", folder(SHORT, 2), "--name=sealed as main", "--seal=v2").err())
        .contains("delete that version");
  }

  @Test
  void diffTakesATagBeforeAModelOfThatName() throws IOException {
    done("load", folder(SHORT, 1, 2), "--name=compared", "--seal=v1");
    done("load", folder(LONG, 1, 3), "--name=compared", "--seal=v2");
    done("tag", "compared@v2", "candidate");
    done("load", folder(SHORT, 1, 2), "--name=candidate");
    assertThat(done("diff", "compared@v1", "candidate").out()).contains("t1");
  }

  @Test
  void largestChangeBetweenVersionsIgnoresInfinitiesAndNansThatStay() {
    NewModel masked = new NewModel("masked").tensor("w", 3);
    ModelHandle model = client.create(masked.spec().setAllowNonfinite(true).build());
    ModelVersions versions = client.versions(model);
    try (Session session = client.openSession("masked")) {
      for (int value : new int[] {1, 3}) {
        float[] values = {Float.NEGATIVE_INFINITY, Float.NaN, value};
        MemorySegment source = MemorySegment.ofArray(values);
        session.push(model.parameter("w"), Operation.ASSIGN, Codec.F32, source).join();
        versions.seal("v" + value);
      }
    }
    assertThat(versions.diff("v1", "v3")).extracting(BlockChange::largest).containsExactly(2f);
  }

  @Test
  void diffComparesANameThatIsTiedToAnotherTensor() throws IOException {
    Path weights = folder(Map.of(), 1, 2).resolve("model.safetensors");
    for (String tensor : List.of("t0", "t1")) {
      try (Checkpoint checkpoint = Checkpoint.open(weights)) {
        ModelSpec.Builder spec =
            ModelLoader.spec("tied to " + tensor, checkpoint, List.of(), null, null);
        spec.addAliasesBuilder().setName("head").setOf(tensor).addDims(32).addDims(32);
        new ModelLoader(client, _ -> {}).load(checkpoint, client.create(spec.build()));
      }
    }
    assertThat(done("diff", "tied to t0", "tied to t1").out()).containsPattern("head +1,024 of");
    assertThat(done("diff", "tied to t0", "tied to t0").out()).contains("are the same");
  }

  @Test
  void optionsCanBeRepeatedAfterARollback() throws IOException {
    done("load", folder(SHORT, 1, 2), "--name=pretrained", "--seal=v1");
    done("load", folder(SHORT, 1, 3), "--name=nightly tune", "--base=pretrained@v1", "--seal=n1");
    done("rollback", "nightly tune@n1", "--aside=nightly tune, bad");
    done("load", folder(SHORT, 1, 4), "--name=nightly tune", "--base=pretrained@v1", "--seal=n2");
    assertHas("nightly tune@main", SHORT, 1, 4);
  }

  @Test
  void codecCanBeRepeatedForAnotherDtype() throws IOException {
    for (DType dtype : List.of(DType.F32, DType.BF16)) {
      Path file = work.resolve(dtype + ".safetensors");
      List<TensorSpec> norm = List.of(new TensorSpec("norm", dtype, Shape.of(32)));
      try (SafetensorsWriter writer = SafetensorsWriter.create(file, norm, Map.of())) {
        writer.write("norm", 0, ByteBuffer.allocate(dtype == DType.F32 ? 128 : 64));
        writer.finish();
      }
      done("load", file, "--name=exact norm", "--codec=q4_0", "--seal=" + dtype);
    }
  }

  @Test
  void loadFailsIfItsModelLosesTheName() throws IOException {
    done("load", folder(SHORT, 1), "--name=overtaken", "--seal=v1");
    NextVersion next = new NextVersion(client, client.model("overtaken"), "v2");
    done("rollback", "overtaken@v1", "--aside=set aside");
    try (Checkpoint checkpoint = Checkpoint.open(folder(SHORT, 2))) {
      assertThatThrownBy(
              () -> next.load(client, checkpoint, ModelSpec::getDefaultInstance, _ -> {}))
          .hasMessageContaining("set aside@v2");
    }
  }

  @Test
  void loadNamesAnotherThatHasNotFinished() throws IOException {
    done("load", folder(SHORT, 1), "--name=busy with an edition", "--seal=v1");
    ModelHandle model = client.model("busy with an edition");
    try (var _ = client.versions(model).nextEdition(model.model().getSpec(), null)) {
      assertThat(run("load", folder(SHORT, 2), "--name=" + model.name(), "--seal=v2").err())
          .contains("another load or upload");
    }
  }
}
