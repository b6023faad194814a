package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.AppenderBase;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.internal.copy.ModelWriter;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.ModelSpec;
import java.io.IOException;
import java.io.InputStream;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.slf4j.LoggerFactory;

/** The command against a real server. */
class CommandTest {
  /** Beside blocks of ggml. */
  private static final Set<DType> NOT_IN_SAFETENSORS = Set.of(DType.C128, DType.I4, DType.U4);

  @TempDir private Path folder;
  private LocalServer server;
  private String out = "";
  private String err = "";

  @BeforeEach
  void start() {
    server = LocalServer.shared();
  }

  @AfterEach
  void stop() {
    server.close();
  }

  private int run(String... args) {
    List<String> all = new ArrayList<>(Arrays.asList(args));
    all.add("--servers=" + server.address());
    return bare(all.toArray(String[]::new));
  }

  private int bare(String... args) {
    RanCommand ran = RanCommand.of(args);
    out = ran.out();
    err = ran.err();
    return ran.status();
  }

  private Path checkpoint(long seed) throws IOException {
    Path file = folder.resolve("model-" + seed + ".safetensors");
    List<TensorSpec> specs = new ArrayList<>();
    for (DType dtype : DType.values()) {
      if (dtype.bits() > 0 && !NOT_IN_SAFETENSORS.contains(dtype)) {
        specs.add(new TensorSpec("t." + dtype, dtype, Shape.of(3, 16)));
      }
    }
    specs.add(new TensorSpec("large", DType.F32, Shape.of(700, 1000)));
    specs.add(new TensorSpec("empty", DType.F32, Shape.of(0, 5)));
    specs.add(new TensorSpec("scalar", DType.BF16, Shape.of()));
    Random random = new Random(seed);
    try (SafetensorsWriter writer =
        SafetensorsWriter.create(file, specs, Map.of("made by", "test"))) {
      for (TensorSpec spec : specs) {
        byte[] bytes = new byte[(int) spec.dtype().bytes(spec.shape().elements())];
        if (spec.dtype().computable()) {
          for (int i = 0; i < bytes.length; i++) {
            bytes[i] = (byte) (random.nextInt() & 0x3f);
          }
        } else {
          random.nextBytes(bytes);
        }
        writer.write(spec.name(), 0, ByteBuffer.wrap(bytes));
      }
      writer.finish();
    }
    return file;
  }

  @Test
  void stalenessThatIsNoTimeIsRefused() {
    for (String wrong : new String[] {"500", "-1s", "1d", "1.5s", "2000m"}) {
      assertThat(Main.run("pull", "counted", "c", "--max-staleness=" + wrong)).isEqualTo(2);
    }
  }

  @Test
  void whatAModelIsTrainedWithIsShownAndChecked() throws IOException {
    String file = checkpoint(1).toString();
    assertThat(run("load", file, "--name", "m", "--optimizer", "adam", "--hyper", "lr=-1")).isOne();
    assertThat(err).contains("lr of adam is out of range: value=-1.0 allowed=0 to 1e9");
    assertThat(
            run(
                "load",
                file,
                "--name",
                "m",
                "--optimizer",
                "adam",
                "--schedule",
                "cosine",
                "--schedule-hyper",
                "period=100",
                "--schedule-hyper",
                "warmup=10",
                "--clip-value",
                "0.5",
                "--state-codec",
                "float8"))
        .as(err)
        .isZero();
    assertThat(run("describe", "m")).as(err).isZero();
    assertThat(out)
        .contains("adam {")
        .contains("schedule cosine {")
        .contains("period=100.0")
        .contains("gradients clipped to 0.5")
        .contains("state in float8");
    assertThat(run("describe", "m", "--json")).as(err).isZero();
    assertThat(out).contains("\"state_codec\"").contains("float8");
  }

  @Test
  @Tag("long")
  void loadThenExportGivesEveryByteBackThoughMemoryIsSmallerThanTheModels() throws IOException {
    server = new LocalServer(folder.resolve("data"), "24MiB");
    for (int i = 0; i < 6; i++) {
      assertThat(run("load", checkpoint(i).toString(), "--name", "m" + i)).as(err).isZero();
    }
    for (int i = 0; i < 6; i++) {
      Path back = folder.resolve("back.safetensors");
      assertThat(run("export", "m" + i, back.toString())).as(err).isZero();
      assertThat(Files.mismatch(back, folder.resolve("model-" + i + ".safetensors"))).isEqualTo(-1);
    }
    assertThat(run("verify", folder.resolve("model-3.safetensors").toString(), "--model", "m3"))
        .isZero();
    assertThat(out).contains("25 of 25 tensors are byte-identical");
    assertThat(run("verify", folder.resolve("model-3.safetensors").toString(), "--model", "m4"))
        .isOne();
    assertThat(run("status", "--json")).as(err).isZero();
    assertThat(out).contains("\"healthy\" : true");
  }

