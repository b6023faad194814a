package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.EngineFolder;
import io.tensorhold.client.EngineFolder.Engine;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.checkpoint.TorchWriter;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.FloatBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.nio.file.attribute.PosixFilePermission;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Folders of changes whose checkpoint is replaced, refused, or unlike the model. */
@Tag("long")
class EngineCheckpointTest extends WithEngineFolder {
  @Test
  void valuesThatReturnToThoseOfTheCheckpointReachALateEngine() throws IOException {
    ModelHandle model = client.create(spec("returning").build());
    startWith(0, model);
    Running prompt = new Running();
    Running late = new Running();
    ModelVersions versions = client.versions(model);
    for (int step = 1; step <= 12; step++) {
      Version version = sealed(model, step % 2, "v" + step);
      int number;
      try (EngineFolder updates =
          versions.engineFolder(folder.resolve("updates"), checkpoint(), Engine.VLLM)) {
        number = updates.update(version).number();
      }
      assertThat(prompt.goTo(number)).containsOnly(step % 2);
      assertThat(new Running().goTo(number)).containsOnly(step % 2);
      if (step % 3 == 0) {
        assertThat(late.goTo(number)).containsOnly(step % 2);
      }
    }
  }

  @Test
  void anUpdateLeadsOnFromAnotherUploadAlsoWhenItsWeightsWereLost() throws Exception {
    HubClient hub = new HubClient(SharedServer.http(), "");
    String name = "engine/uploaded";
    hub.create(name).json();
    Path updates = folder.resolve("updates");
    Path start = Files.createDirectories(checkpoint()).resolve("model.safetensors");
    Files.write(start, UploadedFiles.safetensors(new Tensor("w", "F32", ELEMENTS, 0)));
    for (int seed : List.of(1, 0)) { // and back to the values of the checkpoint
      Tensor values = new Tensor("w", "F32", ELEMENTS, seed);
      hub.commit(name, Map.of("model.safetensors", UploadedFiles.safetensors(values))).json();
      ModelVersions versions = client.versions(client.model(name));
      int number;
      try (EngineFolder opened = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
        number = opened.update(versions.get("main")).number();
      }
      ByteBuffer wanted = ByteBuffer.wrap(values.bytes()).order(ByteOrder.LITTLE_ENDIAN);
      assertThat(FloatBuffer.wrap(new Running().goTo(number))).isEqualTo(wanted.asFloatBuffer());
      Files.delete(updates.resolve(".weights.safetensors")); // nor are they trusted after a boot
    }
  }

  @Test
  void sglangGetsAWholeModelInPlaceOfACheckpointThatItCannotChange() throws IOException {
    ModelHandle model = client.create(spec("pickled").build());
    Path start = Files.createDirectories(checkpoint()).resolve("pytorch_model.bin");
    List<TensorSpec> tensors =
        List.of(new TensorSpec("w", model.parameter("w").dtype(), Shape.of(ELEMENTS)));
    try (TorchWriter writer = TorchWriter.create(start, tensors, List.of())) {
      writer.write("w", 0, ByteBuffer.allocate(4 * ELEMENTS));
      writer.finish();
    }
    Path config = Files.writeString(checkpoint().resolve("config.json"), "{}");
    Files.setPosixFilePermissions(config, PosixFilePermissions.fromString("r--r--r--"));
    try (EngineFolder updates =
        client.versions(model).engineFolder(folder.resolve("updates"), start, Engine.SGLANG)) {
      assertThat(updates.update(sealed(model, 1, "v1")).whole()).contains("has none");
    }
    Path first = folder.resolve("updates/weight_v000001");
    assertThat(floats(first.resolve("model.safetensors"), "w")).containsOnly(1);
    assertThat(Files.getPosixFilePermissions(first.resolve("config.json")))
        .contains(PosixFilePermission.OWNER_WRITE); // or only root could put it on disk
  }

