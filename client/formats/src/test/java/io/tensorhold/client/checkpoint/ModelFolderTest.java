package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.Fixtures.golden;
import static io.tensorhold.client.checkpoint.Fixtures.readAll;
import static io.tensorhold.client.checkpoint.Fixtures.refusal;
import static io.tensorhold.client.checkpoint.Fixtures.safetensors;
import static io.tensorhold.client.checkpoint.Fixtures.write;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class ModelFolderTest {
  private static final Path SPLIT = Path.of("src/test/saved/gguf/parts");

  @TempDir Path outer;
  private Path folder;

  @BeforeEach
  void makeFolder() throws IOException {
    folder = Files.createDirectory(outer.resolve("model"));
  }

  private void add(String... names) throws IOException {
    for (String name : names) {
      write(folder, name, tensor(name));
    }
  }

  /** A file whose one tensor has the file's name. */
  private static byte[] tensor(String name) {
    String header = "{\"" + name + "\":{\"dtype\":\"U8\",\"shape\":[1],\"data_offsets\":[0,1]}}";
    return safetensors(header, 1);
  }

  @Test
  void sliceOfATensorParallelModelIsNoModelBesideTheOthers() throws IOException {
    Path plain = Path.of("src/test/saved/pytorch/plain.pt");
    Path first = Files.copy(plain, folder.resolve("consolidated.00.pth"));
    assertThat(Fixtures.readAll(first)).isNotEmpty();
    Path second = Files.copy(plain, folder.resolve("consolidated.01.pth"));
    Fixtures.refusal(first).contains("consolidated.01.pth", "slice");
    Fixtures.refusal(second).contains("consolidated.00.pth", "slice");
  }

  @Test
  void theModelIsTheOneThatTransformersTakes() throws IOException {
    add("other.safetensors", "optimizer.pt", "training_args.bin", "rng_state_0.pth");
    assertThat(readAll(folder)).containsOnlyKeys("other.safetensors");
    add("pytorch_model.bin");
    assertThat(readAll(folder)).containsOnlyKeys("pytorch_model.bin");
    add("model.safetensors");
    assertThat(readAll(folder)).containsOnlyKeys("model.safetensors");
  }

  @Test
  void ofSeveralModelsNoneIsTakenWithoutAWord() throws IOException {
    add("model.safetensors", "model_1.safetensors");
    assertThat(refusedFolder()).contains("several models", "model_1.safetensors");
  }

  @Test
  void partsOfOneRankAreNoModel() throws IOException {
    add("bf16_zero_pp_rank_0_mp_rank_00_optim_states.pt", "pytorch_model_fsdp_1_rank0.bin");
    refusal(folder.resolve("bf16_zero_pp_rank_0_mp_rank_00_optim_states.pt")).contains("DeepSpeed");
    refusal(folder.resolve("pytorch_model_fsdp_1_rank0.bin")).contains("FULL_STATE_DICT");
    write(folder, "mp_rank_00/model_optim_rng.pt", tensor("w"));
    assertThat(readAll(folder.resolve("mp_rank_00/model_optim_rng.pt"))).hasSize(1);
    write(folder, "mp_rank_01/model_optim_rng.pt", tensor("w"));
    refusal(folder.resolve("mp_rank_00/model_optim_rng.pt")).contains("mp_rank_01");
  }

  @Test
  void whatIsLeftOutIsNamed() throws IOException {
    add("model.safetensors");
    try (Checkpoint alone = Checkpoint.open(folder)) {
      assertThat(alone.leftOut()).isEmpty();
    }
    write(folder, "modules.json", "[]".getBytes(StandardCharsets.UTF_8));
    try (FileChannel large =
        FileChannel.open(
            write(folder, "2_Dense/model.safetensors", tensor("w")), StandardOpenOption.WRITE)) {
      large.write(ByteBuffer.allocate(1), 257 << 20); // sparse
    }
    try (Checkpoint checkpoint = Checkpoint.open(folder)) {
      assertThat(checkpoint.leftOut()).isNotEmpty().allMatch(line -> line.contains("2_Dense"));
    }
    Path saved = Path.of("src/test/saved/pytorch");
    try (Checkpoint attribute = Checkpoint.open(saved.resolve("tensor-attribute.pt"));
        Checkpoint plain = Checkpoint.open(saved.resolve("plain.pt"))) {
      assertThat(attribute.leftOut()).isEmpty();
      assertThat(plain.leftOut()).isEmpty();
    }
  }

  @Test
  void folderWithoutAConfigNamesItsOtherFiles() throws IOException {
    add("model.safetensors");
    write(folder, "optimizer.bin", new byte[] {1});
    write(folder, "train.py", new byte[] {1});
    try (Checkpoint checkpoint = Checkpoint.open(folder)) {
      assertThat(checkpoint.attachments()).isEmpty();
      assertThat(checkpoint.leftOut()).containsExactly("optimizer.bin, train.py");
    }
  }

  @Test
  void whatLibrariesNeedTravelsAlong() throws IOException {
    add("model.safetensors", "2_Dense/model.safetensors", "onnx/model.safetensors");
    List<String> files =
        List.of(
            "1_Pooling/config.json",
            "LICENSE",
            "README.md",
            "additional_chat_templates/tools.jinja",
            "config.json",
            "eval/plots/loss.png",
            "modeling_own.py",
            "modules.json",
            "source.spm",
            "train.py",
            "training_args.bin");
    for (String name : files) {
      write(folder, name, name.getBytes(StandardCharsets.UTF_8));
    }
    write(folder, ".env", new byte[] {1});
    write(folder, "optimizer.pt", new byte[] {1});
    write(folder, "onnx/config.json", new byte[] {1});
    write(folder, "data/train.jsonl", new byte[11 << 20]);
    Files.createSymbolicLink(folder.resolve("elsewhere"), Path.of("pom.xml").toAbsolutePath());
    try (Checkpoint checkpoint = Checkpoint.open(folder)) {
      assertThat(checkpoint.attachments().stream().map(TensorEntry::name))
          .containsExactlyInAnyOrderElementsOf(
              Stream.concat(files.stream(), Stream.of("2_Dense/model.safetensors")).toList());
      assertThat(checkpoint.leftOut())
          .containsExactly("optimizer.pt, data/train.jsonl, onnx/, elsewhere");
      for (TensorEntry file : checkpoint.attachments()) {
        ByteBuffer read = ByteBuffer.allocate((int) file.bytes());
        checkpoint.read(file, 0, read);
        assertThat(read.array()).isEqualTo(Files.readAllBytes(folder.resolve(file.name())));
      }
    }
    Files.delete(folder.resolve("config.json")); // somebody's project, then
    Files.move(folder.resolve("modules.json"), folder.resolve("own.json"));
    try (Checkpoint checkpoint = Checkpoint.open(folder)) {
      assertThat(checkpoint.attachments().stream().map(TensorEntry::name))
          .contains("own.json")
          .doesNotContain("modeling_own.py", "README.md", "train.py");
    }
  }

  /** A pattern that backtracks takes hours for these. */
  @Test
  void offsetsWithoutAnEndAreRefused() throws IOException {
    StringBuilder header = new StringBuilder("{\"__metadata__\":{");
    header.append("\"DCP_SHARDING_INFO\":\"\\\"saved_offsets\\\":[").append("1".repeat(1 << 20));
    header.append("\"},\"w\":{\"dtype\":\"U8\",\"shape\":[1],\"data_offsets\":[0,1]}}");
    refusal(write(folder, "w.safetensors", safetensors(header.toString(), 1))).contains("slice");
  }

  @Test
  void slicesOfTensorsAreNoModel() throws IOException {
    String saved =
        "{\"__metadata__\":{\"DCP_SHARDING_INFO\":\"{\\\"w\\\":{\\\"saved_offsets\\\":[%d,0]}}\"},"
            + "\"w\":{\"dtype\":\"U8\",\"shape\":[1,1],\"data_offsets\":[0,1]}}";
    Path first =
        write(
            folder,
            "shard-00001-model-00001-of-00001.safetensors",
            safetensors(saved.formatted(0), 1));
    assertThat(readAll(first)).containsOnlyKeys("w"); // of a job with one rank
    Path second =
        write(
            folder,
            "shard-00002-model-00001-of-00001.safetensors",
            safetensors(saved.formatted(4), 1));
    refusal(first).contains("slices", "gaps");
    assertThat(refusedFolder()).contains("slices");
    refusal(Files.move(second, folder.resolve("alone.safetensors"))).contains("slice");
  }

  @ParameterizedTest
  @CsvSource({
    "layer._fsdp_wrapped_module._flat_param, 1, FULL_STATE_DICT",
    "wte.weight, 0, zero_to_fp32",
  })
  void weightsThatRanksHoldAreMissed(String name, int elements, String named) throws IOException {
    String header =
        "{\"%s\":{\"dtype\":\"U8\",\"shape\":[%d],\"data_offsets\":[0,%d]}}"
            .formatted(name, elements, elements);
    refusal(write(folder, "model.safetensors", safetensors(header, elements)))
        .contains(name, named);
  }

  @Test
  void flatParametersOfADistributedCheckpointAreRefused() throws IOException {
    Path saved = Path.of("src/test/saved/distributed/ranks");
    for (String name : ModelFolder.list(saved)) {
      String bytes = Files.readString(saved.resolve(name), StandardCharsets.ISO_8859_1);
      String renamed = bytes.replace("model.columns", "m._flat_param"); // of the same length
      Files.writeString(folder.resolve(name), renamed, StandardCharsets.ISO_8859_1);
    }
    assertThatThrownBy(() -> Checkpoint.open(folder)).hasMessageContaining("FULL_STATE_DICT");
    assertThatThrownBy(() -> Checkpoint.open(folder.resolve(".metadata")))
        .hasMessageContaining("FULL_STATE_DICT");
  }

  @Test
  void trainingStateIsNoModel() throws IOException {
    add("optimizer.bin", "scheduler.pt", "random_states_0.pkl", "._model.safetensors");
    refusal(folder).contains("state of a training run", "optimizer.bin");
    assertThat(readAll(folder.resolve("optimizer.bin"))).containsOnlyKeys("optimizer.bin");
  }

  @Test
  void partsWithoutAnIndexAreOneModel() throws IOException {
    add("w-00001-of-00002.safetensors", "w-00002-of-00002.safetensors");
    assertThat(readAll(folder)).hasSize(2);
    Path second = folder.resolve("w-00002-of-00002.safetensors");
    assertThat(readAll(second)).hasSize(2);
    try (Checkpoint alone = Checkpoint.openFile(second)) {
      assertThat(alone.tensors()).hasSize(1);
    }
    Files.delete(folder.resolve("w-00001-of-00002.safetensors"));
    refusal(folder.resolve("w-00002-of-00002.safetensors")).contains("w-00001-of-00002");
    assertThat(refusedFolder()).contains("w-00001-of-00002");
  }

  private String refusedFolder() {
    return org.assertj.core.api.Assertions.catchThrowable(() -> Checkpoint.open(folder).close())
        .getMessage();
  }

  @Test
  void anExportOfASplitGgufIsNoPartAnyMore() throws IOException {
    try (Checkpoint checkpoint = Checkpoint.open(SPLIT)) {
      TensorEntry entries = checkpoint.attachments().getFirst();
      ByteBuffer whole = ByteBuffer.allocate((int) entries.bytes());
      checkpoint.read(entries, 0, whole);
      Path file = write(folder, "entries.gguf", whole.array());
      try (Checkpoint again = Checkpoint.open(file)) {
        assertThat(again.tensors()).isEmpty();
      }
      for (int at = 0; at < whole.capacity(); at++) { // in pieces, the same
        ByteBuffer one = ByteBuffer.allocate(1);
        checkpoint.read(entries, at, one);
        assertThat(one.get(0)).as("byte %d", at).isEqualTo(whole.get(at));
      }
    }
  }

  @Test
  void aSplitGgufUnderAnotherNameIsRefused() throws IOException {
    byte[] part = Files.readAllBytes(SPLIT.resolve("tiny-00001-of-00003.gguf"));
    refusal(write(folder, "tiny.gguf", part)).contains("one of 3 parts", "00001-of-00003");
  }

  @Test
  void linksAreFollowedIntoTheBlobsOfTheCacheOnly() throws IOException {
    Path elsewhere = write(outer, "elsewhere/secret", golden("golden.safetensors"));
    Files.createSymbolicLink(folder.resolve("model.safetensors"), elsewhere);
    assertThat(refusedFolder()).contains("model.safetensors", "leaves");
    Path snapshot = Files.createDirectories(outer.resolve("cache/snapshots/1"));
    write(outer, "cache/blobs/b", golden("golden.safetensors"));
    Files.createSymbolicLink(snapshot.resolve("model.safetensors"), Path.of("../../blobs/b"));
    assertThat(readAll(snapshot)).hasSize(10);
    Files.createSymbolicLink(snapshot.resolve("config.json"), elsewhere);
    refusal(snapshot).contains("config.json", "leaves");
    refusal(outer.resolve("cache")).contains("snapshots/1");
  }

  @Test
  void anAdapterSaysOfWhat() throws IOException {
    add("adapter_model.safetensors");
    String config = "{\"r\": 8, \"base_model_name_or_path\": \"org/base\", \"x\": {\"y\": [1]}}";
    write(folder, "adapter_config.json", config.getBytes(StandardCharsets.UTF_8));
    try (Checkpoint checkpoint = Checkpoint.open(folder)) {
      assertThat(checkpoint.metadata()).containsEntry("adapter_of", "org/base");
    }
  }

  @Test
  void anIndexThatNamesItselfIsRefused() throws IOException {
    String index = "{\"weight_map\": {\"a\": \"pytorch_model.bin.index.json\"}}";
    write(folder, "pytorch_model.bin.index.json", index.getBytes(StandardCharsets.UTF_8));
    refusal(folder.resolve("pytorch_model.bin.index.json")).contains("an index");
  }

  @ParameterizedTest
  @CsvSource({
    ".metadata,.metadata",
    "zero_to_fp32.py,DeepSpeed",
    "manifest.ocdbt,Orbax",
    "saved_model.pb,TensorFlow",
    "model.ckpt.data-00000-of-00001,TensorFlow",
    "tf_model.h5,tf_model.h5",
    "checkpoint-500/model.safetensors,checkpoint-500",
    "unet/diffusion_pytorch_model.safetensors,unet",
    "zero_pp_rank_0_mp_rank_00_model_states.pt,DeepSpeed",
    "pytorch_model_fsdp_rank0.bin,FSDP",
    "weights.npz,save_file",
  })
  void foldersOfOthersAreNamed(String file, String named) throws IOException {
    for (String one : List.of(file, "README.md")) {
      write(folder, one, new byte[] {1});
    }
    assertThat(refusedFolder()).contains(named);
  }

  @ParameterizedTest
  @CsvSource({
    "weights.safetensors, model, true",
    "last.ckpt, model, true",
    "diffusion_pytorch_model.fp16.safetensors, diffusion_pytorch_model, true",
    "pytorch_model.bin, model, false",
    "model-00001-of-00001.safetensors, model, false",
    "adapter_model.bin, adapter_model, false",
    "open_clip_model.safetensors, open_clip_model, false",
    "open_clip_pytorch_model.bin, open_clip_model, false",
  })
  void weightsKeepTheNameThatTheirLibraryReadsOrAreNamed(String file, String weights, boolean named)
      throws IOException {
    add(file);
    try (Checkpoint checkpoint = Checkpoint.open(folder)) {
      assertThat(FolderLayout.of(checkpoint.metadata(), Set.of()).weights()).isEqualTo(weights);
      assertThat(checkpoint.leftOut())
          .hasSize(named ? 1 : 0)
          .allMatch(line -> line.contains(file) && line.endsWith(" " + weights + ".safetensors"));
    }
  }
}
