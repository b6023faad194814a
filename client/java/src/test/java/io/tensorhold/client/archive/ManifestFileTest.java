package io.tensorhold.client.archive;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestLayer;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ManifestPack;
import io.tensorhold.proto.v1.ManifestTensor;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.util.Arrays;
import java.util.Random;
import java.util.function.Consumer;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Manifests come from strangers: each rule has one that breaks it. */
class ManifestFileTest {
  private static final int BLOCK = 40 + 1024;

  private static ByteString sha(int value) {
    byte[] sha = new byte[Sha256.BYTES];
    Arrays.fill(sha, (byte) value);
    return ByteString.copyFrom(sha);
  }

  /** A tensor of four blocks, of which the second was never written. */
  private static Manifest.Builder manifest() {
    Manifest.Builder manifest = Manifest.newBuilder().setClusterId("c");
    manifest.addPacks(ManifestPack.newBuilder().setId(sha(1)).setBytes(10 * BLOCK));
    manifest.addPacks(ManifestPack.newBuilder().setId(sha(2)).setBytes(BLOCK));
    var model = manifest.addModelsBuilder();
    model.getSpecBuilder().setName("m").addParametersBuilder().setName("none").setDtype(DType.F32);
    model
        .getSpecBuilder()
        .addParametersBuilder()
        .setName("w")
        .setDtype(DType.F32)
        .setBlockElements(256)
        .addDims(4)
        .addDims(256);
    model.getSpecBuilder().getParametersBuilder(0).setBlockElements(256).addDims(0);
    model
        .addTensorsBuilder()
        .setParameter(1)
        .addAllBlocks(Arrays.asList(0, 2, 3))
        .addAllPacks(Arrays.asList(0, 1, 0))
        .addAllOffsets(Arrays.asList(9L * BLOCK, 0L, 8L * BLOCK))
        .addAllLengths(Arrays.asList(BLOCK, BLOCK, BLOCK))
        .setSha256(sha(3).concat(sha(4)).concat(sha(5)));
    return manifest;
  }

  @Test
  void manifestComesBack() throws IOException {
    Manifest manifest = manifest().build();
    assertThat(ManifestFile.read("x", ManifestFile.write("x", manifest))).isEqualTo(manifest);
    assertThat(PackReader.runs(manifest, PackReader.blocks(manifest.getModelsList())))
        .extracting(
            run -> "%s %d %d".formatted(run.pack().substring(6, 11), run.offset(), run.length()))
        .containsExactly("01/01 %d %d".formatted(8 * BLOCK, 2 * BLOCK), "02/02 0 " + BLOCK);
  }

  /** Release 0.2 wrote them so if a model was named with its versions. */
  @Test
  void modelsOfOneNameGetTheirOwn() throws IOException {
    Manifest.Builder manifest = manifest();
    String name = manifest.getModels(0).getSpec().getName();
    manifest.addModels(manifest.getModels(0)).addModels(manifest.getModels(0));
    assertThat(ManifestFile.read("x", ManifestFile.write("x", manifest.build())).getModelsList())
        .extracting(model -> model.getSpec().getName())
        .contains(name, name + ".2", name + ".3")
        .doesNotHaveDuplicates();
  }

  private static void refused(String text, Consumer<Manifest.Builder> change) throws IOException {
    Manifest.Builder manifest = manifest();
    change.accept(manifest);
    ByteBuffer bytes = ManifestFile.write("x", manifest.build());
    assertThatThrownBy(() -> ManifestFile.read("the-archive/x", bytes))
        .isInstanceOf(ArchiveException.class)
        .hasMessageStartingWith("the-archive/x: ")
        .hasMessageContaining(text);
  }

  private static void refusedTensor(String text, Consumer<ManifestTensor.Builder> change)
      throws IOException {
    refused(text, manifest -> change.accept(manifest.getModelsBuilder(0).getTensorsBuilder(0)));
  }

