package io.tensorhold.cli;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.EngineFolder;
import io.tensorhold.client.EngineFolder.Engine;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.checkpoint.SafetensorsFiles;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.checkpoint.TorchWriter;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import java.util.function.LongConsumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** What engines have that are late or start again, and after updates that failed. */
class EngineFolderTest extends WithEngineFolder {
  @Test
  void anEngineThatStartsAgainHasAtLeastTheUpdateThatItIsTold() throws IOException {
    ModelHandle model = client.create(spec("gathered").build());
    startWith(0, model);
    Path patches = Files.createDirectories(folder.resolve("updates"));
    Path killed = Files.createFile(patches.resolve(".patch-000000000001.safetensors.7-7.tmp"));
    Path ofPython = Files.createFile(patches.resolve(".patch-000000000009.safetensors.part"));
    try (EngineFolder updates =
        client.versions(model).engineFolder(patches, checkpoint(), Engine.VLLM)) {
      assertThat(killed).doesNotExist();
      assertThat(ofPython).doesNotExist();
      for (int step = 1; step <= 8; step++) {
        updates.update(sealed(model, step, "v" + step));
      }
    }
    for (int number = 1; number <= 8; number++) {
      assertThat(new Running().goTo(number)[0]).isBetween((float) number, 8F);
    }
  }

  @Test
  void anUpdateWithoutChangesTakesThoseThatCouldNotBeGatheredBefore() throws IOException {
    ModelHandle model = client.create(spec("overdue").build());
    startWith(0, model);
    ModelVersions versions = client.versions(model);
    Path updates = folder.resolve("updates");
    Path obstacle = Files.createDirectories(updates.resolve(".tidy")); // as a full disk, or a kill
    try (EngineFolder first = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      for (int step = 1; step <= 3; step++) {
        first.update(sealed(model, step, "v" + step));
      }
    }
    Files.delete(obstacle);
    try (EngineFolder again = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      again.update(versions.seal("same"));
    }
    assertThat(new Running().goTo(4)).containsOnly(3);
  }

  @Test
  void anUpdateThatWasDeletedIsWrittenAgain() throws IOException {
    ModelHandle model = client.create(spec("deleted").build());
    startWith(0, model);
    ModelVersions versions = client.versions(model);
    Path updates = folder.resolve("updates");
    Path obstacle = Files.createDirectories(updates.resolve(".tidy")); // so that none is gathered
    try (EngineFolder first = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      first.update(sealed(model, 1, "v1"));
      first.update(sealed(model, 2, "v2"));
    }
    Files.deleteIfExists(obstacle);
    Files.delete(updates.resolve("patch-000000000002.safetensors"));
    try (EngineFolder again = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      again.update(versions.get("v2"));
    }
    assertThat(new Running().goTo(2)).containsOnly(2);

    Files.delete(updates.resolve("patch-000000000001.safetensors"));
    Files.delete(updates.resolve("patch-000000000002.safetensors"));
    assertThatThrownBy(() -> versions.engineFolder(updates, checkpoint(), Engine.VLLM))
        .hasMessageContaining("its updates were deleted");
  }

  @Test
  void anUpdateLeadsOnFromTheLastOneAlsoWhenItsWeightsWereLost() throws IOException {
    ModelHandle model = client.create(spec("lost").build());
    startWith(0, model);
    ModelVersions versions = client.versions(model);
    Path updates = folder.resolve("updates");
    Running engine = new Running();
    try (EngineFolder first = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      engine.goTo(first.update(sealed(model, 1, "v1")).number());
    }
    Files.delete(updates.resolve(".weights.safetensors"));
    versions.engineFolder(updates, checkpoint(), Engine.VLLM).close(); // ended before an update
    try (EngineFolder again = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      assertThat(engine.goTo(again.update(sealed(model, 0, "v2")).number())).containsOnly(0);
    }
  }

  @Test
  void aVersionOfAnotherStoreMayHaveTheSameId() throws IOException {
    ModelHandle model = client.create(spec("restored").build());
    startWith(0, model);
    ModelVersions versions = client.versions(model);
    Path updates = folder.resolve("updates");
    Running engine = new Running();
    Version there = sealed(model, 1, "v1");
    try (EngineFolder first = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      engine.goTo(first.update(there).number());
    }
    Version here = sealed(model, 2, "v2");
    Path ledger = updates.resolve("versions.json");
    String known = Files.readString(ledger);
    String id = "\"id\":%d";
    assertThat(known).contains(id.formatted(there.getId()));
    Files.writeString(
        ledger, known.replace(id.formatted(there.getId()), id.formatted(here.getId())));
    try (EngineFolder again = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      assertThat(again.version()).isNull();
      assertThat(engine.goTo(again.update(here).number())).containsOnly(2);
    }
  }

