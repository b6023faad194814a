package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import picocli.CommandLine;

/** What {@code watch --deltas} tells an engine. */
@ExtendWith(SharedServer.class)
@Tag("long")
class FollowingEngineTest {
  private final TensorholdClient client = SharedServer.client();
  @TempDir private Path folder;

  private ModelVersions model(String name) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(3);
    return client.versions(client.create(spec.build()));
  }

  private RanCommand watch(String model, int count, String command) {
    return RanCommand.of(
        "watch",
        model,
        "--deltas",
        folder.toString(),
        "--for",
        "vllm",
        "--count",
        String.valueOf(count),
        "--run",
        command,
        "-s",
        SharedServer.address());
  }

  /** Reads a pipe that a command writes to. */
  private static void awaitCommand(Path pipe) {
    try {
      Files.readString(pipe);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Test
  void engineDoesNotStartWithAVersionThatHasNotItsTag() {
    ModelVersions versions = model("untagged");
    versions.seal("v1");
    RanCommand refused = watch("untagged@production", 0, "true");
    assertThat(refused.status()).isNotZero();
    assertThat(refused.err()).contains("tensorhold tag untagged@VERSION production");
    assertThat(folder.resolve("checkpoint")).doesNotExist();
    versions.tag("v1", "production");
    versions.seal("v2");
    assertThat(watch("untagged@production", 0, "true").err()).contains("has version v1");
  }

  @Test
  @Timeout(60)
  void engineFollowsTheModelThatTakesTheNameOfItsOwn() throws Exception {
    ModelVersions diverged = model("training");
    diverged.seal("v1");
    watch("training", 0, "true");
    diverged.seal("v2");
    Path told = folder.resolve("told");
    assertThat(new ProcessBuilder("mkfifo", told.toString()).start().waitFor()).isZero();
    CompletableFuture<Version> back =
        CompletableFuture.supplyAsync(
            () -> {
              awaitCommand(told);
              client.replace(diverged.fork("v1", "again"), "training", "training-before");
              return client.versions(client.model("training")).seal("v3");
            });
    String command =
        "cd %s; test $TENSORHOLD_VERSION = v3 || { test -p told && echo $TENSORHOLD_VERSION > told; rm -f told; false; }"
            .formatted(folder);
    RanCommand ran = watch("training", 2, command);
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(ran.out()).isEqualTo("v2\nv3\n");
    assertThat(back.join().getName()).isEqualTo("v3");
  }

  @Test
  @Timeout(60)
  void engineWaitsForTheModelThatTakesThePlaceOfADeletedOne() throws Exception {
    model("deleted").seal("v1");
    watch("deleted", 0, "true");
    client.versions(client.model("deleted")).seal("v2");
    List<Path> told = pipes(2);
    CompletableFuture<Version> next =
        CompletableFuture.supplyAsync(
            () -> {
              awaitCommand(told.get(0));
              client.delete("deleted", false);
              awaitCommand(told.get(1));
              return model("deleted").seal("v3");
            });
    RanCommand ran = watchUntilV3("deleted");
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(ran.out()).isEqualTo("v2\nv3\n");
    assertThat(next.join().getName()).isEqualTo("v3");
  }

  @Test
  @Timeout(60)
  void engineGoesOnWhenAModelOfOtherTensorsHadItsNameForAWhile() throws Exception {
    ModelVersions versions = model("widened");
    versions.seal("v1");
    watch("widened", 0, "true");
    versions.seal("v2");
    List<Path> told = pipes(3);
    CompletableFuture<Version> next =
        CompletableFuture.supplyAsync(
            () -> {
              awaitCommand(told.get(0));
              ModelHandle own = client.model("widened");
              ModelSpec.Builder spec = ModelSpec.newBuilder().setName("wide");
              spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(4);
              ModelHandle wide = client.create(spec.build());
              client.versions(wide).seal("other");
              client.replace(wide, "widened", "aside");
              awaitCommand(told.get(1));
              awaitCommand(told.get(2)); // the name was looked at in between
              Version sealed = versions.seal("v3");
              client.replace(own, "widened", "wide");
              return sealed;
            });
    RanCommand ran = watchUntilV3("widened");
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(ran.out()).isEqualTo("v2\nv3\n");
    assertThat(next.join().getName()).isEqualTo("v3");
  }

  @Test
  @Timeout(60)
  void engineGetsNoVersionOfAModelThatWasSetAside() throws Exception {
    ModelVersions diverged = model("rewound");
    diverged.seal("v1");
    watch("rewound", 0, "true");
    diverged.seal("v2");
    List<Path> told = pipes(3);
    CompletableFuture<Version> next =
        CompletableFuture.supplyAsync(
            () -> {
              awaitCommand(told.get(0));
              client.replace(diverged.fork("v1", "rewound-again"), "rewound", "rewound-before");
              diverged.seal("diverged");
              awaitCommand(told.get(1));
              awaitCommand(told.get(2)); // the name was looked at in between
              return client.versions(client.model("rewound")).seal("v3");
            });
    RanCommand ran = watchUntilV3("rewound");
    assertThat(ran.out()).as(ran.err()).isEqualTo("v2\nv3\n");
    assertThat(ran.err()).contains("rewound is another model now, which has no version yet");
    assertThat(next.join().getName()).isEqualTo("v3");
  }

  @Test
  void restartedEngineIsToldOfItsUpdateAlsoIfTheVersionIsGone() throws IOException {
    ModelVersions versions = model("pruned");
    versions.seal("v1");
    watch("pruned", 0, "true");
    versions.seal("v2");
    watch("pruned", 1, "true");
    versions.delete("v2");
    watch(
        "pruned", 0, "echo $TENSORHOLD_VERSION is $TENSORHOLD_NUMBER > %s/told".formatted(folder));
    assertThat(folder.resolve("told")).hasContent("v2 is 1");
  }

  @Test
  @Timeout(60)
  void commandThatFailedRunsAgainWhileTheNextUpdateFails() {
    ModelVersions versions = model("paused");
    versions.seal("v1");
    watch("paused", 0, "true");
    versions.seal("v2");
    watch("paused", 1, "true");
    versions.seal("v3");
    String command = // updates fail from its first run to its second
        "cd %s; test $TENSORHOLD_NUMBER = 2 || ! mkdir .changes 2> /dev/null && rm -rf .changes"
            .formatted(folder);
    RanCommand ran = watch("paused", 1, command);
    assertThat(ran.status()).as(ran.err()).isZero();
    assertThat(ran.out()).isEqualTo("v3\n");
  }

  @Test
  void engineIsUpdatedWhenItsCheckpointIsExportedAgain() throws IOException {
    ModelVersions versions = model("exported");
    versions.seal("v1");
    watch("exported", 0, "true");
    versions.seal("v2");
    Files.move(folder.resolve("checkpoint"), folder.resolve("before"));
    FollowingEngine.Options options = new FollowingEngine.Options();
    new CommandLine(options).parseArgs("--deltas", folder.toString(), "--for", "vllm");
    try (FollowingCopy copy = options.open(ModelAt.of(client, "exported"), versions, null)) {
      assertThat(copy.present()).as("the engine may have v1").isNull();
    }
  }

  /** Named pipes, of which each run of {@link #watchUntilV3}'s command writes to the next. */
  private List<Path> pipes(int count) throws Exception {
    List<Path> pipes =
        IntStream.rangeClosed(1, count).mapToObj(n -> folder.resolve("told-" + n)).toList();
    for (Path pipe : pipes) {
      assertThat(new ProcessBuilder("mkfifo", pipe.toString()).start().waitFor()).isZero();
    }
    return pipes;
  }

  /** Follows two versions with a command that fails until it is told of v3, and so runs again. */
  private RanCommand watchUntilV3(String model) {
    return watch(
        model,
        2,
        "cd %s; test $TENSORHOLD_VERSION = v3 || { p=$(ls | grep -m1 told) && echo > $p; rm -f $p; false; }"
            .formatted(folder));
  }

  @Test
  @Timeout(60)
  void engineIsNotToldANumberThatLeadsOnFromAFormerCheckpoint() {
    ModelVersions versions = model("swapped");
    versions.seal("v1");
    watch("swapped", 0, "true");
    versions.seal("v2");
    String command = // its first run fails, as while the engine is started with other files
        "cd %s; echo $TENSORHOLD_NUMBER >> told; ! mkdir once || ! touch -t 200001010000 checkpoint/*"
            .formatted(folder);
    RanCommand ran = watch("swapped", 1, command);
    assertThat(ran.out()).as(ran.err()).isEqualTo("v2\n");
    assertThat(folder.resolve("told")).hasContent("1\n2");
  }

  @Test
  void noCheckpointStaysInTheFolderOfAnotherModel() throws IOException {
    ModelVersions versions = model("tenant");
    versions.seal("v1");
    watch("tenant", 0, "true");
    versions.seal("v2");
    watch("tenant", 1, "true");
    Files.move(folder.resolve("checkpoint"), folder.resolve("elsewhere"));
    model("visitor").seal("v1");
    assertThat(watch("visitor", 0, "true").err())
        .contains("name another folder")
        .doesNotContain("start the engine");
    assertThat(folder.resolve("checkpoint")).doesNotExist();
  }

  @Test
  void updatesAreNotNumberedAnewWhenAnUploadFindsTheFolderGone() throws IOException {
    ModelVersions versions = model("cleaned");
    Version version = versions.seal("v1");
    ModelAt named = ModelAt.of(client, "cleaned");
    Path updates = folder.resolve("updates");
    FollowingEngine.Options options = new FollowingEngine.Options();
    new CommandLine(options).parseArgs("--deltas", updates.toString(), "--for", "vllm");
    try (FollowingCopy copy = options.open(named, versions, null)) {
      copy.update(version);
    }
    Files.move(updates, folder.resolve("aside"));
    assertThatThrownBy(() -> options.open(named, versions, null).close())
        .hasMessageContaining("was deleted");
    assertThat(updates).doesNotExist();
  }

  @Test
  @Timeout(30)
  void checkpointMayBeReplacedBeforeTheFirstUpdate() throws Exception {
    model("early").seal("v1");
    FollowingEngine.Options options = new FollowingEngine.Options();
    new CommandLine(options).parseArgs("--deltas", folder.toString(), "--for", "vllm");
    Path file = folder.resolve("checkpoint/model.safetensors");
    Following.Opening opening =
        (named, versions, present, _) -> options.open(named, versions, present);
    try (Following following =
        new Following(client, ModelAt.of(client, "early"), null, null, opening)) {
      byte[] whole = Files.readAllBytes(file);
      Files.write(file, Arrays.copyOf(whole, whole.length - 1));
      List<String> seen = new ArrayList<>();
      FutureTask<Void> followed =
          new FutureTask<>(
              () -> {
                following.follow(1, version -> seen.add(version.getName()));
                return null;
              });
      Thread thread = Thread.ofPlatform().daemon().start(followed);
      while (!followed.isDone() && !awaitsRetry(thread)) {
        thread.join(10);
      }
      Files.write(file, whole);
      Files.setLastModifiedTime(file, FileTime.fromMillis(0));
      followed.get();
      assertThat(seen).containsExactly("v1");
    }
  }

  private static boolean awaitsRetry(Thread thread) {
    return Stream.of(thread.getStackTrace())
        .anyMatch(frame -> frame.getClassName().equals(TransientFailures.class.getName()));
  }
}