  @Tag("long")
  @Test
  void miniLmSurvivesAsOnnxByteForByte() throws IOException {
    Path onnx = folder.resolve("minilm.onnx");
    try (InputStream in = Main.class.getResourceAsStream("/all-minilm-l6-v2.onnx")) {
      Files.copy(java.util.Objects.requireNonNull(in), onnx);
    }
    assertThat(run("load", onnx.toString(), "--name", "minilm")).as(err).isZero();
    Path back = folder.resolve("back.onnx");
    assertThat(run("export", "minilm", back.toString(), "--template", onnx.toString()))
        .as(err)
        .isZero();
    assertThat(Files.mismatch(onnx, back)).isEqualTo(-1);
    assertThat(run("load", onnx.toString(), "--name", "q8", "--codec", "q8_0")).as(err).isZero();
    assertThat(run("describe", "q8", "--json")).isZero();
    assertThat(out).contains("\"codec\" : \"q8_0\"").contains("\"rocksdb_bytes\"");
  }

  @Test
  @Tag("long")
  void loadThatWasCutOffIsHiddenAndRunsAgain() throws IOException {
    Path file = checkpoint(1);
    try (var client = server.connect();
        var checkpoint = Checkpoint.open(file)) {
      client.createLoading(ModelLoader.spec("m", checkpoint, List.of(), null, null).build(), true);
    }
    assertThat(run("describe", "m")).isOne();
    assertThat(err).contains("still being loaded");
    assertThat(run("ls")).isZero();
    assertThat(out).doesNotContain("LOADING");
    assertThat(run("load", checkpoint(2).toString(), "--name", "m")).as(err).isZero();
    assertThat(run("verify", folder.resolve("model-2.safetensors").toString(), "--model", "m"))
        .isZero();
    assertThat(run("load", file.toString(), "--name", "m")).isOne();
    assertThat(err).contains("MODEL_EXISTS");
  }

  @Test
  @Tag("long")
  void modelThatIsBeingLoadedIsNotTakenOver() throws IOException {
    Path first = checkpoint(1);
    Path second = checkpoint(2);
    ModelHandle loading;
    try (var client = server.connect();
        var checkpoint = Checkpoint.open(first)) {
      ModelSpec spec = ModelLoader.spec("m", checkpoint, List.of(), null, null).build();
      loading = client.createLoading(spec, true);
      assertThat(run("load", second.toString(), "--name", "m")).isOne();
      assertThat(err).contains("MODEL_EXISTS", "is being loaded by another client");
      new ModelLoader(client, bytes -> {}).load(checkpoint, loading);
      client.publish(loading);
    }
    assertThat(run("verify", first.toString(), "--model", "m")).as(err).isZero();
  }

  /** Its connection broke, as the server sees it, or another server leads the catalog since. */
  @Test
  @Tag("long")
  void loaderThatWasReplacedTouchesNothingOfTheOthersModel() throws IOException {
    Path first = checkpoint(1);
    Path second = checkpoint(2);
    ModelHandle loading;
    try (var client = server.connect();
        var checkpoint = Checkpoint.open(first)) {
      loading =
          client.createLoading(
              ModelLoader.spec("m", checkpoint, List.of(), null, null).build(), true);
    }
    assertThat(run("load", second.toString(), "--name", "m")).as(err).isZero();
    try (var client = server.connect();
        var checkpoint = Checkpoint.open(first)) {
      ModelLoader loader = new ModelLoader(client, bytes -> {});
      assertThatThrownBy(
              () -> ModelWriter.fill(client, loading, () -> loader.load(checkpoint, loading)))
          .hasMessageContaining("another client has created a model named \"m\" meanwhile");
    }
    assertThat(run("verify", second.toString(), "--model", "m")).as(err).isZero();
  }

  @Test
  @Tag("long")
  void errorsAreOneLineForPeople() throws IOException {
    Path broken = folder.resolve("broken.safetensors");
    Files.write(broken, new byte[] {1, 2, 3});
    assertThat(run("load", broken.toString(), "--name", "m")).isOne();
    assertOneLine();
    assertThat(run("load", folder.resolve("none.safetensors").toString(), "--name", "m")).isOne();
    assertOneLine();
    assertThat(run("pull", "nope", "x")).isOne();
    assertOneLine();
    assertThat(run("load", checkpoint(1).toString(), "--name", "m", "--codec", "q3")).isOne();
    assertOneLine();
    assertThat(bare("ls", "--servers=127.0.0.1:1", "--timeout=1")).isOne();
    assertOneLine();
    assertThat(run("ls", "--josn")).isEqualTo(2);
    assertOneLine();
    assertThat(err).contains("'--josn'; did you mean --json? See tensorhold ls --help");
    assertThat(run("load")).isEqualTo(2);
    assertOneLine();
    assertThat(run("lss")).isEqualTo(2);
    assertThat(err).contains("did you mean ls?");
    assertThat(run("ls", "--all")).isZero();
    assertThat(out).doesNotContain("READY");
  }

