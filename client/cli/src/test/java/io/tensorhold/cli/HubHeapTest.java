package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.google.protobuf.ByteString;
import io.tensorhold.client.BlockPayload;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Models that are small in the catalog, and declare sizes that are expensive to serve as files. */
@ExtendWith(SharedServer.class)
@Tag("long")
class HubHeapTest {
  private static final TensorholdClient client = SharedServer.client();

  private final HubClient hub = new HubClient(SharedServer.http(), "");

  private static ParameterSpec.Builder bytes(String name, long count) {
    return ParameterSpec.newBuilder().setName(name).setDtype(DType.U8).addDims(count);
  }

  private static ModelSpec.Builder model(String name, ParameterSpec.Builder parameter) {
    return ModelSpec.newBuilder().setName(name).addParameters(parameter);
  }

  private void assertRefused(ModelSpec.Builder spec) throws Exception {
    client.create(spec.build());
    assertThat(hub.get("/api/models/" + spec.getName()).said())
        .startsWith("400")
        .contains("TENSORHOLD_HEAP");
    assertThat(hub.get("/api/models?filter=gguf&search=" + spec.getName()).json()).isEmpty();
  }

  @Test
  void ggufEntriesBeyondTheHeapAreRefused() throws Exception {
    assertRefused(model("long-entries", bytes("entries.gguf", 2_000_000_000).setAttachment(true)));
  }

  /** Their objects would take nine times the bytes that a request is charged. */
  @Test
  void ggufEntriesWithTensorsAreNotParsed() throws Exception {
    ByteBuffer entries = ByteBuffer.allocate(24).order(ByteOrder.LITTLE_ENDIAN);
    entries.putInt(0x46554747).putInt(3).putLong(240_000).putLong(0);
    ModelHandle model =
        client.create(model("listing", bytes("entries.gguf", 24).setAttachment(true)).build());
    try (Session session = client.openSession("hub")) {
      MemorySegment content = MemorySegment.ofArray(entries.array());
      var _ =
          session
              .push(model.attachments().get("entries.gguf"), Operation.ASSIGN, Codec.RAW, content)
              .join();
    }
    assertThat(hub.get("/api/models/listing").said())
        .startsWith("400")
        .contains("has 240000 tensors, the limit is 0");
  }

  @Test
  void checksumsBeyondTheHeapAreRefused() throws Exception {
    assertRefused(model("many-blocks", bytes("w", 500_000_000_000L).setBlockElements(256)));
  }

  @Test
  void metadataCountsForEachFileThatRepeatsIt() throws Exception {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName("many-headers").putMetadata("k", "x".repeat(1_000_000));
    for (int i = 0; i < 2000; i++) {
      spec.addParameters(bytes("w" + i, 2_600_000_000L).setBlockElements(524_288));
    }
    assertRefused(spec);
  }

  @Test
  void blocksCountForEachAlias() throws Exception {
    long count = 256_000_000;
    ModelSpec.Builder spec = model("many-aliases", bytes("w", count).setBlockElements(256));
    for (int i = 0; i < 1100; i++) {
      spec.addAliasesBuilder().setName("a" + i).setOf("w").addDims(count);
    }
    client.versions(client.create(spec.build())).seal("one");
    assertThat(hub.get("/api/models/many-aliases/revision/one").said())
        .startsWith("400")
        .contains("aliases");
  }

  /** Thousands of views could stall a thread that all callers share. */
  @Test
  void aCardThatIsMadeOfTensorsIsNotRead() throws Exception {
    ModelSpec.Builder spec = model("card-of-views", bytes("w", 256));
    spec.addAliasesBuilder().setName("a").setOf("w").addDims(1);
    spec.addAliasesBuilder().setName("b").setOf("w").addDims(1);
    ByteString card = ByteString.copyFromUtf8("---\ntags: [read]\n---\n");
    spec.addFilesBuilder().setName("README.md").setHead(card).addTensors("a").addTensors("b");
    spec.addFilesBuilder().setName("model.safetensors").setHead(card).addTensors("w");
    client.create(spec.build());
    var info = hub.get("/api/models/card-of-views").json();
    assertThat(info.get("siblings").toString()).contains("README.md");
    assertThat(info.get("tags").toString()).doesNotContain("read");
  }

