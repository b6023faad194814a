package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowableOfType;

import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletionException;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** One bit of one block changes on the disk of a lone server, which is pushed to then. */
@Tag("long")
class DamagedBlockTest {
  private static final int ELEMENTS = 4096;

  @TempDir private Path data;

  private static MemorySegment all(float value) {
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, value);
    return MemorySegment.ofArray(values);
  }

  private LocalServer start() throws IOException {
    return new LocalServer(data, "16MiB", "1MiB", 1);
  }

  /** Changes a bit of the block that is full of a value. */
  private void damage(float value) throws IOException {
    MemorySegment run = all(value).asSlice(0, 64);
    List<Path> files;
    try (Stream<Path> stored = Files.list(data.resolve("shards/000/db"))) {
      files = stored.filter(file -> file.toString().endsWith(".sst")).toList();
    }
    int damaged = 0;
    for (Path file : files) {
      MemorySegment content = MemorySegment.ofArray(Files.readAllBytes(file));
      for (long at = 0; at + run.byteSize() <= content.byteSize(); at++) {
        if (content.asSlice(at, run.byteSize()).mismatch(run) < 0) {
          content.set(ValueLayout.JAVA_BYTE, at + 100, (byte) 1);
          Files.write(file, content.toArray(ValueLayout.JAVA_BYTE));
          damaged++;
          break;
        }
      }
    }
    assertThat(damaged).isEqualTo(1);
  }

  @Test
  void othersAreServedAsBeforeAlsoAfterARestart() throws Exception {
    try (LocalServer server = start();
        TensorholdClient client = server.connect();
        Session session = client.openSession("before")) {
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("m");
      for (int i = 0; i < 3; i++) {
        spec.addParameters(
            ParameterSpec.newBuilder().setName("w" + i).setDtype(DType.F32).addDims(ELEMENTS));
      }
      client.create(spec.build());
      for (int i = 0; i < 3; i++) {
        Parameter w = client.model("m").parameter("w" + i);
        session.push(w, Operation.ASSIGN, Codec.F32, all(101 + i)).join();
      }
    }
    damage(102);
    for (int start = 1; start <= 2; start++) {
      try (LocalServer server = start();
          TensorholdClient client = server.connect();
          Session session = client.openSession("start " + start)) {
        Parameter damaged = client.model("m").parameter("w1");
        CompletionException failure =
            catchThrowableOfType(
                CompletionException.class,
                () -> session.push(damaged, Operation.ADD, Codec.F32, all(1)).join());
        assertThat(failure.getCause())
            .isInstanceOfSatisfying(
                TensorholdException.class, e -> assertThat(e.reason()).isEqualTo("CHECKSUM"));
        Parameter whole = client.model("m").parameter("w0");
        session.push(whole, Operation.ADD, Codec.F32, all(1)).join();
        assertThat(client.pullFloats(whole)).containsOnly(101 + start);
        assertThat(client.pullFloats(client.model("m").parameter("w2"))).containsOnly(103);
        if (start == 1) {
          RanCommand status = RanCommand.of("status", "--servers", server.address());
          assertThat(status.status()).isNotZero();
          assertThat(status.out()).contains("no other replica can repair the damaged file");
        }
      }
    }
  }
}
