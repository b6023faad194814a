package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.zip.CRC32C;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Blocks that differ and have the same CRC-32C. */
@Tag("long")
class EqualChecksumsTest extends Uploading {
  private static final int BYTES = 3072;

  /** Zeros with the CRC's polynomial at some place, which leaves their CRC as it is. */
  private static byte[] block(int marked) {
    ByteBuffer block = ByteBuffer.allocate(BYTES).order(ByteOrder.LITTLE_ENDIAN);
    return block.putLong(16 * marked, 0x1_05ec_76f1L).array();
  }

  /** A model with the versions v1 to v3. */
  private ModelHandle sealed(String name, Durability durability) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName(name).setDurability(durability).setAllowNonfinite(true);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(BYTES / 4);
    ModelHandle model = client.create(spec.build());
    for (int i = 1; i <= 3; i++) {
      assign(model, i);
      client.versions(model).seal("v" + i);
    }
    return model;
  }

  private void assign(ModelHandle model, int marked) {
    MemorySegment values = MemorySegment.ofArray(block(marked));
    try (Session session = client.openSession("equal")) {
      var _ = session.push(model.parameter("w"), Operation.ASSIGN, Codec.F32, values).join();
    }
  }

  private HubClient.Answer weights(String name, String revision) throws Exception {
    return hub.get("/%s/resolve/%s/%s".formatted(name, revision, WEIGHTS));
  }

  private String etag(String name, String revision) throws Exception {
    return weights(name, revision).response().headers().firstValue("ETag").orElseThrow();
  }

  @ParameterizedTest
  @EnumSource(names = {"LOGGED", "CHECKPOINTED"})
  void versionsHaveOneEtagOnlyIfUnchanged(Durability durability) throws Exception {
    String name = "crc/etags-" + durability.getNumber();
    ModelHandle model = sealed(name, durability);
    assign(model, 3);
    client.versions(model).seal("again");
    assertThat(etag(name, "v3")).isEqualTo(etag(name, "again")).isNotEqualTo(etag(name, "v2"));
  }

  @Test
  void inheritedBlocksKeepTheirEtag() throws Exception {
    String name = sealed("crc/parent", Durability.LOGGED).name();
    done("fork", name + "@v2", "crc/fork");
    hub.commit(name, Map.of("notes", new byte[1])).json();
    assertThat(etag("crc/fork", "main")).isEqualTo(etag(name, "v2"));
    assertThat(etag(name, "main")).isEqualTo(etag(name, "v3")).isNotEqualTo(etag(name, "v2"));
  }

  /** The present state of a CHECKPOINTED model has checksums alone, which anybody can choose. */
  @Test
  void checksumsOfSeveralBlocksDontPassForALastWrite() throws Exception {
    ModelHandle pinned = sealed("crc/pinned", Durability.LOGGED);
    List<BlockHeader> headers = new ArrayList<>();
    client
        .versions(pinned)
        .reader("v3")
        .pullLastWrites(
            pinned,
            List.of(TensorholdClient.range(pinned.parameter("w"), 0, 1)),
            Codec.F32,
            (header, _) -> headers.add(header));
    BlockHeader block = headers.getFirst();
    ByteBuffer other = ByteBuffer.allocate(BYTES);
    other.put(withCrc(block.getCrc32C()));
    other.put(withCrc((int) block.getLastWrite().getParameterId()));
    other.put(withCrc((int) block.getLastWrite().getLogIndex()));
    ModelSpec.Builder spec =
        pinned.model().getSpec().toBuilder()
            .setName("crc/other")
            .setDurability(Durability.CHECKPOINTED);
    spec.getParametersBuilder(0).clearId().setBlockElements(BYTES / 12);
    try (Session session = client.openSession("other")) {
      var _ =
          session
              .push(
                  client.create(spec.build()).parameter("w"),
                  Operation.ASSIGN,
                  Codec.F32,
                  MemorySegment.ofArray(other.array()))
              .join();
    }
    assertThat(etag("crc/other", "main")).isNotEqualTo(etag("crc/pinned", "v3"));
  }

  /** A third of the tensor's bytes with a CRC-32C: its last 32 bits are run backwards. */
  private static byte[] withCrc(int wanted) {
    ByteBuffer block = ByteBuffer.allocate(BYTES / 3).order(ByteOrder.LITTLE_ENDIAN);
    CRC32C front = new CRC32C();
    front.update(block.array(), 0, block.limit() - 4);
    int state = ~wanted;
    for (int bit = 0; bit < 32; bit++) {
      state = state < 0 ? ((state ^ 0x82f6_3b78) << 1) | 1 : state << 1;
    }
    return block.putInt(block.limit() - 4, state ^ ~(int) front.getValue()).array();
  }

  @Test
  void digitsInCapitalsAreNoTag() throws Exception {
    String name = "crc/capitals";
    ModelHandle model = sealed(name, Durability.LOGGED);
    String digits =
        hub.get("/api/models/" + name + "/revision/v1")
            .json()
            .get("sha")
            .asText()
            .toUpperCase(Locale.ROOT);
    client.versions(model).tag("v2", digits);
    assertThat(weights(name, digits).bytes()).endsWith(block(1));
    assertThat(hub.post("/api/models/" + name + "/tag/v2", Map.of("tag", "refs/tags/v1")).said())
        .contains("no name of a tag");
    assertThat(hub.post("/api/models/" + name + "/tag/v2", Map.of("tag", "unfinished-load")).said())
        .contains("loads keep the tag");
  }

  @Test
  void digitsOfMainNameOneState() throws Exception {
    String name = "crc/main";
    ModelHandle model = sealed(name, Durability.LOGGED);
    String digits = hub.get("/api/models/" + name).json().get("sha").asText();
    assign(model, 4);
    assertThat(weights(name, digits).said()).contains("has changed since");
    assertThat(hub.get("/api/models/" + name).json().get("sha").asText()).isNotEqualTo(digits);
  }

  @Test
  void fileIsUpdatedWhateverItsVersionIsSaidToBe() throws Exception {
    ModelVersions versions = client.versions(sealed("crc/file", Durability.LOGGED));
    Path file = folder.resolve(WEIGHTS);
    for (String since : new String[] {"v1", "v2", "v3", null}) {
      Files.write(file, weights("crc/file", "v1").bytes());
      var _ = versions.update(file, since, "v3", _ -> {});
      assertThat(Files.readAllBytes(file)).as("since %s", since).endsWith(block(3));
      assertThat(versions.update(file, since, "v3", _ -> {}).blocks()).isZero();
    }
  }
}