  @Test
  void everyPlaceThatIsNoneIsRefused() throws IOException {
    refused(
        "bytes of a pack's id: value=3",
        m -> m.getPacksBuilder(0).setId(ByteString.copyFromUtf8("../")));
    refusedTensor("position of a parameter: value=2 allowed=0..1", t -> t.setParameter(2));
    refusedTensor("position of a parameter: value=-1", t -> t.setParameter(-1));
    refused(
        "position of a parameter: value=1 allowed=2..1",
        m -> m.getModelsBuilder(0).addTensors(m.getModels(0).getTensors(0)));
    refusedTensor("number of a block: value=4 allowed=3..3", t -> t.setBlocks(2, 4));
    refusedTensor("number of a block: value=0 allowed=1..3", t -> t.setBlocks(1, 0));
    refusedTensor("packs of a tensor's blocks: value=4 allowed=3..3", t -> t.addPacks(0));
    refusedTensor("offsets of a tensor's blocks", t -> t.addOffsets(0));
    refusedTensor("lengths of a tensor's blocks", t -> t.addLengths(0));
    refusedTensor(
        "bytes of a tensor's SHA-256s: value=32 allowed=96..96", t -> t.setSha256(sha(1)));
    refusedTensor("position of a pack: value=2 allowed=0..1", t -> t.setPacks(0, 2));
    refusedTensor("bytes of a block: value=39 allowed=40..", t -> t.setLengths(0, 39));
    refusedTensor("bytes of a block: value=-1", t -> t.setLengths(0, -1));
    refusedTensor("bytes of a block: value=8388609", t -> t.setLengths(0, (8 << 20) + 1));
    refusedTensor("offset of a block: value=9577", t -> t.setOffsets(0, 9L * BLOCK + 1));
    refusedTensor("offset of a block: value=-8", t -> t.setOffsets(0, -8));
    refusedTensor(
        "offset of a block: value=9223372036854775807", t -> t.setOffsets(0, Long.MAX_VALUE));
    refused(
        "is no manifest",
        m -> m.getModelsBuilder(0).getSpecBuilder().getParametersBuilder(1).setBlockElements(7));
    refused(
        "is no manifest",
        m -> m.getModelsBuilder(0).getSpecBuilder().getParametersBuilder(1).setDims(0, 1L << 62));
  }

  @Test
  @Tag("long")
  void manifestThatWouldFillTheHeapIsRefusedBeforeItIsParsed() throws Exception {
    byte[] models = new byte[(int) (Runtime.getRuntime().maxMemory() / 80) * 2];
    for (int i = 0; i < models.length; i += 2) {
      models[i] = Manifest.MODELS_FIELD_NUMBER << 3 | 2;
    }
    ByteBuffer file = ByteBuffer.allocate(48 + models.length).order(ByteOrder.LITTLE_ENDIAN);
    file.put("THCKPT".getBytes(StandardCharsets.US_ASCII)).putShort((short) 1);
    file.putLong(models.length).put(MessageDigest.getInstance("SHA-256").digest(models));
    refusedBytes("half of this process's heap", file.put(models).flip());
  }

  @Test
  @Tag("long")
  void manifestThatCouldNotBeReadAgainNamesItsLargestModel() {
    Manifest.Builder manifest = Manifest.newBuilder();
    var large = ManifestModel.newBuilder();
    for (int i = 0; i < 50_000; i++) {
      large.getSpecBuilder().putMetadata("k" + i, "v");
    }
    ManifestModel usual = large.build();
    large.getSpecBuilder().setName("largest");
    manifest.addModels(large);
    for (long i = Runtime.getRuntime().maxMemory() >> 23; i > 0; i--) {
      manifest.addModels(usual);
    }
    assertThatThrownBy(() -> ManifestFile.requireReadable("archive", manifest.build()))
        .hasMessageContainingAll("no model is saved", "\"largest\"");
  }

  /** A chunk of rows of a table that the model has besides. */
  private static void addRows(Manifest.Builder manifest, Consumer<ManifestLayer.Builder> change) {
    var model = manifest.getModelsBuilder(0);
    model.getSpecBuilder().addParametersBuilder().setName("rows").getTableBuilder().setDim(4);
    ManifestLayer.Builder layer = ManifestLayer.newBuilder().setCheckpoints(1);
    layer.addParameters(2).addShards(9).addPacks(1).addOffsets(0).addLengths(20).setSha256(sha(6));
    change.accept(layer);
    model.setModelId(5).addLayers(layer);
  }

