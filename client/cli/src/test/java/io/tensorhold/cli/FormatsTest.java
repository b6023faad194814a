package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Checkpoints of every format through {@code load} and {@code export}. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
class FormatsTest {
  private static final Path GOLDEN = Path.of("../formats/src/test/resources/checkpoint");
  private static final Path SAVED = Path.of("../formats/src/test/saved");
  private static final String PYTHON = System.getenv().getOrDefault("TENSORHOLD_PYTHON", "python3");

  @TempDir private Path folder;
  private LocalServer server;

  @BeforeAll
  void start() {
    server = LocalServer.shared();
  }

  @AfterAll
  void stop() {
    server.close();
  }

  private RanCommand run(Object... args) {
    List<String> all = new ArrayList<>(Arrays.stream(args).map(Object::toString).toList());
    all.add("--servers=" + server.address());
    return RanCommand.of(all.toArray(String[]::new));
  }

  private String done(Object... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).as(ran.err()).isZero();
    return ran.out();
  }

  private String refused(Object... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).isOne();
    return ran.err();
  }

  private static List<TensorAlias> aliases(Path file) throws IOException {
    try (Checkpoint checkpoint = Checkpoint.open(file)) {
      return checkpoint.aliases();
    }
  }

  private static float[] floats(Path file, String name) throws IOException {
    try (Checkpoint checkpoint = Checkpoint.open(file)) {
      TensorEntry tensor =
          checkpoint.tensors().stream()
              .filter(t -> t.name().equals(name))
              .findFirst()
              .orElseThrow();
      assertThat(tensor.dtype()).isEqualTo(DType.F32);
      ByteBuffer bytes = ByteBuffer.allocate((int) tensor.bytes()).order(ByteOrder.LITTLE_ENDIAN);
      checkpoint.read(tensor, 0, bytes);
      float[] values = new float[bytes.capacity() / 4];
      bytes.flip().asFloatBuffer().get(values);
      return values;
    }
  }

  @Test
  void torchFileComesBackEqualAndTiedWhereItWasTied() throws Exception {
    Path golden = GOLDEN.resolve("golden.pt");
    assertThat(done("load", golden, "--name", "pt")).contains("32 tensors, 4 aliases");
    assertThat(done("describe", "pt"))
        .contains("alias tied of w\n")
        .contains("alias row of w from element 6 on, [6]");
    assertThat(done("ls", "pt", "--json")).contains("\"aliases\" : 4");
    assertThat(done("verify", golden, "--model", "pt")).contains("36 of 36 tensors");
    Path back = folder.resolve("back.pt");
    done("export", "pt", back);
    assertThat(done("verify", golden, back)).contains("36 of 36 tensors");
    assertThat(aliases(back)).containsExactlyInAnyOrderElementsOf(aliases(golden));
    python("torch", golden, back);
  }

  @Test
  void safetensorsKeepsOneOwnerAndNamesTheOthersInItsMetadata() throws Exception {
    Path golden = GOLDEN.resolve("golden.pt");
    done("load", golden, "--name", "owner");
    Path once = folder.resolve("once.safetensors");
    done("export", "owner", once);
    String header = new String(Files.readAllBytes(once), java.nio.charset.StandardCharsets.UTF_8);
    assertThat(header)
        .contains("\"tied\":\"w\"")
        .contains("\"tensorhold.alias:rows\":\"6 2x6 w\"")
        .doesNotContain("\"tied\":{");
    assertThat(done("verify", golden, once)).contains("36 of 36 tensors");
    done("load", once, "--name", "owner2");
    Path twice = folder.resolve("twice.safetensors");
    done("export", "owner2", twice);
    assertThat(Files.mismatch(once, twice)).isEqualTo(-1);
  }

  @Test
  void ggufComesBackByteForByte() throws Exception {
    Path golden = GOLDEN.resolve("golden.gguf");
    assertThat(done("load", golden, "--name", "gguf")).contains("12 tensors, 1 file");
    assertThat(done("describe", "gguf", "--tensors"))
        .containsPattern("q8 +F32 +\\[3, 64\\] +q8_0")
        .containsPattern("q4 +F32 +\\[2, 2, 32\\] +q4_0")
        .containsPattern("kept.Q6_K +GGML_Q6_K +\\[2, 512\\] +raw");
    assertThat(done("verify", golden, "--model", "gguf")).contains("12 of 12 tensors");
    Path back = folder.resolve("back.gguf");
    done("export", "gguf", back);
    assertThat(Files.mismatch(golden, back)).isEqualTo(-1);
    python("gguf", golden, back);
    assertThat(refused("export", "gguf", folder.resolve("no.safetensors")))
        .contains("which safetensors has not; export to .gguf");
  }

  @Test
  void namesThatAreTooLongForGgufAreRenamedOnTheWay() throws Exception {
    done("load", SAVED.resolve("gguf/long-name.safetensors"), "--name", "long");
    Path file = folder.resolve("long.gguf");
    assertThat(refused("export", "long", file))
        .contains("layers.10.self_attention.output_projection.weight", "--rename");
    done("export", "long", file, "--rename", "^vision_model\\.encoder\\.=");
    assertThat(floats(file, "layers.10.self_attention.output_projection.weight")).hasSize(32);
  }

  @ParameterizedTest
  @ValueSource(strings = {"constant", "subgraph", "int4", "uint4", "complex128"})
  void weightsInNodesOfOnnxAndRareDtypesComeBackByteForByte(String name) throws Exception {
    Path file = SAVED.resolve("onnx/" + name + ".onnx");
    done("load", file, "--name", name);
    Path back = folder.resolve("back.onnx");
    done("export", name, back, "--template", file);
    assertThat(Files.mismatch(file, back)).isEqualTo(-1);
  }

  @Test
  void blocksOfGgufAreDecodedWhenAnotherFormIsAskedFor() throws Exception {
    Path golden = GOLDEN.resolve("golden.gguf");
    done("load", golden, "--name", "f32", "--only", "q?", "--codec", "f32");
    Path decoded = folder.resolve("decoded.safetensors");
    done("export", "f32", decoded);
    done("load", golden, "--name", "q", "--only", "q?");
    Path pulled = folder.resolve("pulled.safetensors");
    done("export", "q", pulled);
    assertThat(floats(decoded, "q8")).isEqualTo(floats(pulled, "q8")).hasSize(192);
    assertThat(floats(decoded, "q4")).isEqualTo(floats(pulled, "q4"));
    done("load", golden, "--name", "turned", "--only", "q?", "--dtype", "f32");
    assertThat(done("describe", "turned", "--tensors"))
        .containsPattern("q8 +F32 +\\[3, 64\\] +f32");
  }

  /** A matrix and a bias of f32, with values that no codec with a scale has. */
  private Path layer() throws IOException {
    Path file = folder.resolve("layer.safetensors");
    List<TensorSpec> specs =
        List.of(
            new TensorSpec("up.weight", DType.F32, Shape.of(2, 64)),
            new TensorSpec("up.bias", DType.F32, Shape.of(1, 64)));
    try (SafetensorsWriter writer = SafetensorsWriter.create(file, specs, Map.of())) {
      for (TensorSpec spec : specs) {
        int n = (int) spec.shape().elements();
        ByteBuffer values = ByteBuffer.allocate(4 * n).order(ByteOrder.LITTLE_ENDIAN);
        for (int i = 0; i < n; i++) {
          values.putFloat(1 / (i + 3f));
        }
        writer.write(spec.name(), 0, values.flip());
      }
      writer.finish();
    }
    return file;
  }

  @Test
  void vectorsOfAQuantizedModelAreExact() throws Exception {
    Path file = layer();
    done("load", file, "--name", "vectors", "--codec", "q4_0");
    assertThat(done("describe", "vectors", "--tensors"))
        .containsPattern("up.weight +F32 +\\[2, 64\\] +q4_0")
        .containsPattern("up.bias +F32 +\\[1, 64\\] +f32");
    Path back = folder.resolve("vectors.safetensors");
    done("export", "vectors", back);
    assertThat(floats(back, "up.bias")).isEqualTo(floats(file, "up.bias"));
    assertThat(floats(back, "up.weight")).isNotEqualTo(floats(file, "up.weight"));
  }

  @Test
  void patternsOfNamesHaveCodecsOfTheirOwn() throws Exception {
    Path file = layer();
    Object[] rules = {"--codec", "q4_0", "--codec", "*.bias=bf16", "--codec", "up.*=q8_0"};
    List<Object> load = new ArrayList<>(List.of("load", file, "--name", "patterns"));
    load.addAll(List.of(rules));
    done(load.toArray());
    assertThat(done("describe", "patterns", "--tensors"))
        .containsPattern("up.weight +F32 +\\[2, 64\\] +q8_0")
        .containsPattern("up.bias +F32 +\\[1, 64\\] +bf16");
    List<Object> plan = new ArrayList<>(List.of("plan", file, "--json"));
    plan.addAll(List.of(rules));
    assertThat(RanCommand.of(plan.stream().map(Object::toString).toArray(String[]::new)).out())
        .contains("\"weight_bytes\" : " + (4 * 34 + 64 * 2));
    assertThat(refused("load", file, "--name", "none", "--codec", "down.*=q8_0"))
        .contains("matches the codec's pattern \"down.*\"", "there are \"up.");
    assertThat(refused("load", file, "--name", "none", "--codec", "q8_0", "--codec", "q4_0"))
        .contains("two codecs for all tensors, q8_0 and q4_0");
    assertThat(refused("load", file, "--name", "none", "--codec", "*=topk"))
        .contains("weights can't be stored as topk: allowed=f32,");
  }

  @Test
  void planCountsTiedTensorsOnce() throws IOException {
    Path file = folder.resolve("tied.safetensors");
    List<TensorSpec> specs = List.of(new TensorSpec("embed", DType.F32, Shape.of(2, 64)));
    try (SafetensorsWriter writer =
        SafetensorsWriter.create(file, specs, Map.of("head", "embed"))) {
      writer.write("embed", 0, ByteBuffer.allocate(512));
      writer.finish();
    }
    assertThat(RanCommand.of("plan", file.toString(), "--json").out())
        .contains("\"parameters\" : 128,", "\"weight_bytes\" : 512,");
  }

  @Test
  void newModelTakesCodecsByPatternsForTensorsWithoutOne() {
    NewModel model = new NewModel("by-patterns").tensor("embed", 8, 32).tensor("up", 8, 32);
    model.tensor("bias", 32).tensor("head", DType.F32, Codec.BF16, 8, 32);
    assertThatThrownBy(() -> model.codecs("head=q8_0")).hasMessageContaining("\"head\"");
    model.codecs("q4_0", "embed*=q8_0");
    try (TensorholdClient client = server.connect()) {
      assertThat(client.create(model.spec().build()).tensors())
          .extracting(Parameter::codec)
          .containsExactly(Codec.Q8_0, Codec.Q4_0, Codec.F32, Codec.BF16);
    }
  }

  @Test
  void fineTuneIsStoredInTheCodecsOfItsBase() throws Exception {
    NewModel quantized = new NewModel("all-q4"); // as release 0.2 stored it
    quantized.tensor("up.weight", DType.F32, Codec.Q4_0, 2, 64);
    quantized.tensor("up.bias", DType.F32, Codec.Q4_0, 1, 64);
    try (TensorholdClient client = server.connect()) {
      client.versions(client.create(quantized.spec().build())).seal("v1");
    }
    for (List<String> codec : List.of(List.of("--codec", "q4_0"), List.<String>of())) {
      List<Object> load = new ArrayList<>(List.of("load", layer(), "--name", "tuned"));
      load.addAll(List.of("--base", "all-q4@v1"));
      load.addAll(codec);
      done(load.toArray());
      assertThat(done("describe", "tuned", "--tensors"))
          .containsPattern("up.weight +F32 +\\[2, 64\\] +q4_0")
          .containsPattern("up.bias +F32 +\\[1, 64\\] +q4_0");
      done("rm", "tuned");
    }
  }

  private Path huggingFace() throws IOException {
    Path from = Files.createDirectories(folder.resolve("hf"));
    List<TensorSpec> specs = new ArrayList<>();
    for (int i = 0; i < 6; i++) {
      specs.add(new TensorSpec("layer." + i + ".weight", DType.F32, Shape.of(100, 100)));
    }
    specs.add(new TensorSpec("wide", DType.F64, Shape.of(3)));
    try (SafetensorsWriter writer =
        SafetensorsWriter.create(
            from.resolve("model.safetensors"), specs, Map.of("format", "pt"))) {
      for (TensorSpec spec : specs) {
        ByteBuffer bytes = ByteBuffer.allocate((int) spec.bytes()).order(ByteOrder.LITTLE_ENDIAN);
        for (int i = 0; i < spec.shape().elements(); i++) {
          if (spec.dtype() == DType.F64) {
            bytes.putDouble(8 * i, 0.1 * (i + 1));
          } else {
            bytes.putFloat(4 * i, i / 7f);
          }
        }
        writer.write(spec.name(), 0, bytes);
      }
      writer.finish();
    }
    Files.writeString(from.resolve("config.json"), "{\"model_type\": \"bert\"}\n");
    Files.writeString(from.resolve("tokenizer.json"), "x".repeat(3_000_000));
    Files.writeString(from.resolve(".hidden.json"), "not an attachment");
    return from;
  }

  @Test
  void filesOfAFineTuneMayHaveOtherLengthsThanThoseOfItsBase() throws Exception {
    Path from = huggingFace();
    done("load", from, "--name", "with-files", "--seal", "v1");
    Path config = from.resolve("config.json");
    Files.writeString(config, "{\"model_type\": \"bert\", \"num_labels\": 3}\n");
    done("load", from, "--name", "tuned-files", "--base", "with-files@v1");
    Path to = Files.createDirectories(folder.resolve("tuned"));
    done("export", "tuned-files", to);
    assertThat(to.resolve("config.json")).hasSameBinaryContentAs(config);
    assertThat(to.resolve("tokenizer.json")).hasSameBinaryContentAs(from.resolve("tokenizer.json"));
  }

  @Test
  void foldersOfHuggingFaceTravelWholeAndAreCutBySize() throws Exception {
    Path from = huggingFace();
    assertThat(done("load", from, "--name", "hf")).contains("7 tensors, 2 files");
    assertThat(done("describe", "hf"))
        .contains("file config.json, ")
        .contains("file tokenizer.json");
    assertThat(run("export", "hf", folder.resolve("hf.gguf")).err())
        .contains("engines can't run this file", "value=\"bert\" allowed=llama, ");
    Path to = folder.resolve("sharded");
    done("export", "hf", to, "--shard-size", "100KB");
    assertThat(to.toFile().list())
        .containsExactlyInAnyOrder(
            "config.json",
            "tokenizer.json",
            "model.safetensors.index.json",
            "model-00001-of-00003.safetensors",
            "model-00002-of-00003.safetensors",
            "model-00003-of-00003.safetensors");
    for (String name : List.of("config.json", "tokenizer.json")) {
      assertThat(Files.mismatch(from.resolve(name), to.resolve(name))).isEqualTo(-1);
      assertThat(Files.getPosixFilePermissions(to.resolve(name)))
          .isEqualTo(Files.getPosixFilePermissions(from.resolve(name)));
    }
    assertThat(Files.readString(to.resolve("model.safetensors.index.json")))
        .contains("\"total_size\" : 240024");
    assertThat(done("verify", from, to)).contains("7 of 7 tensors");
    done("load", to, "--name", "hf2");
    Path whole = Files.createDirectories(folder.resolve("whole"));
    done("export", "hf2", whole);
    assertThat(whole.toFile().list())
        .containsExactlyInAnyOrder("config.json", "tokenizer.json", "model.safetensors");
    assertThat(done("verify", from, whole)).contains("7 of 7 tensors");
    python("safetensors", from.resolve("model.safetensors"), whole.resolve("model.safetensors"));
  }

  @Test
  void adaptersAndModulesComeBackAsTheirLibrariesLookForThem() throws Exception {
    Path saved = huggingFace().resolve("model.safetensors");
    Path adapter = Files.createDirectories(folder.resolve("adapter"));
    Files.copy(saved, adapter.resolve("adapter_model.safetensors"));
    Files.writeString(
        adapter.resolve("adapter_config.json"), "{\"base_model_name_or_path\": \"b\"}");
    sameAgain(adapter, "adapter");
    Path merged = Files.createDirectories(folder.resolve("merged")); // no adapter any more
    Files.copy(saved, merged.resolve("model.safetensors"));
    Files.copy(adapter.resolve("adapter_config.json"), merged.resolve("adapter_config.json"));
    sameAgain(merged, "merged");
    Path unet = Files.createDirectories(folder.resolve("unet"));
    Files.copy(saved, unet.resolve("diffusion_pytorch_model.safetensors"));
    Files.writeString(unet.resolve("config.json"), "{}");
    sameAgain(unet, "unet");
    Path sentences = Files.createDirectories(folder.resolve("sentences"));
    Files.copy(saved, sentences.resolve("model.safetensors"));
    Files.createDirectories(sentences.resolve("1_Pooling"));
    Files.createDirectories(sentences.resolve("2_Dense"));
    for (String file : List.of("modules.json", "config.json", "1_Pooling/config.json")) {
      Files.writeString(sentences.resolve(file), "{}");
    }
    Files.copy(saved, sentences.resolve("2_Dense/model.safetensors"));
    sameAgain(sentences, "sentences");
  }

  /** A folder has the same files with the same bytes after it was loaded and exported. */
  private void sameAgain(Path from, String name) throws IOException {
    done("load", from, "--name", name);
    Path to = Files.createDirectories(folder.resolve(name + "-again"));
    done("export", name, to);
    assertThat(files(to)).isEqualTo(files(from));
    for (String file : files(from)) {
      assertThat(Files.mismatch(from.resolve(file), to.resolve(file))).as(file).isEqualTo(-1);
    }
  }

  private static List<String> files(Path folder) throws IOException {
    try (Stream<Path> all = Files.walk(folder)) {
      return all.filter(Files::isRegularFile)
          .map(file -> folder.relativize(file).toString())
          .sorted()
          .toList();
    }
  }

  @Test
  void partsAreLoadedByPatternRenamedAndTurnedIntoAnotherDtype() throws Exception {
    Path from = huggingFace().resolve("model.safetensors");
    String[] rules = {
      "--only",
      "layer.?.w*",
      "--only",
      "wide",
      "--rename",
      "^layer\\.(\\d)=block.$1",
      "--rename",
      "weight$=w",
      "--dtype",
      "bf16"
    };
    List<Object> load = new ArrayList<>(List.of("load", from, "--name", "part"));
    load.addAll(List.of(rules));
    assertThat(done(load.toArray())).contains("7 tensors");
    assertThat(done("describe", "part", "--tensors"))
        .containsPattern("block.5.w +BF16 +\\[100, 100\\] +bf16")
        .containsPattern("wide +BF16");
    done("load", from, "--name", "narrow", "--only", "wide", "--dtype", "f32");
    Path narrow = folder.resolve("narrow.safetensors");
    done("export", "narrow", narrow);
    assertThat(floats(narrow, "wide")).containsExactly(0.1f, 0.2f, (float) (0.1 * 3));
  }

  @Test
  void ruleThatCannotBeMetIsRefusedAndNothingIsCreated() throws Exception {
    Path from = huggingFace().resolve("model.safetensors");
    assertThat(refused("load", from, "--name", "bad", "--only", "nothing.*"))
        .contains("no tensor matches --only \"nothing.*\"");
    assertThat(refused("load", from, "--name", "bad", "--rename", "\\d=x"))
        .contains("\"layer.0.weight\" and \"layer.1.weight\" are both renamed to");
    assertThat(refused("load", from, "--name", "bad", "--rename", "(=x")).contains("--rename (=x");
    assertThat(refused("load", from, "--name", "bad", "--rename", "x")).contains("REGEX=");
    assertThat(refused("load", from, "--name", "bad", "--rename", "a=$7"))
        .contains("--rename a=$7");
    assertThat(refused("load", from, "--name", "bad", "--dtype", "i8")).contains("f32, f16, bf16");
    assertThat(done("ls", "bad", "--all")).doesNotContain("bad");
  }

  @Test
  void aliasWhoseTensorIsLeftOutHasTheBytes() throws Exception {
    Path golden = GOLDEN.resolve("golden.pt");
    assertThat(done("load", golden, "--name", "heir", "--only", "tied", "--only", "row*"))
        .contains("1 tensor, 2 aliases");
    assertThat(done("describe", "heir")).contains("alias rows of tied from element 6 on");
    assertThat(done("load", golden, "--name", "slices", "--only", "row*"))
        .contains("2 tensors, 18 elements");
  }

  @Test
  void hostileFileLeavesNoModelBehind() throws Exception {
    Path file = folder.resolve("hostile.pt");
    byte[] bytes = Files.readAllBytes(GOLDEN.resolve("golden.pt"));
    for (int at = 64; at < 1000; at += 13) {
      bytes[at] ^= 0x55;
    }
    Files.write(file, bytes);
    assertThat(refused("load", file, "--name", "hostile")).startsWith("tensorhold: " + file);
    assertThat(done("ls", "hostile", "--all")).doesNotContain("hostile");
  }

  private void python(String kind, Path original, Path exported) throws Exception {
    Path script = Path.of("src/test/python/formats.py");
    Path log = folder.resolve("python.log");
    String[] packages =
        kind.equals("torch") ? new String[] {"torch"} : new String[] {"torch", kind};
    boolean there = python(log, "-c", "import " + String.join(", ", packages)) == 0;
    if (!there) {
      System.out.println(
          "The comparison by Python's "
              + kind
              + " is left out: "
              + PYTHON
              + " has it not; set TENSORHOLD_PYTHON to a python3 that has.");
      return;
    }
    assertThat(python(log, script.toString(), kind, original.toString(), exported.toString()))
        .as(Files.readString(log))
        .isZero();
    assertThat(Files.readString(log)).contains("are equal");
  }

  private static int python(Path log, String... args) throws Exception {
    List<String> command = Stream.concat(Stream.of(PYTHON), Arrays.stream(args)).toList();
    try {
      return new ProcessBuilder(command)
          .redirectErrorStream(true)
          .redirectOutput(log.toFile())
          .start()
          .waitFor();
    } catch (IOException e) {
      return -1; // there is no Python at all
    }
  }
}
