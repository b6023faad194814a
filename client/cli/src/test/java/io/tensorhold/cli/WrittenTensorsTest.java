package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.NewModel;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.lang.foreign.Arena;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.channels.WritableByteChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Commands write a tensor to a file whole, or not at all. */
@ExtendWith(SharedServer.class)
class WrittenTensorsTest {
  private static final String TEMPLATE = "../formats/src/test/saved/onnx/constant.onnx";

  @TempDir private Path folder;

  @ParameterizedTest
  @CsvSource({"F32, 0, true", "F32, 1, false", "F64, 0, false", "I32, 0, false"})
  void templateTakesOnlyTensorsOfItsDtypeAndSize(DType dtype, int more, boolean fits)
      throws IOException {
    String name = dtype + "-" + more;
    NewModel model = new NewModel(name);
    try (Checkpoint template = Checkpoint.open(Path.of(TEMPLATE))) {
      for (TensorEntry tensor : template.tensors()) {
        DType stored = tensor.dtype() == DType.F32 ? dtype : tensor.dtype();
        model.tensor(
            tensor.name(), stored, Codec.nativeOf(stored), tensor.shape().elements() + more);
      }
    }
    SharedServer.client().create(model);
    Path file = folder.resolve("filled.onnx");
    RanCommand export =
        RanCommand.of(
            "export", name, file.toString(), "--template", TEMPLATE, "-s", SharedServer.address());
    assertThat(export.status() == 0).as(export.err()).isEqualTo(fits);
    assertThat(export.err().contains("in the template")).isEqualTo(!fits);
    assertThat(Files.exists(file)).isEqualTo(fits);
  }

  @Test
  void pullWritesMoreThanABufferHolds() throws IOException {
    long bytes = (1L << 31) + 5;
    Counter written = new Counter();
    try (Arena arena = Arena.ofConfined();
        RandomAccessFile sparse = new RandomAccessFile(folder.resolve("zeros").toFile(), "rw")) {
      sparse.setLength(bytes);
      PullCommand.write(
          sparse.getChannel().map(FileChannel.MapMode.READ_ONLY, 0, bytes, arena), written);
    }
    assertThat(written.bytes).isEqualTo(bytes);
  }

  /** Takes a part of each buffer, without reading it. */
  private static final class Counter implements WritableByteChannel {
    private long bytes;

    @Override
    public int write(ByteBuffer source) {
      int taken = Math.min(source.remaining(), 1_000_000);
      source.position(source.position() + taken);
      bytes += taken;
      return taken;
    }

    @Override
    public boolean isOpen() {
      return true;
    }

    @Override
    public void close() {}
  }
}
