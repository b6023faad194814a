package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.function.LongConsumer;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;

/** Files and commands for tests of a model's next versions. */
@ExtendWith(SharedServer.class)
abstract class NextVersionFixture {
  final TensorholdClient client = SharedServer.client();
  @TempDir Path folder;

  /** Loads a file in which every tensor is (1, 2). */
  void load(ModelHandle model, LongConsumer progress) throws IOException {
    Path file = folder.resolve("next.safetensors");
    List<TensorSpec> tensors =
        model.parameters().stream()
            .map(one -> new TensorSpec(one.name(), one.dtype(), one.shape()))
            .toList();
    try (SafetensorsWriter writer = SafetensorsWriter.create(file, tensors, Map.of())) {
      for (TensorSpec tensor : tensors) {
        ByteBuffer values = ByteBuffer.allocate(8).order(ByteOrder.LITTLE_ENDIAN);
        writer.write(tensor.name(), 0, values.putFloat(1).putFloat(2).flip());
      }
      writer.finish();
    }
    try (Checkpoint checkpoint = Checkpoint.open(file)) {
      new NextVersion(client, model, "v1").loadInPlace(client, checkpoint, progress);
    }
  }

  /** A file with the tensors t0, t1 and so on of 32 × 32 elements, each filled with one value. */
  String file(float... values) throws IOException {
    Path file = Files.createTempFile(folder, "weights", ".safetensors");
    List<TensorSpec> tensors =
        IntStream.range(0, values.length)
            .mapToObj(
                i -> new TensorSpec("t" + i, io.tensorhold.numerics.DType.F32, Shape.of(32, 32)))
            .toList();
    try (SafetensorsWriter writer = SafetensorsWriter.create(file, tensors, Map.of())) {
      for (int i = 0; i < values.length; i++) {
        ByteBuffer bytes = ByteBuffer.allocate(4096).order(ByteOrder.LITTLE_ENDIAN);
        while (bytes.hasRemaining()) {
          bytes.putFloat(values[i]);
        }
        writer.write("t" + i, 0, bytes.flip());
      }
      writer.finish();
    }
    return file.toString();
  }

  static RanCommand run(String... args) {
    return RanCommand.of(
        Stream.concat(Stream.of(args), Stream.of("-s", SharedServer.address()))
            .toArray(String[]::new));
  }

  static RanCommand done(String... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).as(ran.err()).isZero();
    return ran;
  }
}
