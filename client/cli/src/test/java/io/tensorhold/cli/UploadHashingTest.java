package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;

import com.google.protobuf.ByteString;
import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.NextEdition;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import java.security.MessageDigest;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Commits that name a file by its SHA-256, in models whose files have no stored hashes. */
@Tag("long")
class UploadHashingTest extends Uploading {
  /** Enough for a commit to need the turn of large ones. */
  private static final int TENSORS = 3000;

  private static String tensor(int i) {
    return "model.layers." + i + ".mlp.experts.down_proj.weight";
  }

  private void create(String name, long tensorBytes) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    for (int i = 0; i < TENSORS; i++) {
      spec.addParametersBuilder().setName(tensor(i)).setDtype(DType.U8).addDims(tensorBytes);
    }
    client.create(spec.build());
  }

  private HubClient.Answer copy(String name, byte[] content) throws Exception {
    return hub.commit(name, Map.of("summary", "Copy"), List.of(HubClient.large("x.bin", content)));
  }

  @Test
  void hashingHoldsUpNoOtherLargeCommit() throws Exception {
    create("team/unhashed", 256 * MIB);
    commitBeside("team/unhashed");
  }

  @Test
  void checkingAKeptFileHoldsUpNoOtherLargeCommit() throws Exception {
    String name = created("team/listed");
    String path = "x.bin";
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    byte[] sha256 = MessageDigest.getInstance("SHA-256").digest(new byte[1]);
    spec.addParametersBuilder()
        .setName(path)
        .setDtype(DType.U8)
        .addDims(500_000L * MIB)
        .setAttachment(true);
    spec.addFilesBuilder().setName(path).setSha256(ByteString.copyFrom(sha256));
    for (int i = 0; i < TENSORS; i++) {
      spec.addParametersBuilder()
          .setName(tensor(i))
          .setDtype(DType.U8)
          .addDims(1)
          .setAttachment(true);
      spec.addFilesBuilder().setName(tensor(i));
    }
    try (NextEdition next =
        client.versions(client.model(name)).nextHashedEdition(spec.build(), null)) {
      var _ = next.publish("declared", Commit.getDefaultInstance(), null);
    }
    commitBeside(name);
  }

  /** Makes a large commit while one of another model reads a file. */
  private void commitBeside(String name) throws Exception {
    String other = created(name + "-beside");
    byte[] weights =
        safetensors(
            IntStream.range(0, TENSORS).mapToObj(i -> new Tensor(tensor(i), "F32", 1, i)).toList());
    try (ExecutorService threads = Executors.newCachedThreadPool()) {
      long before = pulledBytes();
      Future<?> hashing = threads.submit(() -> copy(name, new byte[1]));
      try {
        Replicas.until("hashing", () -> pulledBytes() > before + 8 * MIB);
        var commit = threads.submit(() -> hub.commit(other, Map.of(WEIGHTS, weights)));
        assertThat(commit.get(1, TimeUnit.MINUTES).said()).isEqualTo("200");
        assertThat(hashing).isNotDone();
      } finally {
        done("rm", name);
      }
    }
  }

  @Test
  void fileIsFoundInAModelThatWasNeverSealed() throws Exception {
    String name = "team/copied-unsealed";
    create(name, 4096);
    byte[] weights = hub.get("/" + name + "/resolve/main/" + WEIGHTS).bytes();
    assertThat(copy(name, weights).said()).isEqualTo("200");
    assertThat(hub.get("/" + name + "/resolve/main/x.bin").bytes()).isEqualTo(weights);
  }

  @Test
  void commitsAndListingsHashAVersionOnce() throws Exception {
    String name = "team/hashed-once";
    create(name, 4096);
    client.versions(client.model(name)).seal("one");
    assertThat(copy(name, new byte[1]).said()).contains("is in no commit");
    long before = pulledBytes();
    assertThat(copy(name, new byte[2]).said()).contains("is in no commit");
    assertThat(hub.get("/api/models/" + name + "/tree/one").json().findValues("lfs")).hasSize(1);
    assertThat(pulledBytes() - before).isLessThan(MIB);
  }

  private long pulledBytes() {
    return client.status(false).values().iterator().next().getPulledBytes();
  }

  @Test
  void fileThatIsTooLargeForAnAttemptIsCopiedBetweenTwo() throws Exception {
    String name = created("team/copied-large");
    byte[] content = new byte[65 * MIB];
    content[content.length - 1] = 1;
    hub.commit(name, Map.of("first.bin", content)).json();
    assertThat(copy(name, content).said()).isEqualTo("200");
    assertThat(Arrays.mismatch(hub.get("/" + name + "/resolve/main/x.bin").bytes(), content))
        .isNegative();
  }

  @Test
  void aCommitDoesNotFollowItsModelToAnotherName() throws Exception {
    Map<String, byte[]> files = Map.of("x.bin", UploadedFiles.random(64 * MIB, 1));
    String said = "200";
    try (ExecutorService threads = Executors.newCachedThreadPool()) {
      for (int attempt = 0; attempt < 4 && said.equals("200"); attempt++) { // it may end first
        String name = created("team/renamed-meanwhile-" + attempt);
        long before = pushedBytes();
        var commit = threads.submit(() -> hub.commit(name, files));
        Replicas.until("the first blocks", () -> pushedBytes() > before);
        var _ = client.rename(client.model(name), name + "-aside");
        said = commit.get(2, TimeUnit.MINUTES).said();
      }
    }
    assertThat(said).startsWith("404");
  }

  private long pushedBytes() {
    return client.status(false).values().iterator().next().getPushedBytes();
  }
}
