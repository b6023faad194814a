package io.tensorhold.client.checkpoint;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.File;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Models that are exported to one folder again and again: it has the last one, whole. */
class ShardedSafetensorsWriterTest {
  private static final List<TensorSpec> TENSORS =
      List.of(
          new TensorSpec("a", DType.U8, Shape.of(1)), new TensorSpec("b", DType.U8, Shape.of(1)));

  @TempDir private Path folder;

  /** Writes tensors that are full of a number. */
  private void export(int number, int mostBytes, List<TensorSpec> written) throws IOException {
    try (ShardedSafetensorsWriter writer =
        ShardedSafetensorsWriter.create(folder, mostBytes, TENSORS, List.of(), Map.of())) {
      for (TensorSpec tensor : written) {
        writer.write(tensor.name(), 0, ByteBuffer.wrap(new byte[] {(byte) number}));
      }
      writer.finish();
    }
  }

  private void assertHolds(int number) throws IOException {
    byte[] value = {(byte) number};
    assertThat(Fixtures.readAll(folder))
        .containsExactlyInAnyOrderEntriesOf(Map.of("a", value, "b", value));
  }

  @Test
  void exportReplacesAnEarlierOneWithOtherFiles() throws IOException {
    int number = 0;
    for (int mostBytes : new int[] {2, 1, 1, 2}) {
      export(++number, mostBytes, TENSORS);
      assertHolds(number);
    }
    assertThat(folder.resolve(SafetensorsFiles.INDEX)).doesNotExist(); // some engines prefer it
  }

  @Test
  void exportThatEndsBetweenItsPartsLeavesNoMixture() throws IOException {
    export(1, 1, TENSORS);
    try (ShardedSafetensorsWriter writer =
        ShardedSafetensorsWriter.create(folder, 1, TENSORS, List.of(), Map.of())) {
      for (TensorSpec tensor : TENSORS) {
        writer.write(tensor.name(), 0, ByteBuffer.wrap(new byte[] {2}));
      }
      assertThat(folder.toFile().listFiles((_, name) -> name.startsWith(".model-00002")))
          .singleElement()
          .matches(File::delete);
      assertThatThrownBy(writer::finish).isInstanceOf(IOException.class);
    }
    assertThatThrownBy(() -> Checkpoint.open(folder).close()).hasMessageContaining("is missing");
  }

  @Test
  void privateFileStaysPrivate() throws IOException {
    export(1, 2, TENSORS);
    Path file = folder.resolve("model.safetensors");
    Files.setPosixFilePermissions(file, PosixFilePermissions.fromString("rw-------"));
    export(2, 2, TENSORS);
    assertThat(PosixFilePermissions.toString(Files.getPosixFilePermissions(file)))
        .isEqualTo("rw-------");
  }

  @Test
  void exportThatFailsLeavesTheEarlierOne() throws IOException {
    export(1, 1, TENSORS);
    assertThatThrownBy(() -> export(2, 1, TENSORS.subList(0, 1)))
        .isInstanceOf(IllegalStateException.class);
    assertHolds(1);
  }
}