  @Test
  void anEngineMayStartWithAnotherCheckpointInTheSamePlace() throws IOException {
    ModelHandle model = client.create(spec("replaced").build());
    startWith(2, model);
    ModelVersions versions = client.versions(model);
    Path updates = folder.resolve("updates");
    Version version = sealed(model, 1, "v1");
    try (EngineFolder before = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      before.update(version);
      assertThat(before.version()).isEqualTo(version);
    }
    startWith(3, model);
    try (EngineFolder after = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      assertThat(after.version()).isNull();
      assertThat(new Running().goTo(after.update(version).number())).containsOnly(1);
      assertThat(after.version()).isEqualTo(version);
    }
  }

  /** It may not have their tensors, and an engine reads all updates. */
  @Test
  void nothingIsLeftOfUpdatesBeforeAnotherCheckpoint() throws IOException {
    ModelSpec.Builder spec = spec("emptied"); // larger than its updates, which else stay
    spec.addParametersBuilder().setName("rest").setDtype(DType.F32).addDims(1000);
    ModelHandle model = client.create(spec.build());
    Path updates = folder.resolve("updates");
    Version version = sealed(model, 1, "v1");
    for (int checkpoint : List.of(2, 3)) {
      startWith(checkpoint, model);
      try (EngineFolder opened =
          client.versions(model).engineFolder(updates, checkpoint(), Engine.VLLM)) {
        opened.update(version);
      }
    }
    assertThat(updates.resolve("patch-000000000001.safetensors"))
        .hasSameBinaryContentAs(updates.resolve("patch-000000000002.safetensors"));
  }

  @Test
  void updatesHaveTheTensorsThatTheExportedCheckpointHas() throws IOException {
    ModelSpec.Builder spec = spec("tied");
    spec.addAliasesBuilder().setName("head").setOf("w").addDims(ELEMENTS);
    spec.addAliasesBuilder().setName("part").setOf("w").setFirstElement(7).addDims(5);
    ModelHandle model = client.create(spec.build());
    ModelVersions versions = client.versions(model);
    sealed(model, 1, "v1");
    Files.createDirectories(checkpoint());
    new ModelExporter(versions.reader("v1").source(model), bytes -> {}).write(checkpoint(), 0);
    Version version = sealed(model, 2, "v2");
    for (Engine engine : Engine.values()) {
      Path updates = folder.resolve(engine == Engine.VLLM ? "updates" : "versions");
      try (EngineFolder tied = versions.engineFolder(updates, checkpoint(), engine)) {
        tied.update(version);
      }
    }
    assertThat(new Running().goTo(1)).containsOnly(2);
    assertThat(folder.resolve("updates/patch-000000000001.safetensors"))
        .content(java.nio.charset.StandardCharsets.ISO_8859_1)
        .doesNotContain("head", "part\\\"");
    try (var files = Files.walk(folder.resolve("versions/weight_v000001"))) {
      for (Path file : files.filter(one -> one.toString().endsWith(".safetensors")).toList()) {
        try (Checkpoint written = Checkpoint.openFile(file)) {
          assertThat(written.tensors()).extracting(TensorEntry::name).containsExactly("w");
        }
      }
    }
  }

  /** SGLang changes a tensor in whichever file it finds last, which it may not load. */
  @Test
  void sglangGetsAWholeModelIfTwoFilesOfItsCheckpointHaveATensor() throws IOException {
    ModelHandle model = client.create(spec("doubled").build());
    startWith(0, model);
    Files.copy(checkpoint().resolve("model.safetensors"), checkpoint().resolve("old.safetensors"));
    ModelVersions versions = client.versions(model);
    try (EngineFolder updates =
        versions.engineFolder(folder.resolve("updates"), checkpoint(), Engine.SGLANG)) {
      assertThat(updates.update(versions.seal("v1")).whole()).contains("\"w\" in 2");
      assertThat(updates.update(versions.seal("v2")).whole()).isEmpty();
    }
    assertThat(folder.resolve("updates/weight_v000001/model.safetensors")).exists();
    assertThat(folder.resolve("updates/weight_v000001/old.safetensors")).doesNotExist();
  }

