package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.LongConsumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** What pull, stat, verify, diff and export make of a stored model. */
@ExtendWith(SharedServer.class)
class ModelReadsTest {
  private final TensorholdClient client = SharedServer.client();

  @TempDir private Path folder;

  @Test
  void tensorIsNamedAfterATag() {
    ModelVersions versions = client.versions(create("tagged", 7));
    versions.tag(versions.seal("v1").getName(), "production");
    assertThat(printed("pull", "tagged@production/w[0:1]")).contains("max 7.0");
    assertThat(run("pull", "tagged@producton/w").err()).contains("no version \"producton");
  }

  @Test
  @Tag("long")
  void tagThatMovesBetweenEditionsIsReadAsOneOfThem() {
    ModelVersions versions = client.versions(create("moving", 1));
    Version first = versions.seal("a");
    var wider = new NewModel("moving").tensor("w", 2).spec().build();
    try (NextEdition next = versions.nextEdition(wider, first)) {
      next.publish("b", Commit.newBuilder().setTitle("b").build(), null);
    }
    versions.tag("a", "production");
    String file = folder.resolve("a.safetensors").toString();
    printed("export", "moving@a", file);
    AtomicBoolean done = new AtomicBoolean();
    var moves =
        CompletableFuture.runAsync(
            () -> {
              while (!done.get()) {
                versions.tag("b", "production");
                versions.tag("a", "production");
              }
            });
    try {
      for (int i = 0; i < 10; i++) {
        printed("stat", "moving@production");
        printed("pull", "moving@production", "w");
        RanCommand verify = run("verify", file, "--model", "moving@production");
        assertThat(verify.out()).as(verify.err()).contains("byte-identical");
      }
    } finally {
      done.set(true);
      moves.join();
    }
  }

  @Test
  void quantizedBf16EqualsItsGgufFile() {
    client.create(new NewModel("quantized").tensor("w", DType.BF16, Codec.Q8_0, 2, 32));
    String file = folder.resolve("q.gguf").toString();
    printed("export", "quantized", file);
    assertThat(printed("verify", file, "--model", "quantized")).contains("1 of 1");
  }

  @Test
  void headThatIsTooLargeToInterleaveIsRefused() {
    Map<String, String> files =
        Map.of(
            "config.json",
            """
            {"model_type": "llama", "num_hidden_layers": 1, "num_attention_heads": 1,
             "hidden_size": 4096, "intermediate_size": 1, "max_position_embeddings": 1,
             "vocab_size": 1, "tie_word_embeddings": true}
            """,
            "tokenizer.json",
            """
            {"model": {"type": "BPE", "vocab": {"a": 0}}, "pre_tokenizer": {"type": "ByteLevel"}}
            """);
    NewModel described =
        new NewModel("one-head")
            .tensor("model.embed_tokens.weight", 1, 4096)
            .tensor("model.norm.weight", 4096)
            .tensor("model.layers.0.self_attn.q_proj.weight", 4096, 4096);
    Stream.of(
            "input_layernorm",
            "post_attention_layernorm",
            "self_attn.k_proj",
            "self_attn.v_proj",
            "self_attn.o_proj",
            "mlp.gate_proj",
            "mlp.up_proj",
            "mlp.down_proj")
        .forEach(part -> described.tensor("model.layers.0." + part + ".weight", 2, 2));
    files.forEach(
        (name, text) ->
            described
                .spec()
                .addParametersBuilder()
                .setName(name)
                .setDtypeValue(DType.U8.id())
                .addDims(text.length())
                .setAttachment(true));
    ModelHandle model = client.create(described);
    try (Session session = client.openSession("files")) {
      for (Parameter file : model.attachments().values()) {
        byte[] text = files.get(file.name()).getBytes(StandardCharsets.UTF_8);
        session.push(file, Operation.ASSIGN, Codec.RAW, MemorySegment.ofArray(text)).join();
      }
    }
    assertThat(run("export", "one-head", folder.resolve("m.gguf").toString()).err())
        .contains("a head of", "value=67108864");
    assertThat(folder).isEmptyDirectory();
  }