  @Test
  void aFileIsNotReplacedIfItsLastBlockFails() throws IOException {
    ModelHandle model = client.create(spec("failing").build());
    startWith(0, model);
    sealed(model, 1, "v1");
    Path file = checkpoint().resolve("model.safetensors");
    LongConsumer failing =
        bytes -> {
          throw new IllegalStateException("as a disk does");
        };
    assertThatThrownBy(() -> client.versions(model).update(file, null, "v1", failing))
        .hasMessageContaining("as a disk does");
    assertThat(floats(file, "w")).containsOnly(0);
  }

  @Test
  @Timeout(30)
  void updatesNeedNoThreadOfTheCommonPool() throws IOException {
    ModelHandle model = client.create(spec("busy").build());
    startWith(0, model);
    Semaphore end = new Semaphore(0);
    int threads = ForkJoinPool.getCommonPoolParallelism();
    for (int i = 0; i < threads; i++) {
      ForkJoinPool.commonPool().execute(end::acquireUninterruptibly);
    }
    try (EngineFolder updates =
        client.versions(model).engineFolder(folder.resolve("updates"), checkpoint(), Engine.VLLM)) {
      updates.update(sealed(model, 1, "v1"));
      assertThat(updates.update(sealed(model, 2, "v2")).number()).isEqualTo(2);
    } finally {
      end.release(threads);
    }
  }

  @Test
  void allNamesOfATiedTensorAreMendedAfterAnUpdateThatWasCutShort() throws IOException {
    ModelSpec.Builder spec = spec("cut short");
    spec.addAliasesBuilder().setName("head").setOf("w").addDims(ELEMENTS);
    ModelHandle model = client.create(spec.build());
    Files.createDirectories(checkpoint());
    Path start = checkpoint().resolve("pytorch_model.bin"); // which may have both
    List<TensorSpec> both =
        Stream.of("head", "w")
            .map(name -> new TensorSpec(name, model.parameter("w").dtype(), Shape.of(ELEMENTS)))
            .toList();
    try (TorchWriter writer = TorchWriter.create(start, both, List.of())) {
      writer.write("head", 0, ByteBuffer.allocate(4 * ELEMENTS));
      writer.write("w", 0, ByteBuffer.allocate(4 * ELEMENTS));
      writer.finish();
    }
    ModelVersions versions = client.versions(model);
    Path updates = folder.resolve("updates");
    try (EngineFolder first = versions.engineFolder(updates, start, Engine.VLLM)) {
      first.update(sealed(model, 1, "v1"));
    }
    Path ledger = updates.resolve("versions.json"); // as one that was begun and not written
    Files.writeString(
        ledger, Files.readString(ledger).replaceAll("\"boot\":\"[^\"]*\"", "\"boot\":\"\""));
    Path weights = updates.resolve(".weights.safetensors");
    byte[] bytes = Files.readAllBytes(weights);
    Arrays.fill(bytes, bytes.length - 4 * ELEMENTS, bytes.length, (byte) 0); // one of the names
    Files.write(weights, bytes);
    Version same = versions.seal("v2");
    versions.delete("v1"); // or its values would be looked up there
    try (EngineFolder again = versions.engineFolder(updates, start, Engine.VLLM)) {
      again.update(same);
    }
    for (String name : List.of("head", "w")) {
      assertThat(floats(weights, name)).as(name).containsOnly(1);
    }
  }

  @Test
  void updatesThatTheFolderDoesNotListAreNotNumberedAgain() throws IOException {
    ModelHandle model = client.create(spec("unlisted").build());
    startWith(0, model);
    ModelVersions versions = client.versions(model);
    Version version = sealed(model, 1, "v1");
    for (Engine engine : Engine.values()) {
      Path updates = folder.resolve(engine.name());
      try (EngineFolder opened = versions.engineFolder(updates, checkpoint(), engine)) {
        opened.update(version);
      }
      Files.delete(updates.resolve("versions.json"));
      assertThatThrownBy(() -> versions.engineFolder(updates, checkpoint(), engine).close())
          .hasMessageContaining("has an update 1 that versions.json does not list");
    }
    assertThatThrownBy(() -> versions.engineFolder(checkpoint(), checkpoint(), Engine.VLLM).close())
        .hasMessageContaining("is the checkpoint");
  }

  @Test
  @Timeout(60)
  @Tag("long")
  void aFolderStaysLockedWhenItsProcessTriesToOpenItAgain() throws Exception {
    ModelHandle model = client.create(spec("locked").build());
    startWith(1, model);
    try (EngineFolder _ = open(model, Engine.VLLM)) {
      assertThatThrownBy(() -> open(model, Engine.VLLM).close()).hasMessageContaining("writes to");
      Process other =
          WatchProcessTest.watch(
                  "locked",
                  "--deltas",
                  folder.resolve("updates"),
                  "--checkpoint",
                  checkpoint(),
                  "--for",
                  "vllm",
                  "--count",
                  0)
              .start();
      assertThat(other.getErrorStream()).asString(UTF_8).contains("another process writes to");
    }
    open(model, Engine.VLLM).close();
  }