  @Test
  void aCheckpointMayBeReplacedBeforeTheFirstUpdate() throws IOException {
    ModelHandle model = client.create(spec("early").build());
    ModelVersions versions = client.versions(model);
    Path updates = folder.resolve("updates");
    startWith(2, model);
    versions.engineFolder(updates, checkpoint(), Engine.SGLANG).close(); // a mistake binds nobody
    Running engine = new Running();
    startWith(1, model);
    try (EngineFolder opened = versions.engineFolder(updates, checkpoint(), Engine.VLLM)) {
      assertThat(engine.goTo(opened.update(sealed(model, 1, "v1")).number())).containsOnly(1);
    }
  }

  /** As rsync -a leaves a part that it takes from an earlier checkpoint. */
  @Test
  void aPartOfTheCheckpointMayBeReplacedByAnOlderFile() throws IOException {
    ModelSpec.Builder spec = spec("parted");
    spec.addParametersBuilder().setName("rest").setDtype(DType.F32).addDims(ELEMENTS);
    ModelHandle model = client.create(spec.build());
    ModelVersions versions = client.versions(model);
    Version version = versions.seal("v1");
    new ModelExporter(versions.reader("v1").source(model), bytes -> {})
        .write(checkpoint(), 4 * ELEMENTS);
    Path part = checkpoint().resolve("model-00001-of-00002.safetensors");
    long changed = 0;
    for (String named :
        List.of("", "model.safetensors.index.json", "model-00002-of-00002.safetensors")) {
      Path start = checkpoint().resolve(named);
      Path updates = folder.resolve("updates" + changed);
      try (EngineFolder before = versions.engineFolder(updates, start, Engine.VLLM)) {
        before.update(version);
      }
      changed += 10_000;
      Files.setLastModifiedTime(part, FileTime.fromMillis(changed));
      try (EngineFolder after = versions.engineFolder(updates, start, Engine.VLLM)) {
        assertThat(after.version()).as("%s", start).isNull();
      }
    }
  }