  @Test
  @Tag("long")
  void commandWithoutAServerNamesIt() {
    assertThat(bare("ls", "--servers=127.0.0.1:1", "--timeout=3")).isOne();
    assertThat(err)
        .startsWith("tensorhold: no answer from 127.0.0.1:1 yet; trying for 3 s")
        .contains("tensorhold: no server of the cluster answers (127.0.0.1:1)")
        .contains("`tensorhold server` starts one");
  }

  @Test
  void misspeltNamesOfAPullPointToTheRightOnes() throws IOException {
    assertThat(run("load", checkpoint(7).toString(), "--name=org/mine")).as(err).isZero();
    assertThat(run("pull", "org/mien/w[0:3]")).isOne();
    assertThat(err).contains("did you mean org/mine?", "MODEL_UNKNOWN");
    assertThat(run("pull", "org/mine/nothing[0:3]")).isOne();
    assertThat(err).contains("tensorhold describe org/mine --tensors", "PARAMETER_UNKNOWN");
  }

  @Test
  void pullShowsValuesThatAreStoredRaw() throws IOException {
    byte[] header =
        """
        {"ids":{"dtype":"I64","shape":[2],"data_offsets":[0,16]},
        "w":{"dtype":"F64","shape":[1],"data_offsets":[16,24]},
        "z":{"dtype":"C64","shape":[1],"data_offsets":[24,32]}}"""
            .getBytes(StandardCharsets.UTF_8);
    ByteBuffer bytes = ByteBuffer.allocate(40 + header.length).order(ByteOrder.LITTLE_ENDIAN);
    bytes.putLong(header.length).put(header).putLong(-1).putLong(Long.MAX_VALUE).putDouble(0.1);
    Path file = Files.write(folder.resolve("raw.safetensors"), bytes.array());
    assertThat(run("load", file.toString(), "--name=raw")).as(err).isZero();
    assertThat(run("pull", "raw/ids")).isZero();
    assertThat(out).contains("[-1, 9223372036854775807]");
    assertThat(run("pull", "raw/w")).isZero();
    assertThat(out).contains("[0.1]");
    assertThat(run("pull", "raw/z")).isZero();
    assertThat(out).contains("values of C64 are not shown; --out FILE");
  }

  @Test
  void plannedLogIsShownAsABound() throws IOException {
    assertThat(run("load", checkpoint(8).toString(), "--name=small")).as(err).isZero();
    assertThat(run("describe", "small")).isZero();
    assertThat(out).containsPattern("in the log \\(all models\\) +up to ");
  }

  @Test
  @Tag("long")
  void missingRankIsLoggedBeforeTheDeadline() throws IOException {
    String file = checkpoint(6).toString();
    assertThat(run("load", file, "--name=m", "--consistency=bsp", "--workers=2", "--optimizer=sgd"))
        .as(err)
        .isZero();
    List<String> logged = new CopyOnWriteArrayList<>();
    AppenderBase<ILoggingEvent> lines =
        new AppenderBase<>() {
          @Override
          protected void append(ILoggingEvent event) {
            logged.add(event.getFormattedMessage());
          }
        };
    lines.start();
    Logger logger = (Logger) LoggerFactory.getLogger(Worker.class);
    logger.addAppender(lines);
    var patient = new ClientOptions(List.of(server.address())).withDeadline(Duration.ofHours(1));
    try (TensorholdClient client = TensorholdClient.connect(patient);
        Worker first = client.joinModel("m", 0, 2)) {
      MemorySegment gradient = MemorySegment.ofArray(new float[700_000]);
      var waiting = first.step(1, Map.of(first.model().parameter("large"), gradient));
      try {
        Replicas.until("the wait to be logged", () -> !logged.isEmpty());
      } finally {
        try (Worker second = client.joinModel("m", 1, 2)) {
          second.step(1, Map.of(second.model().parameter("large"), gradient)).join();
        }
      }
      waiting.join();
      assertThat(logged).singleElement().asString().contains("for rank 1 (no live session)");
    } finally {
      logger.detachAppender(lines);
    }
  }

  @Test
  void consolesPortIsNoServersApi() {
    assertThat(bare("ls", "--servers=" + server.http())).isOne();
    assertThat(err).contains(server.http() + " is no server's API", "http.listen");
  }

