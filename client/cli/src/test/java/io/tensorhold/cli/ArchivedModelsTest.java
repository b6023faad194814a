package io.tensorhold.cli;

import static java.lang.foreign.ValueLayout.JAVA_BYTE;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.wire.LoadTags;
import java.io.File;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** What export, stat, verify and diff make of a model in an archive, or in a file. */
@ExtendWith(SharedServer.class)
class ArchivedModelsTest {
  private static final int MANIFEST_HEADER_BYTES = 48;

  private final TensorholdClient client = SharedServer.client();
  private final Random random = new Random(1);

  @TempDir private Path folder;

  @Test
  void archivedModelIsReadAsTheStoredOne() throws IOException {
    NewModel described =
        new NewModel("mixed")
            .tensor("w", 30, 40)
            .tensor("quantized", DType.BF16, Codec.Q8_0, 20, 64)
            .tensor("unwritten", DType.F32, Codec.NF4, 5, 64)
            .tensor("ids", DType.I64, Codec.RAW, 3)
            .tensor("empty", 0)
            .optimizer("adam", Map.of("lr", 0.1));
    ModelSpec.Builder spec = described.spec();
    spec.getParametersBuilder(3).getOptimizerBuilder().setKind("none");
    spec.getParametersBuilder(2).getOptimizerBuilder().setKind("none");
    spec.addParametersBuilder().setName("config.json").setDtypeValue(DType.U8.id()).addDims(2);
    spec.getParametersBuilder(5).setAttachment(true);
    spec.getParametersBuilderList().forEach(parameter -> parameter.setBlockElements(256));
    spec.addAliasesBuilder().setName("part").setOf("w").setFirstElement(250).addDims(300);
    ModelHandle model = client.create(described);
    push(model.parameter("w"), Operation.GRADIENT);
    push(model.parameter("quantized"), Operation.ASSIGN);
    try (Session session = client.openSession("config")) {
      MemorySegment config = MemorySegment.ofArray("{}".getBytes(StandardCharsets.UTF_8));
      Parameter file = model.attachments().get("config.json");
      session.push(file, Operation.ASSIGN, Codec.RAW, config).join();
    }
    online("checkpoint", "mixed", archive());

    for (String file : new String[] {"m.safetensors", "m.gguf"}) {
      online("export", "mixed", path("stored-" + file));
      offline("export", "mixed", path(file));
      assertThat(folder.resolve(file)).hasSameBinaryContentAs(folder.resolve("stored-" + file));
      assertThat(offline("verify", path(file), "--model", "mixed")).contains("6 of 6");
    }
    offline("export", "mixed", path("m") + "/");
    assertThat(folder.resolve("m/config.json")).hasContent("{}");
    for (String what : new String[] {"mixed", "mixed/quantized[3:9,5:7]", "mixed/part"}) {
      assertThat(offline("stat", what, "--json")).isEqualTo(online("stat", what, "--json"));
    }
    assertThat(online("diff", "mixed", "mixed", "--archive", archive())).contains("are the same");
  }

  @Test
  @Tag("long")
  void rowsAreThoseOfTheirCheckpoint() {
    NewModel described = new NewModel("clicks").table("rows", 32).table("words", 2);
    described.spec().getParametersBuilder(0).setCodecValue(Codec.Q8_0.id());
    described.spec().addParameters(KeyTexts.spec("words"));
    ModelHandle model = client.create(described);
    Table rows = model.table("rows");
    assign(rows, 0, 500);
    assign(model.table("words"), 0, 3);
    online("checkpoint", "clicks", archive(), "--name", "monday");
    assign(rows, 480, 520);
    try (Session session = client.openSession("evict")) {
      session.evictRows(rows, new long[] {7, 8}).join();
    }
    online("checkpoint", "clicks", archive(), "--name", "friday");

    offline("export", "clicks", path("out") + "/");
    assertThat(online("verify", path("out"), "--model", "clicks")).contains("3 of 3", "518 rows");
    assertThat(offline("verify", path("out"), "--model", "clicks")).contains("3 of 3");
    assertThat(online("verify", path("out"), "--model", "clicks", "--name", "monday"))
        .as("a checkpoint without an archive, which releases have ignored")
        .contains("3 of 3");
    assertThat(offline("export", "clicks/rows", path("rows.safetensors"), "--name", "monday"))
        .contains("500 rows");
    assertThat(offline("diff", "clicks", "clicks", "--name", "monday", "--other-name", "friday"))
        .containsPattern("rows +rows")
        .doesNotContain("words");
    assertThat(refused("export", "clicks/words", path("words.safetensors"))).contains("texts");
  }