  /** As save_pretrained leaves a folder in which a model was first saved in one file. */
  @Test
  void vllmGetsEveryElementIfTwoFilesOfItsCheckpointHaveATensor() throws IOException {
    ModelHandle model = client.create(spec("stale").build());
    startWith(7, model);
    Running engine = new Running();
    String part = "model-00001-of-00001.safetensors";
    Files.move(checkpoint().resolve("model.safetensors"), checkpoint().resolve(part));
    startWith(1, model);
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      EngineFolder.Update update = opened.update(sealed(model, 1, "v1"));
      assertThat(engine.goTo(update.number())).containsOnly(1);
      assertThat(update.whole()).contains("in several files");
      assertThat(opened.update(sealed(model, 2, "v2")).whole()).isEmpty();
    }
  }

  @Test
  void tensorsThatTheModelTiesMayDifferInTheCheckpoint() throws IOException {
    ModelSpec.Builder untied = spec("untied");
    untied.addParametersBuilder().setName("x").setDtype(DType.F32).addDims(ELEMENTS);
    startWith(1, client.create(untied.build())); // and x is 0
    for (int value : List.of(0, 1)) {
      ModelSpec.Builder spec = spec("tied to " + value);
      spec.addAliasesBuilder().setName("x").setOf("w").addDims(ELEMENTS);
      ModelHandle model = client.create(spec.build());
      Path updates = folder.resolve("updates" + value);
      try (EngineFolder opened =
          client.versions(model).engineFolder(updates, checkpoint(), Engine.VLLM)) {
        opened.update(sealed(model, value, "v1"));
      }
      assertThat(floats(updates.resolve("patch-000000000001.safetensors"), "0.values"))
          .hasSize(2 * ELEMENTS)
          .containsOnly(value);
    }
  }

  @Test
  void anOpenFolderNoticesThatItsCheckpointWasReplaced() throws IOException {
    ModelHandle model = client.create(spec("noticed").build());
    startWith(1, model);
    Version version = sealed(model, 1, "v1");
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      opened.update(version);
      startWith(3, model);
      assertThat(opened.version()).isNull();
      assertThat(opened.versionName()).isNull();
      assertThat(opened.update(version).whole()).isEqualTo("the checkpoint was replaced");
    }
  }

  @Test
  void aRefusedCheckpointOrModelLeavesTheFolderAsItIs() throws IOException {
    ModelSpec.Builder spec = spec("intruder");
    spec.addParametersBuilder().setName("x").setDtype(DType.F32).addDims(ELEMENTS);
    ModelHandle other = client.create(spec.build());
    ModelHandle model = client.create(spec("settled").build());
    startWith(1, other);
    assertThatThrownBy(() -> open(model, Engine.VLLM).close()).hasMessageContaining("missing");
    assertThat(folder.resolve("updates")).doesNotExist();
    startWith(1, model);
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      opened.update(sealed(model, 2, "v1"));
    }
    startWith(1, other);
    for (ModelHandle refused : List.of(model, other)) {
      assertThatThrownBy(() -> open(refused, Engine.VLLM).close()).isInstanceOf(IOException.class);
      assertThat(floats(folder.resolve("updates/.weights.safetensors"), "w")).containsOnly(2);
    }
  }

  @Test
  void anEngineGoesBackAndForthBetweenUploads() throws Exception {
    HubClient hub = new HubClient(SharedServer.http(), "");
    String name = "engine/returned";
    hub.create(name).json();
    Path start = Files.createDirectories(checkpoint()).resolve("model.safetensors");
    byte[] random = UploadedFiles.safetensors(new Tensor("w", "F32", ELEMENTS, 0));
    Files.write(start, random);
    byte[] zeros = random.clone();
    Arrays.fill(zeros, zeros.length - 4 * ELEMENTS, zeros.length, (byte) 0);
    hub.commit(name, Map.of("model.safetensors", random)).json();
    Version first = client.versions(client.model(name)).get("main");
    hub.commit(name, Map.of("model.safetensors", zeros)).json();
    ModelVersions versions = client.versions(client.model(name));
    Version second = versions.get("main");
    Running engine = new Running();
    for (Version version : List.of(first, second, first)) {
      try (EngineFolder opened = open(versions.model(version), Engine.VLLM)) {
        assertThat(engine.goTo(opened.update(version).number()))
            .containsExactly(version.equals(first) ? floats(start, "w") : all(0));
      }
    }
  }

  @Test
  void anOpenFolderTakesTheTensorsOfTheCheckpointThatReplacesItsOwn() throws IOException {
    ModelHandle model = tied("renewed");
    startWith(0, model); // without x, as an export is
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      opened.update(sealed(model, 1, "v1"));
      startWith(0, untied("renewed-apart"));
      opened.update(sealed(model, 2, "v2"));
      assertThat(floats(folder.resolve("updates/patch-000000000002.safetensors"), "0.values"))
          .hasSize(2 * ELEMENTS)
          .containsOnly(2);
      opened.update(sealed(model, 3, "v3"));
    }
    assertThat(floats(folder.resolve("updates/patch-000000000003.safetensors"), "0.values"))
        .hasSize(2 * ELEMENTS)
        .containsOnly(3);
  }

  @Test
  void nothingIsWrittenForACheckpointThatIsHalfCopiedOrOfAnotherModel() throws IOException {
    ModelHandle model = client.create(spec("waiting").build());
    startWith(0, model);
    Version version = sealed(model, 1, "v1");
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      opened.update(version);
      startWith(0, untied("waiting-other"));
      assertThatThrownBy(() -> opened.update(version)).hasMessageContaining("\"x\" is F32");
      Path file = checkpoint().resolve("model.safetensors");
      Files.write(file, Arrays.copyOf(Files.readAllBytes(file), 200));
      assertThatThrownBy(() -> opened.update(version)).isInstanceOf(IOException.class);
      startWith(3, model);
      assertThat(opened.update(version).number()).isEqualTo(2);
    }
    assertThat(new Running().goTo(2)).containsOnly(1);
  }

  @Test
  void aCheckpointMayHaveALinkThatLeadsNowhere() throws IOException {
    ModelHandle model = client.create(spec("dangling").build());
    startWith(0, model);
    Files.createSymbolicLink(checkpoint().resolve("training_args.bin"), Path.of("nowhere"));
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      assertThat(new Running().goTo(opened.update(sealed(model, 1, "v1")).number()))
          .containsOnly(1);
    }
  }
}
