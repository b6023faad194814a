package io.tensorhold.client.checkpoint;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Random;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** SavedFilesTest holds the tensors against PyTorch's own. */
class DistributedCheckpointTest {
  @TempDir Path folder;

  @BeforeEach
  void copy() throws IOException {
    try (var files = Files.list(Path.of("src/test/saved/distributed/ranks"))) {
      for (Path file : files.toList()) {
        Files.copy(file, folder.resolve(file.getFileName()));
      }
    }
  }

  @Test
  void piecesOfChunkedTensorsAreReadFromAnyOffset() throws IOException {
    try (Checkpoint checkpoint = Checkpoint.open(folder)) {
      for (TensorEntry tensor : checkpoint.tensors()) {
        byte[] whole = Fixtures.read(checkpoint, tensor);
        for (int from = 0; from < whole.length; from++) {
          for (int to = from + 1; to <= whole.length; to += 5) {
            ByteBuffer piece = ByteBuffer.allocate(to - from);
            checkpoint.read(tensor, from, piece);
            assertThat(piece.array())
                .as("%s [%d, %d)", tensor.name(), from, to)
                .isEqualTo(Arrays.copyOfRange(whole, from, to));
          }
        }
      }
    }
  }

  @Test
  void whatTrainersSaveBesideItIsNotTheModel() throws IOException {
    Files.copy(Path.of("src/test/saved/pytorch/plain.pt"), folder.resolve("meta.pt"));
    assertThat(Fixtures.readAll(folder)).containsKey("model.rows");
  }

  @Test
  void oneFileOfARankBringsTheOthers() throws IOException {
    assertThat(Fixtures.readAll(folder.resolve("__0_0.distcp")))
        .containsOnlyKeys("model.rows", "model.columns", "model.same", "model.scalar");
  }

  @Test
  void aMissingFileOfARankIsNamed() throws IOException {
    Files.delete(folder.resolve("__1_0.distcp"));
    Fixtures.refusal(folder.resolve(".")).contains("__1_0.distcp", "does not exist");
  }

  @Test
  @Tag("long")
  void damagedMetadataIsRefusedOrReadWhole() throws IOException {
    Path file = folder.resolve(".metadata");
    byte[] good = Files.readAllBytes(file);
    Random random = new Random(27);
    int refused = 0;
    for (int i = 0; i < 3000; i++) {
      byte[] damaged = good.clone();
      for (int times = 1 + random.nextInt(3); times > 0; times--) {
        damaged[random.nextInt(damaged.length)] = (byte) random.nextInt();
      }
      Files.write(file, damaged);
      try (Checkpoint checkpoint = Checkpoint.open(folder)) {
        for (TensorEntry tensor : checkpoint.tensors()) {
          assertThat(tensor.bytes()).isLessThan(1000);
          Fixtures.read(checkpoint, tensor);
        }
      } catch (CheckpointException | java.io.UncheckedIOException e) {
        refused++;
      }
    }
    assertThat(refused).isGreaterThan(1000);
  }
}
