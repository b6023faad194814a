package io.tensorhold.cli.compat;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.cli.Main;
import io.tensorhold.cli.Replicas;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.ColumnFormat;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.examples.LocalCluster;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import java.util.zip.ZipEntry;
import java.util.zip.ZipInputStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** What the first release wrote (compat/write-data) is read, and goes on as it would have there. */
@Tag("long")
class ReleasedDataTest {
  private static final Path RELEASE = Path.of("../../compat/03ca252");

  @TempDir private Path folder;

  private static void unzip(Path zip, Path target) throws IOException {
    try (InputStream in = Files.newInputStream(zip);
        ZipInputStream entries = new ZipInputStream(in)) {
      for (ZipEntry entry = entries.getNextEntry(); entry != null; entry = entries.getNextEntry()) {
        Path file = target.resolve(entry.getName());
        Files.createDirectories(entry.isDirectory() ? file : file.getParent());
        if (!entry.isDirectory()) {
          Files.copy(entries, file);
        }
      }
    }
  }

  /** A server on a released data directory. */
  private static LocalCluster open(String zip) throws IOException {
    LocalCluster cluster = Replicas.processes();
    unzip(RELEASE.resolve(zip), cluster.directory().resolve("server-0"));
    cluster.startServers(1, "--disk.reserve=1MiB", "--memory.budget=64MiB");
    return cluster;
  }

  private static void run(LocalCluster cluster, String... args) {
    String[] all =
        Stream.concat(Stream.of(args), Stream.of("-s", cluster.servers())).toArray(String[]::new);
    assertThat(Main.run(all)).as(String.join(" ", args)).isZero();
  }

  /** Exports what the release exported, and compares the tensors. */
  private void assertStateIs(String state, LocalCluster cluster) throws IOException {
    try (Stream<Path> files = Files.list(RELEASE.resolve(state))) {
      List<Path> released = files.toList();
      assertThat(released).hasSizeGreaterThan(8);
      assertExportsAre(released, cluster);
    }
  }

  private void assertExportsAre(List<Path> released, LocalCluster cluster) throws IOException {
    for (Path file : released) {
      String name = file.getFileName().toString();
      String model = name.substring(0, name.lastIndexOf('.'));
      Path now = folder.resolve(file.getParent().getFileName() + "-" + name);
      if (name.equals("rows.parquet")) {
        run(cluster, "export-table", "tables", model, now.toString());
      } else if (model.equals("rows") || model.equals("small")) {
        run(cluster, "export-table", "tables", model, now.toString(), "--state");
      } else {
        run(cluster, "export", model, now.toString());
      }
      assertSameTensors(file, now);
    }
  }

  private static Checkpoint open(Path file) throws IOException {
    var format = ColumnFormat.of(file);
    return format.isPresent() ? format.get().open(file) : Checkpoint.open(file);
  }

  private static void assertSameTensors(Path expected, Path actual) throws IOException {
    try (Checkpoint old = open(expected);
        Checkpoint now = open(actual)) {
      assertThat(now.tensors()).hasSameSizeAs(old.tensors());
      assertThat(now.aliases()).isEqualTo(old.aliases());
      var byName =
          now.tensors().stream().collect(Collectors.toMap(TensorEntry::name, Function.identity()));
      for (TensorEntry tensor : old.tensors()) {
        TensorEntry same = byName.get(tensor.name());
        assertThat(same).as(tensor.name()).isNotNull();
        assertThat(same.dtype()).isEqualTo(tensor.dtype());
        assertThat(same.shape()).isEqualTo(tensor.shape());
        assertThat(bytes(now, same))
            .as("%s of %s", tensor.name(), expected)
            .isEqualTo(bytes(old, tensor));
      }
    }
  }

  private static byte[] bytes(Checkpoint file, TensorEntry tensor) throws IOException {
    byte[] bytes = new byte[Math.toIntExact(tensor.bytes())];
    file.read(tensor, 0, ByteBuffer.wrap(bytes));
    return bytes;
  }

  @Test
  void dataOfAStoppedServerIsReadAndTheNextUpdatesGiveTheSameBits() throws IOException {
    try (LocalCluster cluster = open("stopped.zip");
        TensorholdClient client = Replicas.connect(cluster)) {
      assertStateIs("stopped", cluster);
      assertThat(client.loadingModel("loading").parameters()).hasSize(1);
      ReleasedData.advance(client);
      assertStateIs("killed", cluster);
    }
  }

  @Test
  void dataOfAKilledServerHasWhatWasAcknowledgedAndAnUnfinishedStepIsMadeAgain()
      throws IOException {
    try (LocalCluster cluster = open("killed.zip");
        TensorholdClient client = Replicas.connect(cluster)) {
      assertStateIs("killed", cluster);
      ModelHandle steps = client.model("steps");
      float[] before = client.pullFloats(steps.parameter("sgd"));
      long next = ReleasedData.STEPS + 1;
      ReleasedData.step(client, next, next);
      float[] after = client.pullFloats(steps.parameter("sgd"));
      assertThat(after).isEqualTo(ReleasedData.afterStep(before, (int) next));
    }
  }

  @Test
  void archiveIsRestored() throws IOException {
    Path archive = folder.resolve("archive");
    unzip(RELEASE.resolve("archive.zip"), archive);
    try (LocalCluster cluster = Replicas.processes()) {
      cluster.startServers(1, "--shards=3", "--disk.reserve=1MiB");
      run(cluster, "restore", archive.toString());
      List<Path> exports =
          Stream.of("codecs", "forked", "optimizers", "checkpointed", "steps")
              .map(model -> RELEASE.resolve("stopped", model + ".safetensors"))
              .toList();
      assertExportsAre(exports, cluster);
    }
  }
}