  @Test
  @Tag("long")
  void versionOfMainIsReadBesideThePresentState() {
    ModelHandle model = client.create(new NewModel("team/released").tensor("w", 4));
    ModelVersions versions = client.versions(model);
    push(model.parameter("w"), Operation.ASSIGN);
    versions.tag(versions.seal("v1").getName(), "main");
    push(model.parameter("w"), Operation.ASSIGN);
    online("checkpoint", "team/released", archive());

    for (String what : new String[] {"", "@main", "@v1/w"}) {
      assertThat(offline("stat", "team/released" + what))
          .isEqualTo(online("stat", "team/released" + what));
    }
    assertThat(refused("stat", "team/released@v2")).contains("no version \"v2\"", "\"v1\"");
    assertThat(refused("stat", "team")).contains("has no model \"team\"", "team/released");

    versions.tag("main", LoadTags.UNFINISHED);
    online("checkpoint", "team/released", archive(), "--name", "loading");
    assertThat(refused("export", "team/released", path("w.pt"))).contains("a part of a load");
  }

  @Test
  void damagedBlockLeavesNoFile() throws IOException {
    push(client.create(new NewModel("damaged").tensor("w", 4)).parameter("w"), Operation.ASSIGN);
    online("checkpoint", "damaged", archive());
    try (Stream<Path> files = Files.walk(folder.resolve("archive/packs"))) {
      Path pack = files.filter(Files::isRegularFile).findFirst().orElseThrow();
      byte[] bytes = Files.readAllBytes(pack);
      bytes[bytes.length - 1] ^= 1;
      Files.write(pack, bytes);
    }
    assertThat(refused("export", "damaged", path("w.pt"))).contains("block 0 of \"w\"", "damaged");
    assertThat(folder.toFile().list()).containsExactly("archive");
  }

  @Test
  @Tag("long")
  void specificationThatDoesNotFitItsBlocksIsRefused() throws IOException {
    ModelHandle model = client.create(new NewModel("unfit").tensor("w", 4).table("rows", 2));
    push(model.parameter("w"), Operation.ASSIGN);
    assign(model.table("rows"), 0, 1);
    online("checkpoint", "unfit", archive(), "--name", "saved");
    assertThat(exportWith(spec -> spec.getParametersBuilder(0).setDims(0, 8)))
        .contains("does not have the 8 elements");
    assertThat(exportWith(spec -> spec.getParametersBuilder(1).getTableBuilder().setDim(9)))
        .contains("bytes of a row: value=12");
    assertThat(exportWith(spec -> spec.getParametersBuilder(0).setBlockElements(1 << 30)))
        .contains("elements of a block");
    assertThat(exportWith(spec -> spec.addAliasesBuilder().setName("v").setOf("w").addDims(5)))
        .contains("first element of \"v\"");
  }

  @Test
  @Tag("long")
  void fileIsReadAsTheModelThatItWasExportedFrom() throws IOException {
    NewModel described =
        new NewModel("filed")
            .tensor("w", 300_000)
            .tensor("quantized", DType.F32, Codec.Q8_0, 20, 64)
            .tensor("ids", DType.I64, Codec.RAW, 3)
            .tensor("empty", 0)
            .table("rows", 2);
    ModelHandle model = client.create(described);
    push(model.parameter("w"), Operation.ASSIGN);
    push(model.parameter("quantized"), Operation.ASSIGN);
    assign(model.table("rows"), 0, 9);
    online("export", "filed", path("out") + "/");
    assertThat(online("diff", "--file", path("out"), "filed")).contains("are the same");
    assertThat(printed(RanCommand.of("stat", "--file", path("out"), "-s", ",")).lines())
        .containsExactlyInAnyOrderElementsOf(online("stat", "filed").lines().toList());
    assertThat(refused("stat", "--file", path("out"))).contains("leave --file or --archive out");
    assertThat(refused("diff", "--file", path("out"), "filed")).contains("leave --file");
    try (FileSource exported = FileSource.open(folder.resolve("out"))) {
      assertThat(wholeRows(exported))
          .hasSize(9)
          .isEqualTo(wholeRows(client.reader(Duration.ZERO).source(model)));
    }

    push(model.parameter("w"), Operation.ASSIGN);
    assign(model.table("rows"), 8, 9);
    assertThat(online("diff", "--file", path("out"), "filed"))
        .contains("300,000 of 300,000")
        .containsPattern("rows +rows")
        .doesNotContain("quantized");
  }

