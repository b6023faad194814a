package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** The file that {@code watch --out} keeps at what a name stands for. */
@ExtendWith(SharedServer.class)
@Tag("long")
class FollowingFileTest {
  private final TensorholdClient client = SharedServer.client();
  @TempDir private Path folder;

  private ModelHandle sealed(String name, int elements, String version) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name).putMetadata("of", version);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(elements);
    ModelHandle model = client.create(spec.build());
    client.versions(model).seal(version);
    return model;
  }

  private static RanCommand run(Object... args) {
    Stream<Object> all = Stream.concat(Stream.of(args), Stream.of("-s", SharedServer.address()));
    return RanCommand.of(all.map(String::valueOf).toArray(String[]::new));
  }

  @Test
  @Timeout(60)
  void fileIsThatOfTheModelThatTakesTheNameAlsoIfItHasOtherTensors() throws Exception {
    sealed("narrow", 3, "v1");
    Path told = folder.resolve("told");
    assertThat(new ProcessBuilder("mkfifo", told.toString()).start().waitFor()).isZero();
    CompletableFuture<ModelHandle> wide =
        CompletableFuture.supplyAsync(
            () -> {
              try {
                Files.readString(told);
              } catch (IOException e) {
                throw new UncheckedIOException(e);
              }
              return client.replace(sealed("wide", 5, "v2"), "narrow", "narrow-before");
            });
    Path out = folder.resolve("out.safetensors");
    String command = // fails until it is told of v2, and so runs again
        "cd %s; test $TENSORHOLD_VERSION = v2 || { test -p told && echo > told; rm -f told; false; }"
            .formatted(folder);
    RanCommand ran = run("watch", "narrow", "--out", out, "--count", 2, "--run", command);
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(ran.out()).isEqualTo("v1\nv2\n");
    assertThat(wide.join().name()).isEqualTo("narrow");
    Path wanted = folder.resolve("wanted.safetensors");
    assertThat(run("export", "narrow@v2", wanted).status()).isZero();
    assertThat(out).hasSameBinaryContentAs(wanted);
  }

  @Test
  @Timeout(60)
  void versionsOfAModelThatHasLostTheNameAreNotFollowed() throws Exception {
    ModelHandle withdrawn = sealed("withdrawn", 3, "v1");
    Path told = folder.resolve("told");
    Path answer = folder.resolve("answer");
    Process pipes = new ProcessBuilder("mkfifo", told.toString(), answer.toString()).start();
    assertThat(pipes.waitFor()).isZero();
    String command = // runs again after each look at the name, until it is told of v2
        "cd %s; test $TENSORHOLD_VERSION != v1 || { echo > told; cat answer; false; }"
            .formatted(folder);
    List<Runnable> steps =
        List.of(
            () -> {
              client.replace(withdrawn, "withdrawn-experiment", "");
              client.versions(withdrawn).seal("experiment");
            },
            () -> sealed("withdrawn", 3, "v2"));
    var _ =
        CompletableFuture.runAsync(
            () -> {
              try {
                for (Runnable step : steps) {
                  Files.readString(told);
                  step.run();
                  Files.writeString(answer, "");
                }
              } catch (IOException e) {
                throw new UncheckedIOException(e);
              }
            },
            Thread::startVirtualThread);
    Path out = folder.resolve("out.safetensors");
    RanCommand ran = run("watch", "withdrawn", "--out", out, "--count", 2, "--run", command);
    assertThat(ran.out()).as(ran.err()).isEqualTo("v1\nv2\n");
    assertThat(ran.err()).contains("renamed");
  }

  @Test
  void folderOfAnotherModelStaysAsItIs() throws IOException {
    sealed("resident", 3, "v1");
    Path served = Files.createDirectory(folder.resolve("served"));
    Path other = Files.createDirectory(folder.resolve("other"));
    sealed("stranger", 5, "v1");
    assertThat(run("export", "resident", served).status()).isZero();
    assertThat(run("export", "stranger", other).status()).isZero();
    Files.writeString(served.resolve("config.json"), "{\"of\": \"resident\"}");
    Files.writeString(other.resolve("config.json"), "{\"of\": \"stranger\"}");
    assertThat(run("load", other, "--name", "mistaken", "--seal", "v1").status()).isZero();
    assertThat(run("watch", "mistaken", "--out", served, "--count", 1).err())
        .contains("export it anew");
    assertThat(served.resolve("config.json")).content().contains("resident");
  }

  @Test
  void folderGetsTheTablesAndTiesOfAModelThatTookTheNameMeanwhile() throws IOException {
    sealed("plain", 3, "v1");
    Path out = Files.createDirectory(folder.resolve("out"));
    assertThat(run("watch", "plain", "--out", out, "--count", 1).status()).isZero();
    ModelSpec.Builder spec = ModelSpec.newBuilder();
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(3);
    ModelSpec.Builder tied = spec.clone();
    tied.addAliasesBuilder().setName("head").setOf("w").addDims(3);
    ModelSpec.Builder rows = tied.clone();
    rows.addParametersBuilder().setName("rows").setDtype(DType.F32).getTableBuilder().setDim(4);
    for (ModelSpec.Builder next : List.of(tied, rows)) {
      String name = "plain-" + next.getParametersCount();
      ModelHandle model = client.create(next.setName(name).build());
      client.versions(model).seal("v2");
      client.replace(model, "plain", name + "-before");
      RanCommand ran = run("watch", "plain", "--out", out, "--count", 1);
      assertThat(ran.status()).as(ran.err()).isZero();
      Path wanted = Files.createDirectory(folder.resolve(name));
      assertThat(run("export", "plain@v2", wanted).status()).isZero();
      Map<String, byte[]> found = UploadedFiles.in(out);
      found.remove(".tensorhold-files");
      UploadedFiles.assertSame(name, found, UploadedFiles.in(wanted));
    }
  }

  @Test
  void filesOfAFormerModelGoAndThoseOfTheUserStay() throws IOException {
    sealed("chat-weights", 3, "v1");
    Path source = Files.createDirectory(folder.resolve("source"));
    assertThat(run("export", "chat-weights", source).status()).isZero();
    Files.writeString(source.resolve("config.json"), "{}");
    Files.writeString(source.resolve("chat_template.jinja"), "preferred to the tokenizer's");
    assertThat(run("load", source, "--name", "chat", "--seal", "v1").status()).isZero();
    Path out = Files.createDirectory(folder.resolve("out"));
    Files.writeString(out.resolve("notes.txt"), "mine");
    assertThat(run("watch", "chat", "--out", out, "--count", 1).status()).isZero();
    assertThat(out.resolve("chat_template.jinja")).exists();

    Files.delete(source.resolve("chat_template.jinja"));
    assertThat(run("load", source, "--name", "chat-next", "--seal", "v2").status()).isZero();
    client.replace(client.model("chat-next"), "chat", "chat-before");
    assertThat(run("watch", "chat", "--out", out, "--count", 1).out()).isEqualTo("v2\n");
    assertThat(UploadedFiles.in(out))
        .containsOnlyKeys(".tensorhold-files", "config.json", "model.safetensors", "notes.txt");
  }

  @Test
  void fileMayHaveATiedTensorTwice() throws IOException {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("once");
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(3);
    spec.addAliasesBuilder().setName("head").setOf("w").addDims(3);
    client.versions(client.create(spec.build())).seal("v1");
    Path out = folder.resolve("out.safetensors");
    Files.write(
        out,
        UploadedFiles.safetensors(new Tensor("w", "F32", 3, 1), new Tensor("head", "F32", 3, 1)));
    assertFollowed("once", "v1", out);
  }

  @Test
  void fileOfAnotherFormatIsWrittenAnew() throws IOException {
    ModelHandle model = sealed("pickle", 3, "v1");
    Path out = folder.resolve("out.pt");
    assertFollowed("pickle", "v1", out);
    try (Session session = client.openSession("trainer")) {
      MemorySegment values = MemorySegment.ofArray(new float[] {1, 2, 3});
      session.push(model.parameter("w"), Operation.ASSIGN, Codec.F32, values).join();
    }
    client.versions(model).seal("v2");
    assertFollowed("pickle", "v2", out);
  }

  private void assertFollowed(String model, String version, Path out) throws IOException {
    RanCommand ran = run("watch", model, "--out", out, "--count", 1);
    assertThat(ran.status()).as(ran.err()).isZero();
    Path wanted = Files.createDirectory(folder.resolve(version)).resolve(out.getFileName());
    assertThat(run("export", model + "@" + version, wanted).status()).isZero();
    assertThat(out).hasSameBinaryContentAs(wanted);
  }

  @Test
  void updatedFileKeepsItsPermissions() throws IOException {
    ModelHandle model = sealed("private", 3, "v1");
    Path out = folder.resolve("private.safetensors");
    assertThat(run("export", "private@v1", out).status()).isZero();
    Files.setPosixFilePermissions(out, PosixFilePermissions.fromString("rw-r-----"));
    client.versions(model).seal("v2");
    assertThat(run("pull", "private@v2", "--since", "v1", "--out", out).status()).isZero();
    assertThat(PosixFilePermissions.toString(Files.getPosixFilePermissions(out)))
        .isEqualTo("rw-r-----");
  }

  @Test
  void nameWithASlashAtItsEndBecomesAFolder() {
    sealed("slashed", 3, "v1");
    RanCommand ran = run("watch", "slashed", "--count", 1, "--out", folder.resolve("new") + "/");
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(folder.resolve("new/model.safetensors")).exists();
  }

  @Test
  void versionIsRefusedAndATagThatIsWaitedForIsNamed() {
    sealed("fixed", 3, "v1");
    Path out = folder.resolve("out.safetensors");
    for (RanCommand ran :
        List.of(
            run("watch", "fixed@v1", "--count", 0),
            run("watch", "fixed@v1", "--count", 0, "--out", out))) {
      assertThat(ran.status()).isNotZero();
      assertThat(ran.err()).contains("never changes", "watch fixed --since v1");
    }
    RanCommand waiting = run("watch", "fixed@prodution", "--count", 0, "--out", out);
    assertThat(waiting.status()).isZero();
    assertThat(waiting.err()).contains("has no tag prodution yet");
  }

  @Test
  void whatNoVersionCouldBeWrittenToIsRefusedBeforeThereIsOne() throws IOException {
    sealed("patient", 3, "v1");
    Files.writeString(folder.resolve("plain"), "");
    Files.writeString(folder.resolve("cut.safetensors"), "x");
    Files.write(
        folder.resolve("other.safetensors"),
        UploadedFiles.safetensors(new Tensor("z", "F32", 3, 1)));
    Map.of(
            "absent/w.safetensors", "there is no folder",
            "w.txt", "allowed=*.safetensors",
            "w.onnx", "allowed=*.safetensors",
            "plain/", "is a file, not a folder",
            "plain/inner/", "is a file, not a folder",
            "cut.safetensors", "cut.safetensors",
            "other.safetensors", "has other tensors")
        .forEach(
            (out, refusal) -> {
              RanCommand ran =
                  run(
                      "watch",
                      "patient",
                      "--since",
                      "v1",
                      "--count",
                      0,
                      "--out",
                      folder + "/" + out);
              assertThat(ran.status()).as(out).isNotZero();
              assertThat(ran.err()).contains(refusal);
            });
    assertThat(run("watch", "patient", "--count", 0, "--out", "").err()).contains("is empty");
    assertThat(run("watch", "patient", "--count=-1").err()).contains("allowed=0 or more");
    assertThat(run("watch", "patient", "--deltas", folder.resolve("plain"), "--for", "vllm").err())
        .contains("is a file, not a folder");
  }

  @Test
  @Timeout(60)
  void folderThatWasDeletedIsMadeAgain() throws Exception {
    ModelHandle model = sealed("cleaned", 3, "v1");
    Path told = folder.resolve("told");
    assertThat(new ProcessBuilder("mkfifo", told.toString()).start().waitFor()).isZero();
    CompletableFuture<?> next =
        CompletableFuture.supplyAsync(
            () -> {
              assertThat(told).content().isNotEmpty();
              return client.versions(model).seal("v2");
            });
    String command =
        "cd %s; test $TENSORHOLD_VERSION = v2 || { rm -r out; echo > told; }".formatted(folder);
    RanCommand ran =
        run("watch", "cleaned", "--out", folder + "/out/", "--count", 2, "--run", command);
    next.join();
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(folder.resolve("out/model.safetensors")).exists();
  }
}
