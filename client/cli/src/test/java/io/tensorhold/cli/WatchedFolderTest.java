package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** {@code watch --out FOLDER} replaces files with the guarantees of an export. */
@Tag("long")
class WatchedFolderTest extends Uploading {
  private void load(String name, int version, int elements) throws IOException {
    Path source = Files.createDirectory(folder.resolve("v" + version));
    Files.write(source.resolve(WEIGHTS), safetensors(new Tensor("w", "I32", elements, version)));
    Files.writeString(source.resolve("config.json"), "{\"v\": " + version + "}");
    Files.writeString(source.resolve("tokenizer_config.json"), "{}");
    done("load", source.toString(), "--name=" + name, "--seal=v" + version);
  }

  private Path out() {
    return folder.resolve("out");
  }

  private RanCommand watch(String name) {
    return watch(name, "main", 1);
  }

  private RanCommand watch(String name, String tag, int count) {
    return RanCommand.of(
        "watch",
        name + "@" + tag,
        "--out=" + out() + "/",
        "--count=" + count,
        "-s",
        SharedServer.address());
  }

  private void assertFollowsToV2(String name) {
    RanCommand ran = watch(name);
    assertThat(ran.out()).as(ran.err()).isEqualTo("v2\n");
    assertThat(out().resolve("config.json")).hasContent("{\"v\": 2}");
    done("verify", out().toString(), "--model", name + "@v2");
  }

  /** With 3 elements the weights are patched, with 5 exported. */
  @ParameterizedTest
  @ValueSource(ints = {3, 5})
  void weightsStayIfTheirConfigurationCannotBeWritten(int elements) throws IOException {
    String name = "unmixed-" + elements;
    load(name, 1, 3);
    assertThat(watch(name).status()).isZero();
    byte[] before = Files.readAllBytes(out().resolve(WEIGHTS));
    load(name, 2, elements);
    Path config = out().resolve("config.json");
    Files.delete(config);
    Files.createDirectory(config);
    assertThat(watch(name).status()).isNotZero();
    assertThat(out().resolve(WEIGHTS)).hasBinaryContent(before);
    Files.delete(config);
    assertFollowsToV2(name);
  }

  @Test
  void patchedWeightsKeepTheirPermissionsWhenTheConfigurationChanges() throws IOException {
    load("watched-private", 1, 3);
    assertThat(watch("watched-private").status()).isZero();
    var permissions = PosixFilePermissions.fromString("rw-r-----");
    Files.setPosixFilePermissions(out().resolve(WEIGHTS), permissions);
    load("watched-private", 2, 3);
    assertFollowsToV2("watched-private");
    assertThat(Files.getPosixFilePermissions(out().resolve(WEIGHTS))).isEqualTo(permissions);
  }

  @Test
  void ownFolderIsExportedAnewAfterItsEditionWasDeleted() throws IOException {
    load("watched-pruned", 1, 3);
    assertThat(watch("watched-pruned").status()).isZero();
    load("watched-pruned", 2, 5);
    done("rm", "watched-pruned@v1");
    assertFollowsToV2("watched-pruned");
  }

  @Test
  void folderOfAnotherNameIsNotReplacedByAFormerEdition() throws IOException {
    load("watched-owner", 1, 3);
    assertThat(watch("watched-owner").status()).isZero();
    load("watched-stranger", 2, 5);
    load("watched-stranger", 3, 7);
    done("tag", "watched-stranger@v2", "prod");

    assertThat(watch("watched-stranger", "prod", 1).err()).contains("has other tensors");
    done("verify", out().toString(), "--model", "watched-owner");
  }

  @Test
  void otherDtypesAreRefusedBeforeTheFirstVersion() throws IOException {
    load("watched-dtypes", 1, 3);
    Files.createDirectory(out());
    Files.write(out().resolve(WEIGHTS), safetensors(new Tensor("w", "F32", 3, 1)));

    assertThat(watch("watched-dtypes", "later", 0).err()).contains("has other dtypes");
  }

  @Test
  void takingOverTheFolderOfAnotherFineTuneIsTold() throws IOException {
    load("watched-legal", 1, 3);
    load("watched-medical", 2, 3);
    assertThat(watch("watched-legal").err()).doesNotContain("was written for");

    assertThat(watch("watched-medical").err()).contains("was written for watched-legal");
  }

  @Test
  void adapterOfAnotherNameIsNotDeleted() throws IOException {
    Path source = Files.createDirectory(folder.resolve("adapter"));
    Files.write(
        source.resolve("adapter_model.safetensors"), safetensors(new Tensor("a", "I32", 2, 1)));
    Files.writeString(source.resolve("adapter_config.json"), "{}");
    done("load", source.toString(), "--name=watched-adapter", "--seal=v1");
    assertThat(watch("watched-adapter").status()).isZero();
    load("watched-whole", 1, 3);

    assertThat(watch("watched-whole").err()).contains("has other tensors");
    assertThat(out().resolve("adapter_model.safetensors")).exists();
  }

