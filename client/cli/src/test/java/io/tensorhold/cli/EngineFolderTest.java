package io.tensorhold.cli;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.EngineFolder;
import io.tensorhold.client.EngineFolder.Engine;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsFiles;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.checkpoint.TorchWriter;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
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
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import java.util.function.LongConsumer;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** What engines have that are late, start again, or start with another checkpoint. */
@ExtendWith(SharedServer.class)
class EngineFolderTest {
  private static final int ELEMENTS = 100;
  private final TensorholdClient client = SharedServer.client();
  @TempDir private Path folder;

  /** An engine that applies patches of vLLM to the only tensor. */
  private final class Running {
    private final float[] weights;
    private int number;

    Running() throws IOException {
      weights = floats(checkpoint().resolve("model.safetensors"), "w");
    }

    float[] goTo(int target) throws IOException {
      while (number < target) {
        number++;
        Path patch = folder.resolve("updates/patch-%012d.safetensors".formatted(number));
        int[] places = new int[bytes(patch, "0.indices").remaining() / Integer.BYTES];
        bytes(patch, "0.indices").asIntBuffer().get(places);
        float[] values = floats(patch, "0.values");
        for (int i = 0; i < places.length; i++) {
          weights[places[i]] = values[i];
        }
      }
      return weights;
    }
  }

  private Path checkpoint() {
    return folder.resolve("checkpoint");
  }

  private static ByteBuffer bytes(Path file, String name) throws IOException {
    try (Checkpoint opened = Checkpoint.openFile(file)) {
      for (TensorEntry tensor : opened.tensors()) {
        if (tensor.name().equals(name)) {
          ByteBuffer bytes = ByteBuffer.allocate((int) tensor.bytes());
          opened.read(tensor, 0, bytes);
          return bytes.flip().order(ByteOrder.LITTLE_ENDIAN);
        }
      }
      return ByteBuffer.allocate(0);
    }
  }

  private static float[] floats(Path file, String name) throws IOException {
    FloatBuffer values = bytes(file, name).asFloatBuffer();
    float[] all = new float[values.remaining()];
    values.get(all);
    return all;
  }

  private static float[] all(float value) {
    float[] all = new float[ELEMENTS];
    Arrays.fill(all, value);
    return all;
  }

  private void startWith(float value, ModelHandle model) throws IOException {
    Files.createDirectories(checkpoint());
    List<TensorSpec> tensors =
        model.tensors().stream()
            .map(one -> new TensorSpec(one.name(), one.dtype(), one.shape()))
            .toList();
    Path file = checkpoint().resolve("model.safetensors");
    try (SafetensorsWriter writer = SafetensorsWriter.create(file, tensors, Map.of())) {
      ByteBuffer bytes = ByteBuffer.allocate(4 * ELEMENTS).order(ByteOrder.LITTLE_ENDIAN);
      bytes.asFloatBuffer().put(all(value));
      writer.write("w", 0, bytes);
      for (TensorSpec other : tensors.subList(1, tensors.size())) {
        writer.write(other.name(), 0, ByteBuffer.allocate(4 * (int) other.shape().elements()));
      }
      writer.finish();
    }
  }

  private static ModelSpec.Builder spec(String name) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(ELEMENTS);
    return spec;
  }

  private Version sealed(ModelHandle model, float value, String name) {
    try (Session session = client.openSession("engine")) {
      MemorySegment values = MemorySegment.ofArray(all(value));
      session.push(model.parameter("w"), Operation.ASSIGN, Codec.F32, values).join();
    }
    return client.versions(model).seal(name);
  }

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
  void updatesHaveTheTensorsThatTheExportedCheckpointHas() throws IOException {
    ModelSpec.Builder spec = spec("tied");
    spec.addAliasesBuilder().setName("head").setOf("w").addDims(ELEMENTS);
    spec.addAliasesBuilder().setName("part").setOf("w").setFirstElement(7).addDims(5);
    ModelHandle model = client.create(spec.build());
    ModelVersions versions = client.versions(model);
    sealed(model, 1, "v1");
    Files.createDirectories(checkpoint());
    new ModelExporter(versions.reader("v1"), model, bytes -> {}).write(checkpoint(), 0);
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
    new ModelExporter(versions.reader("v1"), model, bytes -> {}).write(checkpoint(), 4 * ELEMENTS);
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

  private EngineFolder open(ModelHandle model, Engine engine) throws IOException {
    return client.versions(model).engineFolder(folder.resolve("updates"), checkpoint(), engine);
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
  @Timeout(60)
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

  private ModelHandle untied(String name) {
    ModelSpec.Builder spec = spec(name);
    spec.addParametersBuilder().setName("x").setDtype(DType.F32).addDims(ELEMENTS);
    return client.create(spec.build());
  }

  private ModelHandle tied(String name) {
    ModelSpec.Builder spec = spec(name);
    spec.addAliasesBuilder().setName("x").setOf("w").addDims(ELEMENTS);
    return client.create(spec.build());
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
  void aCheckpointMayHaveALinkThatLeadsNowhere() throws IOException {
    ModelHandle model = client.create(spec("dangling").build());
    startWith(0, model);
    Files.createSymbolicLink(checkpoint().resolve("training_args.bin"), Path.of("nowhere"));
    try (EngineFolder opened = open(model, Engine.VLLM)) {
      assertThat(new Running().goTo(opened.update(sealed(model, 1, "v1")).number()))
          .containsOnly(1);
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