  private static void refusedLayer(String text, Consumer<ManifestLayer.Builder> change)
      throws IOException {
    refused(text, manifest -> addRows(manifest, change));
  }

  @Test
  void manifestsWithRowsHaveAFormatOfTheirOwnAndAreChecked() throws IOException {
    Manifest.Builder manifest = manifest();
    assertThat(ManifestFile.write("x", manifest.build()).getShort(6)).isEqualTo((short) 1);
    addRows(manifest, layer -> {});
    ByteBuffer file = ManifestFile.write("x", manifest.build());
    assertThat(file.getShort(6)).isEqualTo((short) 2);
    assertThat(ManifestFile.read("x", file)).isEqualTo(manifest.build());
    refusedLayer("shards of chunks: value=2 allowed=1..1", layer -> layer.addShards(0));
    refusedLayer("bytes of chunks' SHA-256s", layer -> layer.setSha256(sha(1).concat(sha(2))));
    refusedLayer("position of a table: value=3 allowed=0..2", layer -> layer.setParameters(0, 3));
    refusedLayer("has rows of a tensor: parameter=1", layer -> layer.setParameters(0, 1));
    refusedLayer("bytes of a block: value=12 allowed=13..", layer -> layer.setLengths(0, 12));
    refusedLayer("offset of a block", layer -> layer.setOffsets(0, BLOCK));
    refusedLayer("checkpoints of a layer: value=0", layer -> layer.setCheckpoints(0));
  }

  private static void refusedBytes(String text, ByteBuffer bytes) {
    assertThatThrownBy(() -> ManifestFile.read("x", bytes))
        .isInstanceOf(ArchiveException.class)
        .hasMessageContaining(text);
  }

  @Test
  void newerAndDamagedManifestsAreRefused() throws IOException {
    ByteBuffer good = ManifestFile.write("x", manifest().build()).order(ByteOrder.LITTLE_ENDIAN);
    refusedBytes(
        "has the format 3, known=1..2; a newer Tensorhold wrote it",
        copy(good).putShort(6, (short) 3));
    refusedBytes("is no manifest of a checkpoint", copy(good).put(0, (byte) 'X'));
    refusedBytes("is no manifest of a checkpoint", copy(good).limit(47));
    refusedBytes("bytes follow its header", copy(good).limit(good.limit() - 1));
    refusedBytes("says that 18446744073709551615 bytes", copy(good).putLong(8, -1));
    refusedBytes("is damaged", copy(good).put(good.limit() - 1, (byte) 9));
  }

  private static ByteBuffer copy(ByteBuffer bytes) {
    return ByteBuffer.allocate(bytes.limit())
        .order(ByteOrder.LITTLE_ENDIAN)
        .put(bytes.duplicate())
        .flip();
  }

  @Test
  @Tag("long")
  void damageUnderARightChecksumIsRefusedOrHarmless() throws IOException {
    byte[] message = manifest().build().toByteArray();
    Random random = new Random(7);
    for (int i = 0; i < 20_000; i++) {
      byte[] damaged = message.clone();
      for (int j = random.nextInt(1, 4); j > 0; j--) {
        damaged[random.nextInt(damaged.length)] = (byte) random.nextInt();
      }
      ByteBuffer file =
          ByteBuffer.allocate(ManifestFile.HEADER_BYTES + damaged.length)
              .order(ByteOrder.LITTLE_ENDIAN)
              .put("THCKPT".getBytes(java.nio.charset.StandardCharsets.US_ASCII))
              .putShort((short) 1)
              .putLong(damaged.length)
              .put(Sha256.of(ByteBuffer.wrap(damaged)).toBytes())
              .put(damaged)
              .flip();
      try {
        Manifest read = ManifestFile.read("x", file);
        PackReader.runs(read, PackReader.blocks(read.getModelsList()))
            .forEach(run -> assertThat(run.length()).isBetween(1, PackReader.RUN_BYTES));
      } catch (ArchiveException refused) {
        assertThat(refused).hasMessageStartingWith("x: ");
      }
    }
  }
}