  @Test
  @Tag("long")
  void folderGivesNoTensorsWithTheTablesOfAnotherExport() throws IOException {
    ModelHandle model = client.create(new NewModel("filed twice").tensor("w", 3).table("rows", 2));
    assign(model.table("rows"), 0, 9);
    Path out = folder.resolve("out");
    online("export", "filed twice", out + "/");
    try (FileSource former = FileSource.open(out)) {
      online("export", "filed twice", out + "/");
      assertThatThrownBy(() -> wholeRows(former)).hasMessageContaining("was changed while");
    }

    assign(model.table("rows"), 9, 10);
    Runnable loseWeights = // the export then ends between its tables and its tensors
        () ->
            assertThat(out.toFile().listFiles((_, name) -> name.startsWith(".model")))
                .singleElement()
                .matches(File::delete);
    ModelSource source = client.reader(Duration.ZERO).source(model);
    var export = new ModelExporter(source, _ -> {}, List.of(), loseWeights);
    assertThatThrownBy(() -> export.write(out, 0)).isInstanceOf(IOException.class);
    assertThat(out.resolve("model.safetensors")).doesNotExist();
  }

  @Test
  @Tag("long")
  void exportsToOneFolderTakeTurns() throws Exception {
    client.create(new NewModel("in turns").tensor("w", 3));
    Path out = Files.createDirectory(folder.resolve("out"));
    Path left = Files.writeString(out.resolve(".tensorhold-1.tmp"), "of a killed export");
    String java = ProcessHandle.current().info().command().orElseThrow();
    ProcessBuilder second =
        new ProcessBuilder(
                java,
                Main.class.getName(),
                "export",
                "in turns",
                out.toString(),
                "-s",
                SharedServer.address())
            .redirectOutput(ProcessBuilder.Redirect.DISCARD);
    second.environment().put("CLASSPATH", System.getProperty("java.class.path"));
    Process started;
    try (FolderLock _ = FolderLock.take(out)) {
      started = second.start();
      assertThat(
              started.errorReader().lines().anyMatch(line -> line.contains("waiting for another")))
          .isTrue();
      assertThat(left).exists();
    }
    assertThat(started.waitFor()).isZero();
    assertThat(out.toFile().list()).containsExactly("model.safetensors");
  }

  @Test
  @Tag("long")
  void folderTellsWhatTransformersWouldGetWrong() throws IOException {
    NewModel described = new NewModel("shared layers").tensor("a", 4).tensor("b", 4);
    ModelSpec.Builder spec = described.spec();
    for (String file : List.of("config.json", "tokenizer_config.json")) {
      spec.addParametersBuilder()
          .setName(file)
          .setDtypeValue(DType.U8.id())
          .addDims(2)
          .setAttachment(true);
    }
    spec.addAliasesBuilder().setName("c").setOf("a");
    client.create(described);
    Path out = Files.createDirectory(folder.resolve("out"));
    Files.writeString(out.resolve("tokenizer.json"), "of another model");
    RanCommand export =
        RanCommand.of(
            "export", "shared layers", "" + out, "--shard-size=16B", "-s", SharedServer.address());
    assertThat(export.err()).contains("tokenizer.json is not of", "such as c, which config.json");
    try (Checkpoint byPart = Checkpoint.open(out.resolve("model-00001-of-00002.safetensors"))) {
      assertThat(byPart.aliases()).hasSize(1);
    }
  }

  @Test
  @Tag("long")
  void tablesWithoutRowsDifferInWhatAPullWouldGive() {
    client.create(new NewModel("narrow rows").table("rows", 2));
    client.create(new NewModel("wide rows").table("rows", 4));
    assertThat(online("diff", "narrow rows", "wide rows")).contains("rows of 4, not 2");
    for (String name : List.of("random rows", "other random rows")) {
      NewModel described = new NewModel(name).table("rows", 2);
      described
          .spec()
          .getParametersBuilder(0)
          .getTableBuilder()
          .getInitializerBuilder()
          .setKind("uniform");
      client.versions(client.create(described)).seal("v");
    }
    assertThat(online("diff", "random rows", "other random rows")).contains("initializer");
    online("fork", "random rows@v", "forked rows");
    assertThat(online("diff", "random rows", "forked rows")).contains("are the same");
  }