  @Test
  void aModelThatTakesTheNameMayTieTensorsThatEnginesHaveApart() throws IOException {
    ModelHandle before = untied("joined");
    startWith(0, before);
    try (EngineFolder opened = open(before, Engine.VLLM)) {
      opened.update(sealed(before, 1, "v1")); // and x is 0
    }
    client.replace(tied("joined-next"), "joined", "joined-before");
    ModelHandle model = client.model("joined");
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      opened.update(sealed(model, 1, "v2"));
    }
    assertThat(floats(folder.resolve("updates/patch-000000000002.safetensors"), "0.values"))
        .hasSize(2 * ELEMENTS)
        .containsOnly(1);
  }

  @Test
  void nothingIsWrittenToAFolderThatAnotherHasTakenOver() throws IOException {
    ModelHandle model = client.create(spec("displaced").build());
    startWith(0, model);
    Version first = sealed(model, 1, "v1");
    Path ledger = folder.resolve("updates/versions.json");
    EngineFolder closed = open(model, Engine.VLLM);
    closed.update(first);
    closed.close();
    try (EngineFolder former = open(model, Engine.VLLM)) {
      former.update(sealed(model, 2, "v2"));
      String listed = Files.readString(ledger);
      assertThatThrownBy(() -> closed.update(first)).hasMessageContaining("was closed");
      assertThat(ledger).hasContent(listed);

      Files.move(folder.resolve("updates"), folder.resolve("aside"));
      try (EngineFolder next = open(model, Engine.VLLM)) {
        next.update(first);
        assertThatThrownBy(() -> former.update(first)).hasMessageContaining("deleted or replaced");
        assertThat(former.versionName()).isNull();
        assertThat(former.version()).isNull();
        assertThat(folder.resolve("updates/patch-000000000003.safetensors")).doesNotExist();
      }
    }
  }

  @Test
  void aNewTieReachesEnginesAlsoIfItsFirstUpdateFails() throws IOException {
    ModelHandle before = untied("knotted");
    startWith(0, before);
    try (EngineFolder opened = open(before, Engine.VLLM)) {
      opened.update(sealed(before, 1, "v1")); // and x is 0
    }
    client.replace(tied("knotted-next"), "knotted", "knotted-before");
    ModelHandle model = client.model("knotted");
    Version version = sealed(model, 1, "v2");
    Path full = Files.createDirectory(folder.resolve("updates/.versions.json"));
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      assertThatThrownBy(() -> opened.update(version)).isInstanceOf(IOException.class);
    }
    Files.delete(full);
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      opened.update(version);
    }
    assertThat(floats(folder.resolve("updates/patch-000000000002.safetensors"), "0.values"))
        .hasSize(2 * ELEMENTS)
        .containsOnly(1);
  }

  @Test
  void filesAreNumberedAlikeInEveryLanguage() throws IOException {
    ModelHandle model = untied("persian");
    List<TensorSpec> tensors =
        model.tensors().stream()
            .map(one -> new TensorSpec(one.name(), one.dtype(), one.shape()))
            .toList();
    Files.createDirectories(checkpoint());
    for (int part = 1; part <= 2; part++) {
      Path file = checkpoint().resolve("model-0000" + part + "-of-00002.safetensors");
      List<TensorSpec> one = tensors.subList(part - 1, part);
      try (SafetensorsWriter writer = SafetensorsWriter.create(file, one, Map.of())) {
        writer.write(one.getFirst().name(), 0, ByteBuffer.allocate(4 * ELEMENTS));
        writer.finish();
      }
    }
    Version version = client.versions(model).seal("v1");
    Locale usual = Locale.getDefault(Locale.Category.FORMAT);
    Locale.setDefault(Locale.Category.FORMAT, Locale.of("fa", "IR"));
    try {
      for (Engine engine : Engine.values()) {
        try (EngineFolder opened =
            client
                .versions(model)
                .engineFolder(folder.resolve(engine.name()), checkpoint(), engine)) {
          opened.update(version);
        }
      }
      assertThat(SafetensorsFiles.divide(folder, tensors, 1).toString())
          .contains("model-00002-of-00002.safetensors");
    } finally {
      Locale.setDefault(Locale.Category.FORMAT, usual);
    }
    assertThat(folder.resolve("VLLM/patch-000000000001.safetensors")).exists();
    assertThat(folder.resolve("SGLANG/weight_v000001/model.safetensors.index.json"))
        .content()
        .contains("\"000000\"", "\"000001\"");
    try (EngineFolder opened =
        client.versions(model).engineFolder(folder.resolve("VLLM"), checkpoint(), Engine.VLLM)) {
      assertThat(opened.versionName()).isEqualTo("v1");
    }
  }

  @Test
  void theListOfAnotherProgramIsRefused() throws IOException {
    ModelHandle model = client.create(spec("foreign").build());
    startWith(0, model);
    Path list = Files.createDirectory(folder.resolve("updates")).resolve("versions.json");
    for (String text : List.of("{\"torch\": 2}", "[1]", "null", "")) {
      Files.writeString(list, text);
      assertThatThrownBy(() -> open(model, Engine.VLLM).close())
          .hasMessageContaining("is no list of updates");
      assertThat(list).hasContent(text);
    }
  }
}