  @Test
  void relativeChangeLeavesOutUnchangedInfinities() {
    create("masked", Float.NEGATIVE_INFINITY, 4);
    create("masked-tuned", Float.NEGATIVE_INFINITY, 5);
    assertThat(printed("diff", "masked", "masked-tuned")).contains("0.250");
  }

  @Test
  void exportSaysThatItsFolderIsAFile() throws IOException {
    create("misplaced", 1);
    Path file = Files.createFile(folder.resolve("taken"));
    assertThat(run("export", "misplaced", file + "/").err()).contains("is a file");
  }

  @Test
  void failedExportLeavesFilesAndTablesOfTheFolder() throws IOException {
    NewModel described = new NewModel("cut-short").tensor("w", 2).table("rows", 2);
    described
        .spec()
        .addParametersBuilder()
        .setName("config.json")
        .setDtypeValue(DType.U8.id())
        .addDims(2)
        .setAttachment(true);
    ModelHandle model = client.create(described);
    Path config = Files.writeString(folder.resolve("config.json"), "former");
    LongConsumer failing =
        _ -> {
          throw new CliFailure("cut short");
        };
    ModelExporter exporter = new ModelExporter(client.reader(Duration.ZERO).source(model), failing);
    assertThatThrownBy(() -> exporter.write(folder, 0)).hasMessage("cut short");
    assertThat(config).hasContent("former");
    try (Stream<Path> files = Files.walk(folder)) {
      assertThat(files.filter(Files::isRegularFile)).containsExactly(config);
    }
  }

  @Test
  void tableOfAModelWithTiedTensorsIsImportedAlone() {
    NewModel described = new NewModel("tied-rows").tensor("w", 2).table("rows", 2);
    described.spec().addAliasesBuilder().setName("head").setOf("w").addDims(2);
    ModelHandle model = client.create(described);
    String file = folder.resolve("rows.safetensors").toString();
    printed("export", "tied-rows/rows", file);
    printed("import-table", file, "tied-rows-alone");
    assertThat(TableFile.alone(model.table("rows")).getAliasesList()).isEmpty();
  }

  @Test
  void jsonHasTheValuesOfIntegers() {
    client.create(new NewModel("integers").tensor("w", DType.I64, Codec.RAW, 2));
    assertThat(printed("pull", "integers/w", "--json")).contains("\"values\" : [ 0, 0 ]");
  }

  @Test
  void equalFilesInBlocksOfOtherSizesAreTheSame() {
    for (int block : new int[] {256, 512}) {
      NewModel described = new NewModel("blocks-" + block).tensor("w", 1);
      described
          .spec()
          .addParametersBuilder()
          .setName("vocab.txt")
          .setDtypeValue(DType.U8.id())
          .addDims(600)
          .setBlockElements(block)
          .setAttachment(true);
      client.create(described);
    }
    assertThat(printed("diff", "blocks-256", "blocks-512")).contains("are the same");
  }

  @Test
  void reshapeIsNoTransposition() {
    assertThat(ExportCommand.isTransposed(Shape.of(2, 3), Shape.of(3, 2))).isTrue();
    assertThat(ExportCommand.isTransposed(Shape.of(1, 6), Shape.of(6, 1))).isFalse();
    assertThat(ExportCommand.isTransposed(Shape.of(2, 3), Shape.of(6))).isFalse();
  }

  @Test
  void misplacedShardSizeAndVersionAreExplained() {
    create("mistaken", 1);
    String file = folder.resolve("z.gguf").toString();
    assertThat(run("export", "mistaken", file, "--shard-size=1GB").err()).contains("a folder");
    assertThat(run("describe", "mistaken@main").err()).contains("without a version");
  }

  private ModelHandle create(String name, float... values) {
    NewModel described = new NewModel(name).tensor("w", values.length);
    described.spec().setAllowNonfinite(true);
    ModelHandle model = client.create(described);
    try (Session session = client.openSession(name)) {
      session
          .push(model.parameter("w"), Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values))
          .join();
    }
    return model;
  }

  private static String printed(String... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).as(ran.out() + ran.err()).isZero();
    return ran.out();
  }

  private static RanCommand run(String... args) {
    return RanCommand.of(
        Stream.concat(Stream.of(args), Stream.of("-s", SharedServer.address()))
            .toArray(String[]::new));
  }
}
