package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.lang.foreign.MemorySegment;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import picocli.CommandLine;
import picocli.CommandLine.Model.CommandSpec;

/** Commands as people type them, and what they read then. */
@ExtendWith(SharedServer.class)
class PeopleTest {
  private static final float[] VALUES = {1, -2, 0, 4, 0, -0f, 7, 8, 9, 10, 11, 12};

  @TempDir private Path folder;
  private final TensorholdClient client = SharedServer.client();
  private String out = "";
  private String err = "";

  @AfterEach
  void clear() {
    SharedServer.clear();
  }

  private int run(String... args) {
    List<String> all = new ArrayList<>(List.of(args));
    all.add("--servers=" + SharedServer.address());
    RanCommand ran = RanCommand.of(all.toArray(String[]::new));
    out = ran.out();
    err = ran.err();
    return ran.status();
  }

  private static ParameterSpec.Builder tensor(String name, int... dims) {
    ParameterSpec.Builder spec = ParameterSpec.newBuilder().setName(name).setDtype(DType.F32);
    for (int dim : dims) {
      spec.addDims(dim);
    }
    return spec;
  }

  private void assign(ModelHandle model, String tensor, float... values) {
    try (Session session = client.openSession("people")) {
      session
          .push(model.parameter(tensor), Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values))
          .join();
    }
  }

  /** A model whose name, and that of its tensor, have slashes and brackets. */
  private ModelHandle net(String name) {
    ModelHandle model =
        client.create(
            ModelSpec.newBuilder()
                .setName(name)
                .addParameters(tensor("layer/w", 3, 4))
                .addParameters(tensor("b[0]", 2))
                .addParameters(tensor("ids", 2).setDtype(DType.I64))
                .build());
    assign(model, "layer/w", VALUES);
    return model;
  }

  private void oneTensor(String name, float value) {
    ModelSpec spec = ModelSpec.newBuilder().setName(name).addParameters(tensor("w", 1)).build();
    assign(client.create(spec), "w", value);
  }

  @Test
  void oneThingIsCountedInTheSingular() {
    oneTensor("one", 1);
    String file = folder.resolve("one.safetensors").toString();
    String archive = folder.resolve("backups").toString();
    for (String[] command :
        new String[][] {
          {"export", "one", file},
          {"load", file, "--name", "two"},
          {"describe", "two"},
          {"checkpoint", "two", archive},
          {"verify", archive},
          {"status"}
        }) {
      assertThat(run(command)).as(err).isZero();
      assertThat(out).containsPattern("\\b1 \\w").doesNotContainPattern("\\b1 [a-z]+s\\b");
    }
  }

  @Test
  void restoreOverAModelNamesTheOptionThatKeepsIt() {
    oneTensor("one", 1);
    String archive = folder.resolve("backups").toString();
    assertThat(run("checkpoint", "one", archive)).as(err).isZero();
    assertThat(run("restore", archive)).isEqualTo(1);
    assertThat(err).contains("MODEL_EXISTS", "one --as NAME");
    assertThat(run("restore", archive, "one", "--as", "two")).as(err).isZero();
  }

  @Test
  void hashesAreNotAlignedAsNumbers() {
    oneTensor("one", 4);
    String file = folder.resolve("one.safetensors").toString();
    assertThat(run("export", "one", file)).as(err).isZero();
    assertThat(run("verify", file, "--model", "one")).as(err).isZero();
    assertThat(out).contains(" 4f4b9b7d", "TENSOR  SHA-256\n");
  }

  @Test
  void tensorAndSliceAreNamedInOneWord() throws Exception {
    ModelHandle model = net("org/net");
    client.create(ModelSpec.newBuilder().setName("org").addParameters(tensor("net", 1)).build());
    client.versions(model).seal("2026/v1");
    assign(model, "layer/w", new float[12]);
    Path file = folder.resolve("v1.safetensors");
    assertThat(run("export", "org/net@2026/v1", file.toString())).as(err).isZero();
    assertThat(run("pull", "org/net@2026/v1/layer/w[0:2,1]")).as(err).isZero();
    assertThat(out).contains("F32[2, 1]").endsWith("\n[-2.0]\n[-0.0]\n");
    assertThat(run("pull", "org/net/b[0]")).as(err).isZero();
    assertThat(out).contains("F32[2] stored");
    Path bytes = folder.resolve("row.f32");
    assertThat(run("pull", "org/net/layer/w[2]", "--out", bytes.toString())).as(err).isZero();
    assertThat(Files.size(bytes)).isEqualTo(16);
    assertThat(run("pull", "org/net")).isOne();
    assertThat(err).contains("which tensor?", "describe org/net --tensors");
    assertThat(run("pull", "org/net/layer/w[0]", "--slice=1")).isOne();
    assertThat(err).contains("name one slice");
    assertThat(run("pull", "nothing/w")).isOne();
    assertThat(err).contains("MODEL_UNKNOWN");
  }

  @Test
  void rowsAreNamedByTheirKeys() {
    assertThat(run("create-table", "words", "--dim=2", "--initializer=constant", "--init=value=3"))
        .as(err)
        .isZero();
    assertThat(run("pull", "words/rows[17, -4]")).as(err).isZero();
    assertThat(out.lines()).hasSize(2).allMatch(line -> line.contains("never written"));
    Path file = folder.resolve("rows.safetensors");
    assertThat(run("export", "words/rows", file.toString())).as(err).isZero();
    assertThat(out).contains("0 rows");
    assertThat(run("pull", "words/rows")).isOne();
    assertThat(err).contains("rows is a table", "[17,42]");
    assertThat(run("stat", "words/rows")).isOne();
    assertThat(err).contains("tensorhold count words rows --histogram");
  }

  @Test
  void statShowsNormZerosAndHowElementsAreSpread() {
    net("net");
    assertThat(run("stat", "net/layer/w")).as(err).isZero();
    // sqrt(1 + 4 + 16 + 49 + 64 + 81 + 100 + 121 + 144) = 24.08
    assertThat(out)
        .containsPattern("layer/w +F32\\[3, 4] +24\\.08 +5\\.000 .* -2\\.000 +12\\.00 +25");
    assertThat(out)
        .containsPattern("-4\\.000 to -2\\.000 +1 ")
        .containsPattern("2\\.000 to 4\\.000 +0\\n(?s:.*)12\\.00 to 14\\.00 +1 ");
    assertThat(run("stat", "net/layer/w[0]", "--json")).as(err).isZero();
    assertThat(out).contains("\"elements\" : 4", "\"zeros\" : 1", "\"max\" : 4.0");
    assertThat(run("stat", "net")).as(err).isZero();
    assertThat(out).contains("layer/w", "b[0]", "I64[2]").doesNotContain(" to ");
  }

  @Test
  void diffComparesModelsTensorByTensor() {
    ModelHandle one = net("one");
    ModelHandle other = net("other");
    client.create(
        ModelSpec.newBuilder()
            .setName("third")
            .addParameters(tensor("layer/w", 4, 3))
            .addParameters(tensor("c", 1))
            .build());
    assertThat(run("diff", "one", "other")).as(err).isZero();
    assertThat(out).contains("one and other are the same");
    client.versions(one).seal("v1");
    float[] changed = VALUES.clone();
    changed[3] = 4.5f;
    assign(other, "layer/w", changed);
    assertThat(run("diff", "one@v1", "other")).as(err).isZero();
    assertThat(out).containsPattern("layer/w +1 of 12 +0\\.500 +0\\.0208");
    assertThat(run("diff", "one", "third")).as(err).isZero();
    assertThat(out).contains("only in one", "only in third").contains("[4, 3], not");
    assign(one, "layer/w", changed);
    assertThat(run("diff", "one", "v1")).as(err).isZero();
    assertThat(out).contains("1 of 12");
    client.versions(one).seal("v2");
    assertThat(run("diff", "one@v1", "v2")).as(err).isZero();
    assertThat(out).contains("BLOCKS", "1 of 1");
    assertThat(run("diff", "one@v1", "v3")).isOne();
    assertThat(err).contains("VERSION_UNKNOWN", "[v1, v2]");
  }

  @Test
  void rmSaysWhatElseGoes() {
    ModelHandle model = net("net");
    client.versions(model).seal("v1");
    client.versions(model).seal("v2");
    client.versions(model).fork("v1", "tuned");
    assertThat(run("rm", "net", "--dry-run")).as(err).isZero();
    assertThat(out)
        .contains("net would be deleted, with its versions v1, v2, but forks stand on it", "tuned");
    assertThat(run("rm", "net@v3", "--dry-run")).isOne();
    assertThat(err).contains("VERSION_UNKNOWN");
    client.versions(model).tag("v1", "production");
    assertThat(run("rm", "net@v1", "--dry-run")).isOne();
    assertThat(err).contains("has the tag production");
    client.versions(model).deleteTag("production");
    assertThat(run("rm", "net@v2")).as(err).isZero();
    assertThat(out.strip()).isEqualTo("net@v2 deleted");
    assertThat(run("rm", "net")).isOne();
    assertThat(run("rm", "net", "--flatten")).as(err).isZero();
    assertThat(out)
        .contains("net deleted, with its versions v1; forks that take over")
        .contains("tuned");
    assertThat(client.list("", false)).extracting(one -> one.getName()).containsExactly("tuned");
  }

  @Test
  @Tag("long")
  void topShowsTrafficAndWhomAStepWaitsFor() throws Exception {
    client.create(
        ModelSpec.newBuilder()
            .setName("trained")
            .setConsistency(Consistency.BSP)
            .setWorkers(2)
            .setOptimizer(OptimizerSpec.newBuilder().setKind("sgd").putHyper("lr", 1))
            .addParameters(tensor("w", 4))
            .build());
    try (TensorholdClient own = SharedServer.connect();
        Worker worker = own.joinModel("trained", new JoinOptions(0, 2).withLabel("host-a"))) {
      var gradient = Map.of(worker.model().parameter("w"), MemorySegment.ofArray(new float[4]));
      var waiting = worker.step(1, gradient);
      Replicas.until(
          "the step to wait", () -> !client.training(null).waits(worker.model().id()).isEmpty());
      assertThat(run("top", "--every=1")).as(err).isZero();
      assertThat(out)
          .contains("PULLED/S", SharedServer.address(), "model trained", "host-a")
          .contains("step 1 waits", "rank 1 (no live session)")
          .doesNotContain("\u001b");
      assertThat(waiting).isNotDone();
    }
  }

  @ParameterizedTest
  @CsvSource({"get, pull", "delete, rm", "import, load", "list, ls"})
  void otherNamesLeadToTheCommand(String typed, String meant) {
    assertThat(run(typed, "net")).isEqualTo(2);
    assertThat(err).contains("no command " + typed, "did you mean " + meant + "?");
  }

  @Test
  void helpOfEveryCommandFitsATerminalAndIsAManualPage() throws Exception {
    ManualPages.main(new String[] {folder.toString()});
    for (CommandLine command : Main.commandLine().getSubcommands().values()) {
      CommandSpec spec = command.getCommandSpec();
      assertThat(spec.usageMessage().footer())
          .filteredOn(line -> line.startsWith("  "))
          .allSatisfy(line -> assertThat(line).hasSizeLessThanOrEqualTo(80));
      if (!spec.name().equals("help")) {
        assertThat(Files.readString(folder.resolve("tensorhold-" + spec.name() + ".1")))
            .startsWith(".TH tensorhold-" + spec.name() + " 1")
            .contains(".SH NAME\ntensorhold");
      }
    }
    assertThat(Files.readString(folder.resolve("tensorhold-load.1")))
        .contains(".TP\n\\fB\\-\\-codec=", "q8_0", ".SH SEE ALSO");
    assertThat(Files.readString(folder.resolve("tensorhold-server.1")))
        .contains("\\-\\-memory.budget");
  }

  @ParameterizedTest
  @CsvSource(
      delimiter = '|',
      value = {
        "tensorhold pull b | bert",
        "tensorhold describe bert @ | @of-bert",
        "tensorhold describe bert @ of | @of-bert",
        "tensorhold load file --base = b | bert",
        "tensorhold describe --timeout b | ''",
        "tensorhold sta | stat status",
        "tensorhold describe a | a\\$\\(touch\\ ran\\)",
        "tensorhold describe a\\\\$ | a\\$\\(touch\\ ran\\)",
        "tensorhold describe t | two\\ words t\\*",
        "tensorhold describe \\\"b | bert", // within quotes, names that need none of their own
        "tensorhold describe \\\" | bert",
        "tensorhold load f | ''", // the shell's own completion follows
      })
  @Tag("long")
  void tabCompletesCommandsAndWhatServersHave(String typed, String completed) throws Exception {
    Files.createFile(folder.resolve("f$(touch ran)"));
    Path script = folder.resolve("completion");
    Files.writeString(script, RanCommand.of("completion").out());
    String shell =
        """
        source "$0"
        tensorhold() { # answers `ls` and `versions MODEL`
          echo "NAME  STATE"
          if [ "$1" = versions ]; then echo "of-$2  now"; return; fi
          printf '%%s  READY\\n' bert 'a$(touch ran)' 'two words' 't*' '"é$(touch ran)'
        }
        COMP_LINE="%1$s" COMP_WORDS=(%1$s) COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
        word=${COMP_WORDS[COMP_CWORD]} # bash replaces this; an @ belongs to what follows it
        if [ "${COMP_WORDS[COMP_CWORD-1]}" = @ ]; then word=@$word; fi
        _tensorhold_names tensorhold "$word" 2>/dev/null
        echo "${COMPREPLY[*]}"
        """
            .formatted(typed);
    Process bash =
        new ProcessBuilder("bash", "-c", shell, script.toString())
            .directory(folder.toFile())
            .redirectErrorStream(true)
            .start();
    String printed = new String(bash.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    assertThat(printed.strip()).isEqualTo(completed);
    assertThat(folder.resolve("ran")).doesNotExist();
  }
}
