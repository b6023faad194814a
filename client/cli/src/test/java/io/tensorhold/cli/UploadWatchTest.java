package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.random;
import static io.tensorhold.cli.UploadedFiles.safetensors;
import static io.tensorhold.cli.UploadedFiles.text;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.ModelHandle;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Folders that follow commits. */
@Tag("long")
class UploadWatchTest extends Uploading {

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
  void watchReplacesThePartsOfAnExportOrPointsTheirIndexToItsFile() throws Exception {
    String name = created("team/indexed");
    hub.commit(name, model(1)).json();
    Path copy = folder.resolve("copy");
    done("export", name, copy.toString(), "--shard-size=1MiB");
    Path index = copy.resolve(WEIGHTS + ".index.json");
    assertThat(index).content().contains("model-00002-of-00002.safetensors");
    hub.commit(name, model(2)).json();
    done("watch", name, "--out=" + copy, "--count=1");
    assertSame("the files of the commit", visible(copy), model(2));

    done("fork", name + "@main", name + "-fork");
    done("seal", name + "-fork", "v1");
    done("export", name + "-fork", copy.toString(), "--shard-size=1MiB");
    done("watch", name + "-fork", "--out=" + copy, "--count=1");
    assertThat(HubClient.JSON.readTree(index.toFile()).get("weight_map"))
        .isEqualTo(HubClient.JSON.valueToTree(Map.of("frozen", WEIGHTS, "head", WEIGHTS)));
    done("verify", copy.toString(), "--model", name);
  }

  @Test
  void weightsOfAnotherModelAreNotReplacedInWhateverFilesTheyAre() throws Exception {
    String uploaded = created("team/mistaken");
    hub.commit(uploaded, model(1)).json();
    String forked = "team/mistaken-fork";
    done("fork", uploaded + "@main", forked);
    done("seal", forked, "v1");
    String resident = created("team/resident");
    byte[] weights =
        safetensors(new Tensor("a", "F32", 200_000, 1), new Tensor("b", "F32", 200_000, 2));
    hub.commit(resident, Map.of(WEIGHTS, weights, "config.json", text("resident"))).json();
    Path whole = Files.createDirectory(folder.resolve("whole"));
    Path parts = Files.createDirectory(folder.resolve("parts"));
    Path pickled = Files.createDirectory(folder.resolve("pickled"));
    done("export", resident, whole.toString());
    done("export", resident, parts.toString(), "--shard-size=1MiB");
    done("export", resident, pickled.resolve("pytorch_model.bin").toString());
    for (Path out : List.of(parts, pickled, whole)) {
      Map<String, byte[]> before = UploadedFiles.in(out);
      for (String name : List.of(forked, uploaded)) {
        RanCommand ran =
            RanCommand.of("watch", name, "--out=" + out, "--count=1", "-s", SharedServer.address());
        assertThat(ran.err()).as("%s in %s", name, out).contains("has other tensors than " + name);
        assertSame(out.toString(), UploadedFiles.in(out), before);
      }
    }
  }

  @Test
  void aFolderMayHaveTheTensorsOfAnEarlierCommit() throws Exception {
    String name = created("team/grown");
    hub.commit(name, Map.of(WEIGHTS, safetensors(head(1)))).json();
    done("export", name, folder.toString());
    hub.commit(name, model(2)).json();
    done("watch", name, "--out=" + folder, "--count=1");
    assertSame("next", visible(folder), model(2));
  }

  @Test
  void aFileGoesOnAfterACommitWithoutWeights() throws Exception {
    String name = created("team/emptied");
    hub.commit(name, model(1)).json();
    List<Path> told = Stream.of("1", "2", "3").map(n -> folder.resolve("told-" + n)).toList();
    String command = // fails until it is told of commit-3, and so runs again
        "cd %s; test $TENSORHOLD_VERSION = commit-3 || { test -e go && touch told-$(($(ls | grep -c told) + 1)) || touch told-1; false; }"
            .formatted(folder);
    Path out = folder.resolve("out.safetensors");
    CompletableFuture<String> watch =
        CompletableFuture.supplyAsync(
            () -> done("watch", name, "--out=" + out, "--count=2", "--run=" + command));
    awaitFile(told.get(0), watch);
    hub.commit(name, Map.of("README.md", text("soon")), WEIGHTS).json();
    Files.createFile(folder.resolve("go"));
    awaitFile(told.get(2), watch); // the commit was looked at after the second run
    hub.commit(name, model(2)).json();
    assertThat(watch.get(1, TimeUnit.MINUTES).lines()).containsExactly("commit-1", "commit-3");
    done("verify", out.toString(), "--model", name);
  }

  private static void awaitFile(Path file, Future<?> writer) {
    Replicas.until(file.toString(), () -> Files.exists(file) || writer.isDone());
  }

  @Test
  void aFolderKeepsItsCommitUntilAllOfTheNextIsFetched() throws Exception {
    String name = created("team/staged");
    List<String> parts = List.of("model-1.safetensors", "model-2.safetensors");
    Map<String, byte[]> files = new TreeMap<>();
    files.put(WEIGHTS + ".index.json", UploadedFiles.index(parts, part -> part + ".w"));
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
            client.versions(model).reader("main").source(model),
            _ -> assertThat(fetched.incrementAndGet()).as("cut off").isOne());
    assertThatThrownBy(() -> cutOff.write(folder, 0)).hasMessageContaining("cut off");
    assertSame("cut off", UploadedFiles.in(folder), before);
    done("watch", name, "--out=" + folder, "--count=1");
    assertSame("next", visible(folder), files);

    done("fork", name + "@main", "team/staged-fork");
    done("seal", "team/staged-fork", "v1");
    done("watch", "team/staged-fork", "--out=" + folder, "--count=1");
    assertThat(visible(folder)).containsKey(WEIGHTS).doesNotContainKey(parts.getFirst());
    assertThat(folder.resolve(WEIGHTS + ".index.json")).doesNotExist();
  }
}
