package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.EngineFolder;
import io.tensorhold.client.EngineFolder.Engine;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.client.checkpoint.TorchWriter;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.FileTime;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** What is fetched for an engine's update, and which files it has. */
@ExtendWith(SharedServer.class)
class EngineUpdatesTest {
  private static final int ELEMENTS = 10_000;
  private final TensorholdClient client = SharedServer.client();
  private final HubClient hub = new HubClient(SharedServer.http(), "");
  private final byte[] weights =
      UploadedFiles.safetensors(
          new Tensor("frozen", "F32", ELEMENTS, 0), new Tensor("trained", "F32", 4, 1));
  @TempDir private Path checkpoint;
  @TempDir private Path updates;

  private void create(String name) throws Exception {
    hub.create(name).json();
    Files.write(checkpoint.resolve("model.safetensors"), weights);
    upload(name);
  }

  private void upload(String name) throws Exception {
    hub.commit(name, Map.of("model.safetensors", weights)).json();
  }

  private EngineFolder.Update update(String name) throws IOException {
    return update(name, updates, checkpoint, Engine.SGLANG);
  }

  private EngineFolder.Update update(String name, Path target, Path start, Engine engine)
      throws IOException {
    ModelVersions versions = client.versions(client.model(name));
    Version latest = versions.get("main");
    try (EngineFolder folder = versions.engineFolder(target, start, engine)) {
      return folder.update(latest);
    }
  }

  @Test
  void blocksThatAnUploadLeavesAsTheyAreDoNotTravel() throws Exception {
    create("engine/frozen");
    update("engine/frozen");
    weights[weights.length - 4]++;
    upload("engine/frozen");
    assertThat(update("engine/frozen").received()).isLessThan(ELEMENTS);
    assertThat(updates.resolve("weight_v000002/model.safetensors.index.json"))
        .content()
        .contains("trained")
        .doesNotContain("frozen");
  }

  @Test
  void sglangGetsAWholeModelInPlaceOfAReadOnlyCheckpoint() throws Exception {
    create("engine/protected");
    Files.setPosixFilePermissions(
        checkpoint.resolve("model.safetensors"), PosixFilePermissions.fromString("r--r--r--"));
    assertThat(update("engine/protected").whole()).contains("read-only");
    assertThat(update("engine/protected").whole()).isEmpty();
  }

  @Test
  void aWholeModelHasNoWeightsOfOtherFrameworks() throws Exception {
    create("engine/published");
    update("engine/published");
    for (String file : new String[] {"config.json", "tf_model.h5", "flax_model.msgpack"}) {
      Files.writeString(checkpoint.resolve(file), "{}");
    }
    Files.write(checkpoint.resolve("pytorch_model.bin"), weights); // so it is another checkpoint
    update("engine/published");
    assertThat(updates.resolve("weight_v000002").toFile().list())
        .containsExactlyInAnyOrder("config.json", "model.safetensors");
  }

  /** Adds a file of PyTorch to the checkpoint, in which the model's tensors are zero. */
  private Path pickled(String model, String file) throws IOException {
    List<TensorSpec> tensors =
        client.model(model).tensors().stream()
            .map(one -> new TensorSpec(one.name(), one.dtype(), one.shape()))
            .toList();
    try (TorchWriter writer = TorchWriter.create(checkpoint.resolve(file), tensors, List.of())) {
      for (TensorSpec tensor : tensors) {
        writer.write(tensor.name(), 0, ByteBuffer.allocate((int) tensor.bytes()));
      }
      writer.finish();
    }
    return checkpoint.resolve(file);
  }

  @Test
  void firstUpdateIsWholeIfEnginesLoadSafetensorsInPlaceOfWhatWasRead() throws Exception {
    String name = "engine/converted";
    create(name);
    Files.move(checkpoint.resolve("model.safetensors"), checkpoint.resolve("odd.safetensors"));
    Path file = pickled(name, "pytorch_model.bin");
    for (Engine engine : Engine.values()) {
      for (Path start : List.of(checkpoint, file)) {
        Path target = updates.resolve(engine + "-" + start.getFileName());
        assertThat(update(name, target, start, engine).whole())
            .as("%s with %s", engine, start)
            .contains(".safetensors files");
        assertThat(update(name, target, start, engine).whole()).isEmpty();
      }
    }
  }

