package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.random;
import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.TensorholdClient;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** What tests of uploads have in common: a server, its clients, and small models. */
@ExtendWith(SharedServer.class)
abstract class Uploading {
  static final String WEIGHTS = "model.safetensors";
  static final int MIB = 1 << 20;
  static final Tensor FROZEN = new Tensor("frozen", "F32", MIB / 4, 0);

  final TensorholdClient client = SharedServer.client();
  final HubClient hub = new HubClient(SharedServer.http(), "");

  @TempDir Path folder;

  static Tensor head(int seed) {
    return new Tensor("head", "F32", 4, seed);
  }

  static Map<String, byte[]> model(int seed) {
    return Map.of(WEIGHTS, safetensors(FROZEN, head(seed)), "config.json", random(seed + 1, 0));
  }

  String created(String repository) throws Exception {
    assertThat(hub.create(repository).said()).isEqualTo("200");
    return repository;
  }

  static String done(String... args) {
    List<String> all = new ArrayList<>(List.of(args));
    all.add("--servers=" + SharedServer.address());
    RanCommand ran = RanCommand.of(all.toArray(String[]::new));
    assertThat(ran.status()).as(ran.err()).isZero();
    return ran.out();
  }

  /** Of all that a repository's versions reach and nothing else does. */
  long ownBytes(String name) {
    return client.versions(client.model(name)).list().stream()
        .mapToLong(version -> client.sharedBytes().models().getOrDefault(version.getModelId(), 0L))
        .sum();
  }
}