  @Test
  void weightsThatCannotBeComparedAreNotDeleted() throws Exception {
    load("watched-original", 1, 3);
    assertThat(watch("watched-original").status()).isZero();
    hub.commit(created("team/watched-gguf"), Map.of("q.gguf", new byte[3])).json();

    assertThat(watch("team/watched-gguf").err()).contains("would be deleted: " + WEIGHTS);
    assertThat(out().resolve(WEIGHTS)).exists();
  }

  @Test
  void damagedWeightsAreExportedAnew() throws IOException {
    load("watched-damaged", 1, 3);
    assertThat(watch("watched-damaged").status()).isZero();
    Files.write(out().resolve(WEIGHTS), new byte[3]);
    load("watched-damaged", 2, 3);
    assertFollowsToV2("watched-damaged");
  }

  /** transformers would prefer the former ones. */
  @Test
  void pickledWeightsNeitherDeleteNorJoinThoseOfAnotherModel() throws Exception {
    load("watched-exported", 1, 3);
    done("export", "watched-exported", out() + "/");
    hub.commit(created("team/watched-bin"), Map.of("pytorch_model.bin", new byte[3])).json();
    assertThat(watch("team/watched-bin").err()).contains("has other tensors");
    done("verify", out().toString(), "--model", "watched-exported");
    done("export", "team/watched-bin", out() + "/");
    assertThat(watch("team/watched-bin").status()).isZero();
    assertThat(out().resolve(WEIGHTS)).doesNotExist();
  }

  @Test
  void commitKeepsTheWeightsUntilItsFilesHavePlacesAndThenTheirPermissions() throws Exception {
    String name = created("team/watched-blocked");
    byte[] first = safetensors(new Tensor("w", "I32", 3, 1));
    byte[] second = safetensors(new Tensor("w", "I32", 3, 2));
    hub.commit(name, Map.of(WEIGHTS, first)).json();
    assertThat(watch(name).status()).isZero();
    var permissions = PosixFilePermissions.fromString("rw-------");
    Path weights = Files.setPosixFilePermissions(out().resolve(WEIGHTS), permissions);
    Path inTheWay = Files.createFile(out().resolve("docs"));
    hub.commit(name, Map.of(WEIGHTS, second, "docs/a.md", new byte[1])).json();
    assertThat(watch(name).err()).contains("nothing was replaced");
    assertThat(weights).hasBinaryContent(first);

    Files.delete(inTheWay);
    Path link = Files.createSymbolicLink(inTheWay, Files.createDirectory(folder.resolve("docs")));
    assertThat(watch(name).status()).isZero();
    assertThat(weights).hasBinaryContent(second);
    assertThat(Files.getPosixFilePermissions(weights)).isEqualTo(permissions);
    hub.commit(name, Map.of(WEIGHTS, first), "docs/a.md").json();
    assertThat(watch(name).status()).isZero();
    assertThat(link).isSymbolicLink();
  }

  @Test
  void folderOfAnotherModelIsNotExportedAnew() throws IOException {
    load("watched-meant", 1, 3);
    load("watched-mistyped", 2, 5);
    assertThat(watch("watched-meant").status()).isZero();
    assertThat(watch("watched-mistyped").status()).isNotZero();
    done("verify", out().toString(), "--model", "watched-meant");
  }

  @ParameterizedTest
  @ValueSource(strings = {"chat_template.jinja", "additional_chat_templates/tool_use.jinja"})
  void foreignTemplateIsNamed(String template) throws IOException {
    String name = "templated-" + template.length();
    load(name, 1, 3);
    Files.createDirectories(out().resolve(template).getParent());
    Files.writeString(out().resolve(template), "of another model");
    assertThat(RanCommand.of("export", name, out().toString(), "-s", SharedServer.address()).err())
        .contains(template + " is not of " + name);
    assertThat(watch(name).err()).contains(template + " is not of " + name);
  }

  @Test
  void watchWaitsForARunningExport() throws Exception {
    load("watched-locked", 1, 3);
    Path temporary = Files.createFile(Files.createDirectory(out()).resolve(".tensorhold-1.tmp"));
    FolderLock export = FolderLock.take(out());
    Process watch =
        new ProcessBuilder(
                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                "-cp",
                System.getProperty("java.class.path"),
                Main.class.getName(),
                "watch",
                "watched-locked",
                "--out=" + out(),
                "--count=1",
                "--servers=" + SharedServer.address())
            .start();
    try (BufferedReader err = watch.errorReader()) {
      try (export) {
        boolean waits = err.lines().anyMatch(line -> line.contains("waiting for another export"));
        assertThat(temporary).exists();
        assertThat(waits).isTrue();
      }
      assertThat(watch.waitFor()).isZero();
      assertThat(temporary).doesNotExist();
    } finally {
      watch.destroyForcibly();
    }
  }
}