  /** The file has 50 KB, and its blocks 600 MiB. */
  @Test
  void aListingDoesNotWaitForTheBlocksOfManySmallViews() throws Exception {
    int block = 512 << 10;
    ModelSpec.Builder spec = model("thin", bytes("w", 1200L * block).setBlockElements(block));
    var file = spec.addFilesBuilder().setName("model.safetensors");
    file.setHead(ByteString.copyFrom(new byte[50_000]));
    for (long i = 0; i < 1200; i++) {
      spec.addAliasesBuilder().setName("v" + i).setOf("w").addDims(1).setFirstElement(i * block);
      file.addTensors("v" + i);
    }
    spec.addFilesBuilder().setName("whole").setHead(file.getHead()).addTensors("w");
    client.versions(client.create(spec.build())).seal("one");
    String listed = hub.get("/api/models/thin/tree/one").json().at("/0/oid").asText();
    var download = hub.part("/thin/resolve/one/model.safetensors", 0, 1);
    client.delete("thin", false); // ends the hashing in the background
    assertThat(download.headers().firstValue("ETag")).contains('"' + listed + '"');
  }

  @Test
  void aCommitWithTooLongAMessageSealsNothing() throws Exception {
    ModelHandle model = client.create(model("wordy", bytes("w", 1)).build());
    assertThat(hub.commit("wordy", Map.of("summary", "x".repeat(20_000)), List.of()).said())
        .startsWith("400")
        .contains("value=20000");
    assertThat(client.versions(model).list()).isEmpty();
  }

  @Test
  void aLongNameCountsWithItsCopies() {
    assertThatThrownBy(() -> client.model("x".repeat(8_000_000)))
        .hasMessageContaining("the objects that a request becomes");
  }

  @Test
  void checksumsOfSeveralBatchesReachTheirBlocks() throws Exception {
    int blocks = 17_000;
    ModelHandle model =
        client.create(model("batches", bytes("w", 256L * blocks).setBlockElements(256)).build());
    byte[] last = fill(model, blocks - 1);
    assertThat(hub.get("/batches/resolve/main/model.safetensors").bytes()).endsWith(last);
  }

  @Test
  void etagOfAViewCoversOnlyItsBlocks() throws Exception {
    AliasSpec.Builder view = AliasSpec.newBuilder().setName("v").setOf("w").addDims(8);
    ModelSpec.Builder spec = model("views", bytes("w", 768).setBlockElements(256));
    spec.addParameters(bytes("between", 5_000_000_000L)); // gives the view a file of its own
    ModelHandle model = client.create(spec.addAliases(view).build());
    List<String> etags = new ArrayList<>();
    for (int block : new int[] {1, 2, 0}) {
      var _ = fill(model, block);
      String version = client.versions(model).seal("after-" + block).getName();
      String path = "/views/resolve/" + version + "/model-00003-of-00003.safetensors";
      etags.add(hub.get(path).response().headers().firstValue("ETag").orElseThrow());
    }
    assertThat(etags.get(1)).isEqualTo(etags.get(0)).isNotEqualTo(etags.get(2));
  }

  /** Assigns ones to a block of the tensor w, and returns them. */
  private static byte[] fill(ModelHandle model, int block) {
    Parameter tensor = model.parameter("w");
    byte[] ones = new byte[tensor.elementsIn(block)];
    Arrays.fill(ones, (byte) 1);
    BlockPayload payload =
        new BlockPayload(tensor, block, tensor.codec(), MemorySegment.ofArray(ones));
    try (Session session = client.openSession("hub")) {
      var _ = session.pushBlocks(model, Operation.ASSIGN, List.of(payload)).join();
    }
    return ones;
  }
}
