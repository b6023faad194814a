package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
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
    String other = created("team/beside-hashing");
    byte[] weights =
        safetensors(
            IntStream.range(0, TENSORS).mapToObj(i -> new Tensor(tensor(i), "F32", 1, i)).toList());
    try (ExecutorService threads = Executors.newCachedThreadPool()) {
      long before = pulledBytes();
      Future<?> hashing = threads.submit(() -> copy("team/unhashed", new byte[1]));
      try {
        Replicas.until("hashing", () -> pulledBytes() > before + 8 * MIB);
        var commit = threads.submit(() -> hub.commit(other, Map.of(WEIGHTS, weights)));
        assertThat(commit.get(1, TimeUnit.MINUTES).said()).isEqualTo("200");
        assertThat(hashing).isNotDone();
      } finally {
        done("rm", "team/unhashed");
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
}
