package io.tensorhold.cli;

import static io.tensorhold.cli.UploadedFiles.assertSame;
import static io.tensorhold.cli.UploadedFiles.random;
import static io.tensorhold.cli.UploadedFiles.safetensors;
import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.UploadedFiles.Tensor;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Version;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfSystemProperty;
import org.junit.jupiter.api.io.TempDir;

/** Random lives of a repository, beside a map of files for each commit. */
@Tag("long")
class UploadHistoriesTest {
  private static final List<String> OTHERS =
      List.of("README.md", "config.json", "a/b/c.bin", "a/model.safetensors", ".gitattributes");
  private static final List<String> PARTS =
      List.of("model-00001-of-00002.safetensors", "model-00002-of-00002.safetensors");
  private static final List<String> WHOLE =
      List.of("model.safetensors", "adapter_model.safetensors");

  @TempDir private Path data;

  @Test
  void everyCommitKeepsItsFiles() throws Exception {
    live(1, 40);
  }

  @Test
  @EnabledIfSystemProperty(named = "histories", matches = "[0-9]+", disabledReason = "minutes each")
  void everyCommitKeepsItsFilesInLongLives() throws Exception {
    for (int seed = 2; seed < 2 + Integer.getInteger("histories"); seed++) {
      live(seed, 120);
    }
  }

  private void live(long seed, int events) throws Exception {
    Path folder = data.resolve("server" + seed);
    History history = new History(seed);
    for (int start = 0; start < 2; start++) {
      try (LocalServer server = new LocalServer(folder, "64MiB", "1MiB", 2);
          TensorholdClient client = server.connect()) {
        HubClient hub = new HubClient(server.http(), "");
        if (start == 0) {
          hub.create(history.name).json();
        }
        for (int i = 0; i < events / 2; i++) {
          history.next(hub, client);
        }
        awaitFreed(client);
        history.check(hub, client);
        if (start == 1) {
          history.checkExports(server.address(), data);
          assertThat(UploadedFiles.in(folder.resolve("tensorhold.uploads"))).isEmpty();
          client.delete(history.name, false);
          awaitFreed(client);
          assertThat(client.sharedBytes().stored()).isZero();
        }
      }
    }
  }

  private static void awaitFreed(TensorholdClient client) {
    Replicas.until("what is deleted to be freed", () -> client.sharedBytes().unreached() == 0);
  }

  private static final class History {
    private final long seed;
    private final Random random;
    private final Map<String, Map<String, byte[]>> commits = new LinkedHashMap<>();
    private String name = "team/0";
    private String main = "";

    History(long seed) {
      this.seed = seed;
      this.random = new Random(seed);
    }

    private <T> T any(List<T> all) {
      return all.get(random.nextInt(all.size()));
    }

    void next(HubClient hub, TensorholdClient client) throws Exception {
      ModelVersions versions = client.versions(client.model(name));
      String some = commits.isEmpty() ? "" : any(List.copyOf(commits.keySet()));
      switch (commits.size() < 2 ? -1 : random.nextInt(14)) {
        case 0 -> main = versions.tag(some, "main").getName();
        case 1, 2 -> {
          if (!some.equals(main)) {
            versions.delete(some);
            commits.remove(some);
          }
        }
        case 3 -> name = client.rename(client.model(name), name + "0").name();
        default -> commit(hub, versions);
      }
      assertSame("seed %d, main".formatted(seed), hub.download(name, "main"), commits.get(main));
    }

    private void commit(HubClient hub, ModelVersions versions) throws Exception {
      Map<String, byte[]> files = new TreeMap<>(commits.getOrDefault(main, Map.of()));
      List<String> deleted = files.keySet().stream().filter(_ -> random.nextInt(8) == 0).toList();
      Map<String, byte[]> added = new TreeMap<>();
      for (int i = random.nextInt(3); i >= 0; i--) {
        switch (random.nextInt(5)) {
          case 0 -> added.put(any(WHOLE), weights(""));
          case 1 -> {
            String part = any(PARTS);
            added.put(part, weights(part));
          }
          case 2 ->
              added.put(
                  "model.safetensors.index.json",
                  UploadedFiles.index(
                      PARTS.subList(random.nextInt(2), 2), part -> part + "frozen"));
          default ->
              added.put(any(OTHERS), random(any(List.of(0, 7, 2000, 300_000)), random.nextInt(2)));
        }
      }
      hub.commit(name, added, deleted.toArray(String[]::new)).json();
      boolean repeats =
          added.keySet().containsAll(deleted)
              && added.keySet().stream()
                  .allMatch(one -> Arrays.equals(added.get(one), files.get(one)));
      files.keySet().removeAll(deleted);
      files.putAll(added);
      main = versions.tags().get("main").getName();
      assertThat(commits.put(main, files) != null).as("main has stayed").isEqualTo(repeats);
    }

    /** Few names, shapes and values, so that they come again. */
    private byte[] weights(String prefix) {
      List<Tensor> tensors = new ArrayList<>(List.of(new Tensor(prefix + "frozen", "F32", 600, 0)));
      for (String tensor : List.of("z", "b", "m")) {
        if (random.nextInt(5) > 0) {
          String dtype = any(List.of("BF16", "BF16", "BF16", "F16", "I64"));
          int elements = any(List.of(0, 1, 270_000, 270_000));
          tensors.add(new Tensor(prefix + tensor, dtype, elements, random.nextInt(2)));
        }
      }
      return safetensors(tensors);
    }

    void check(HubClient hub, TensorholdClient client) throws Exception {
      assertThat(client.list("", true)).singleElement().matches(m -> m.getName().equals(name));
      assertThat(client.versions(client.model(name)).list())
          .extracting(Version::getName)
          .containsExactlyElementsOf(commits.keySet());
      for (Map.Entry<String, Map<String, byte[]>> commit : commits.entrySet()) {
        String what = "seed %d, %s".formatted(seed, commit.getKey());
        assertSame(what, hub.download(name, commit.getKey()), commit.getValue());
      }
    }

    void checkExports(String server, Path folder) throws Exception {
      for (Map.Entry<String, Map<String, byte[]>> commit : commits.entrySet()) {
        Path copy = Files.createTempDirectory(folder, "export");
        RanCommand export =
            RanCommand.of("export", name + "@" + commit.getKey(), copy.toString(), "-s", server);
        assertThat(export.status()).as(export.err()).isZero();
        assertSame("export of " + commit.getKey(), UploadedFiles.in(copy), commit.getValue());
      }
    }
  }
}