  @Test
  @Tag("long")
  void pruneOfTheOldestSparesFilesOfOthers() throws IOException {
    client.create(new NewModel("beside others").tensor("w", 3));
    online("checkpoint", "beside others", archive());
    Path other = Files.writeString(Path.of(archive(), "checkpoints", "best.pt"), "a trainer's");
    Files.setLastModifiedTime(other, FileTime.fromMillis(0));
    assertThat(RanCommand.of("prune", archive(), "--keep-last=1").err()).contains("no checkpoint");
    assertThat(other).exists();
  }

  @Test
  void checkpointWithoutItsArchiveIsRefused() {
    assertThat(RanCommand.of("stat", "m", "--name", "monday", "-s", ",").err())
        .contains("add --archive");
    assertThat(RanCommand.of("diff", "m", "m", "--other-name", "monday", "-s", ",").err())
        .contains("add --archive");
    assertThat(refused("verify", "a.pt", "b.pt")).contains("goes with --model");
  }

  /** The error of an export from the checkpoint "saved" with a changed specification. */
  private String exportWith(Consumer<ModelSpec.Builder> change) throws IOException {
    byte[] saved = Files.readAllBytes(folder.resolve("archive/checkpoints/saved"));
    Manifest.Builder manifest =
        Manifest.parseFrom(Arrays.copyOfRange(saved, MANIFEST_HEADER_BYTES, saved.length))
            .toBuilder();
    change.accept(manifest.getModelsBuilder(0).getSpecBuilder());
    byte[] message = manifest.build().toByteArray();
    ByteBuffer changed =
        ByteBuffer.allocate(MANIFEST_HEADER_BYTES + message.length).order(ByteOrder.LITTLE_ENDIAN);
    changed.put(saved, 0, 8).putLong(message.length).put(RowsDigest.sha256().digest(message));
    Files.write(folder.resolve("archive/checkpoints/changed"), changed.put(message).array());
    return refused("export", "unfit", path("out"), "--name", "changed");
  }

  /** Steps and two values of each row, by key. */
  private static Map<Long, ByteBuffer> wholeRows(ModelSource source) {
    Map<Long, ByteBuffer> found = new ConcurrentHashMap<>();
    var _ =
        source.scanWhole(
            source.model().table("rows"),
            (keys, rows) -> {
              for (int i = 0; i < keys.length; i++) {
                found.put(keys[i], ByteBuffer.wrap(rows.asSlice(12L * i, 12).toArray(JAVA_BYTE)));
              }
            });
    return found;
  }

  private float[] values(long count) {
    float[] values = new float[Math.toIntExact(count)];
    for (int i = 0; i < values.length; i++) {
      values[i] = (float) random.nextGaussian();
    }
    return values;
  }

  private void push(Parameter tensor, Operation as) {
    try (Session session = client.openSession("push")) {
      session.push(tensor, as, Codec.F32, MemorySegment.ofArray(values(tensor.elements()))).join();
    }
  }

  private void assign(Table table, long from, long to) {
    long[] keys = LongStream.range(from, to).toArray();
    try (Session session = client.openSession("assign")) {
      session.pushRows(table, Operation.ASSIGN, keys, values((to - from) * table.dim())).join();
    }
  }

  private String path(String name) {
    return folder.resolve(name).toString();
  }

  private String archive() {
    return path("archive");
  }

  private static String online(String... args) {
    return printed(run(args, "-s", SharedServer.address()));
  }

  /** Runs a command on the archive, with servers that no client would take. */
  private String offline(String... args) {
    return printed(run(args, "--archive", archive(), "-s", ","));
  }

  private String refused(String... args) {
    RanCommand ran = run(args, "--archive", archive(), "-s", ",");
    assertThat(ran.status()).as(ran.out()).isOne();
    return ran.err();
  }

  private static String printed(RanCommand ran) {
    assertThat(ran.status()).as(ran.out() + ran.err()).isZero();
    return ran.out();
  }

  private static RanCommand run(String[] args, String... more) {
    return RanCommand.of(Stream.concat(Stream.of(args), Stream.of(more)).toArray(String[]::new));
  }
}