  @Test
  void unknownOptionIsNamedBeforeWhatIsMissing() {
    assertThat(run("load", "--nme", "m", "model.safetensors")).isEqualTo(2);
    assertThat(err).startsWith("tensorhold: unknown option: '--nme'; did you mean --name?");
    assertThat(run("rm", "--josn")).isEqualTo(2);
    assertThat(err).startsWith("tensorhold: unknown option: '--josn'; did you mean --json?");
  }

  @Test
  void optionBeforeTheCommandIsToldItsPlace() {
    assertThat(bare("--servers", server.address(), "ls")).isEqualTo(2);
    assertThat(err).contains("options follow the command: tensorhold ls --servers");
    assertThat(bare("lod", "model.safetensors", "--name", "m")).isEqualTo(2);
    assertThat(err).startsWith("tensorhold: there is no command 'lod'; did you mean load?");
  }

  @Test
  void restoreSaysTheNewName() throws IOException {
    String archive = folder.resolve("backups").toString();
    assertThat(run("load", checkpoint(1).toString(), "--name", "m")).as(err).isZero();
    assertThat(run("checkpoint", "m", archive)).as(err).isZero();
    assertThat(run("restore", archive, "--as", "again")).as(err).isZero();
    assertThat(out).contains("m restored as again, ");
  }

  @Test
  void pullShowsAMatrixRowByRow() throws IOException {
    assertThat(TensorText.lines(Shape.of(2, 3), i -> 5f * i))
        .containsExactly("[ 0.0,  5.0, 10.0]", "[15.0, 20.0, 25.0]");
    assertThat(TensorText.lines(Shape.of(), i -> 1f)).containsExactly("[1.0]");
    assertThat(run("load", checkpoint(5).toString(), "--name", "m")).as(err).isZero();
    assertThat(run("pull", "m/large")).as(err).isZero();
    assertThat(out.lines().filter(line -> line.matches("\\[([^,]+,){7}[^,]+] …"))).hasSize(8);
    assertThat(out).endsWith("\n…\n");
  }

  private void assertOneLine() {
    assertThat(err.lines().filter(line -> !line.contains("Kernels")))
        .singleElement()
        .asString()
        .startsWith("tensorhold: ");
    assertThat(err).doesNotContain("\tat ").doesNotContain("unforeseen");
  }

  @Test
  @Tag("long")
  void statusAndDescribeShowWorkersAndWhomAStepWaitsFor() throws IOException {
    assertThat(
            run(
                "load",
                checkpoint(6).toString(),
                "--name=m",
                "--consistency=BSP",
                "--workers=2",
                "--optimizer=sgd",
                "--straggler-timeout=100"))
        .as(err)
        .isZero();
    try (TensorholdClient client = server.connect();
        Worker worker =
            client.joinModel("m", new JoinOptions(0, 2).withLabel("trainer on host-a"))) {
      MemorySegment gradient = MemorySegment.ofArray(new float[700_000]);
      var waiting = worker.step(1, Map.of(worker.model().parameter("large"), gradient));
      Replicas.until(
          "the step to wait", () -> !client.training(null).waits(worker.model().id()).isEmpty());
      assertThat(run("describe", "m")).as(err).isZero();
      assertThat(out).contains("trainer on host-a").contains("rank 1 (no live session)");
      assertThat(run("status", "--json")).as(err).isZero();
      assertThat(out).contains("\"label\" : \"trainer on host-a\"").contains("step 1 waits");
      assertThat(waiting).isNotDone();
    }
  }

  @Test
  void pullShowsASlice() throws IOException {
    assertThat(run("load", checkpoint(5).toString(), "--name", "m")).as(err).isZero();
    Path bytes = folder.resolve("slice.bin");
    assertThat(run("pull", "m", "large", "--slice", "262:264,:10", "--out", bytes.toString()))
        .as(err)
        .isZero();
    assertThat(Files.size(bytes)).isEqualTo(80);
    assertThat(run("pull", "m", "large", "--slice", "0:701,:")).isOne();
    assertOneLine();
    assertThat(run("rm", "m")).isZero();
    assertThat(run("describe", "m")).isOne();
  }

  @Test
  void anAtSignNamesAFileOfArgumentsExceptAmongTextKeys() throws IOException {
    Path file = Files.writeString(folder.resolve("alice"), "--content");
    for (String word : List.of("@@ing", "@" + file)) {
      assertThat(RanCommand.of("pull-rows", "m", "t", "--text", "--timeout", word, "key").err())
          .contains(word);
    }
    assertThat(RanCommand.of("ls", "prefix", "@" + file).err()).contains("'--content'");
  }
}
