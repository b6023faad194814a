package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowableOfType;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ServerStatus;
import java.nio.file.Path;
import java.util.List;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Whatever the catalog is asked, the next start finds a log and a memory that it can live with. */
@Timeout(300)
@Tag("long")
class CatalogLimitsTest {
  private static final int MIB = 1 << 20;

  private static ModelSpec spec(String name, int metadata) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
    return spec.putMetadata("text", "x".repeat(metadata)).build();
  }

  private static String refusal(ThrowingCallable call) {
    return catchThrowableOfType(TensorholdException.class, call).reason();
  }

  /** Ratis reads no entry that is as long as a message may be. */
  @Test
  void serverStartsAgainAfterNamesAsLongAsAMessage(@TempDir Path data) throws Exception {
    String name = "v".repeat(8 * MIB - 100);
    try (LocalServer server = LocalServer.withCatalog(data, "");
        TensorholdClient client = server.connect()) {
      ModelHandle model = client.create(spec("m", 10));
      List<ThrowingCallable> calls =
          List.of(
              () -> client.removeServer(name),
              () -> client.drainServer(name, false),
              () -> client.delete(name, false),
              () -> client.pauseEviction(name, true),
              () -> client.versions(model).delete(name));
      assertThat(calls).allSatisfy(call -> assertThat(refusal(call)).isEqualTo("LIMIT"));
    }
    try (LocalServer server = LocalServer.withCatalog(data, "");
        TensorholdClient client = server.connect()) {
      assertThat(client.model("m").name()).isEqualTo("m");
    }
  }

  @Test
  void filesOfAModelAreLimitedInNumber(@TempDir Path data) throws Exception {
    ModelSpec.Builder spec = spec("m", 10).toBuilder();
    for (int i = 0; i <= 100_000; i++) {
      spec.addFilesBuilder().setName("f" + i);
    }
    try (LocalServer server = LocalServer.withCatalog(data, "");
        TensorholdClient client = server.connect()) {
      assertThat(refusal(() -> client.create(spec.build()))).isEqualTo("LIMIT");
    }
  }

  @Test
  void tagsLeaveMemoryForWorkersAndBackups(@TempDir Path data) throws Exception {
    try (LocalServer server = LocalServer.withCatalog(data, "1MiB");
        TensorholdClient client = server.connect()) {
      var versions = client.versions(client.create(spec("m", 900_000)));
      versions.seal("v");
      ThrowingCallable fill =
          () -> {
            for (int i = 0; i < 1000; i++) {
              versions.tag("v", "t" + i);
            }
          };
      assertThat(refusal(fill)).isEqualTo("LIMIT");

      versions.seal("checkpoint-" + "0".repeat(32));
      try (Worker worker = client.joinModel("m", new JoinOptions(null, 0))) {
        assertThat(worker.rank()).isZero();
      }
    }
  }

  @Test
  void modelsTogetherTakeNoMoreThanTheirMemory(@TempDir Path data) throws Exception {
    int most = 4;
    try (LocalServer server = LocalServer.withCatalog(data, "5MiB");
        TensorholdClient client = server.connect()) {
      for (int i = 0; i < most; i++) {
        client.create(spec("m" + i, MIB - 10));
      }
      assertThat(refusal(() -> client.create(spec("more", MIB - 10)))).isEqualTo("LIMIT");
      assertThat(client.list("", false)).hasSize(most);
      try (Worker worker =
          client.joinModel("m0", new JoinOptions(null, 0))) { // what is there can be trained
        assertThat(worker.rank()).isZero();
      }
      ServerStatus status = client.status(false).values().iterator().next();
      assertThat(status.getCatalogBytes()).isBetween((long) most * MIB, status.getCatalogLimit());
    }
    try (LocalServer server = LocalServer.withCatalog(data, "2MiB"); // less than there is
        TensorholdClient client = server.connect()) {
      assertThat(client.model("m3").model().getSpec().getMetadataMap())
          .containsEntry("text", "x".repeat(MIB - 10));
      assertThat(refusal(() -> client.create(spec("more", 10)))).isEqualTo("LIMIT");
      for (int i = 1; i < most; i++) {
        client.delete("m" + i, false);
      }
      Replicas.until(
          "the memory of deleted models",
          () -> client.status(false).values().iterator().next().getCatalogBytes() <= 2 * MIB);
      client.create(spec("more", 10));
    }
  }
}