  @Test
  void vllmGetsEveryElementIfTwoFilesOfPyTorchHaveATensor() throws Exception {
    String name = "engine/pickled";
    create(name);
    Files.delete(checkpoint.resolve("model.safetensors"));
    Files.writeString(checkpoint.resolve("training_args.bin"), "no tensors");
    pickled(name, "pytorch_model.bin");
    assertThat(update(name, updates.resolve("one"), checkpoint, Engine.VLLM).whole()).isEmpty();
    pickled(name, "pytorch_model.old.bin");
    assertThat(update(name, updates.resolve("two"), checkpoint, Engine.VLLM).whole())
        .contains("in several files");
  }

  @Test
  void tensorThatAnUploadUntiesReachesEnginesAlsoIfItsFirstUpdateFails() throws Exception {
    String name = "engine/untied";
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    spec.addParametersBuilder().setName("embedding").setDtype(DType.F32).addDims(4);
    spec.addAliasesBuilder().setName("head").setOf("embedding").addDims(4);
    ModelVersions versions = client.versions(client.create(spec.build()));
    byte[] both =
        UploadedFiles.safetensors(
            new Tensor("embedding", "F32", 4, 0), new Tensor("head", "F32", 4, 0));
    Arrays.fill(both, both.length - 32, both.length, (byte) 0);
    Files.write(checkpoint.resolve("model.safetensors"), both);
    try (EngineFolder folder = versions.engineFolder(updates, checkpoint, Engine.SGLANG)) {
      folder.update(versions.seal("v1"));
    }
    both[both.length - 1] = 1;
    hub.commit(name, Map.of("model.safetensors", both)).json();
    Path obstacle = Files.createFile(updates.resolve(".weight_version"));
    assertThatThrownBy(() -> update(name)).isInstanceOf(IOException.class);
    Files.delete(obstacle);
    update(name);
    assertThat(updates.resolve("weight_v000002/model.safetensors.index.json"))
        .content()
        .contains("head");
  }

  @Test
  void updatesForVllmDoNotLieBesideAFileThatIsItsCheckpoint() throws Exception {
    create("engine/beside");
    Path file = checkpoint.resolve("model.safetensors");
    assertThatThrownBy(() -> update("engine/beside", checkpoint, file, Engine.VLLM))
        .hasMessageContaining("name another folder");
    assertThat(checkpoint.toFile().list()).containsExactly("model.safetensors");
  }

  @Test
  void updatesOfAFormerCheckpointAreEmptyBeforeEnginesAreTold() throws Exception {
    create("engine/resized");
    ModelVersions versions = client.versions(client.model("engine/resized"));
    Version version = versions.get("main");
    try (EngineFolder folder = versions.engineFolder(updates, checkpoint, Engine.VLLM)) {
      for (int number = 1; number <= 3; number++) {
        Files.setLastModifiedTime(
            checkpoint.resolve("model.safetensors"), FileTime.fromMillis(1000L * number));
        folder.update(version);
        Path latest = updates.resolve("patch-00000000000" + number + ".safetensors");
        assertThat(Files.isSameFile(updates.resolve("patch-000000000001.safetensors"), latest))
            .isTrue();
      }
    }
  }

  @Test
  void sglangGetsAWholeModelAlsoIfTheCopyOfTheWeightsWasDeleted() throws Exception {
    create("engine/swept");
    ModelVersions versions = client.versions(client.model("engine/swept"));
    try (EngineFolder folder = versions.engineFolder(updates, checkpoint, Engine.SGLANG)) {
      folder.update(versions.get("main"));
      Path copy = Files.move(updates.resolve(".weights.safetensors"), updates.resolve("moved"));
      Files.setLastModifiedTime(checkpoint.resolve("model.safetensors"), FileTime.fromMillis(0));
      folder.update(versions.get("main"));
      assertThat(updates.resolve("weight_v000002/model.safetensors")).hasSameBinaryContentAs(copy);
    }
  }
}
