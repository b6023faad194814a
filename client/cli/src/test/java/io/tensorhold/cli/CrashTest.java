package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatCode;

import com.google.protobuf.CodedInputStream;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Arrays;
import java.util.Comparator;
import java.util.Random;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Servers as processes, killed with -9 while pushes stream. */
@Timeout(600)
@Tag("long")
class CrashTest {
  private static final int ROUNDS = LongRuns.times(2, 100);
  private static final int ELEMENTS = 3000;
  private static final String[] FLAGS = {
    "--shards=2",
    "--memory.budget=64MiB",
    "--raft.flush-log-bytes=7MiB",
    "--raft.payloads=" + System.getProperty("tensorhold.payloads", "beside")
  };

  /** So many that a push of them may lie in shared memory, as smaller ones do not. */
  private static final int MANY = 1 << 16;

  private static Parameter counter(TensorholdClient client, String name, int elements) {
    return client
        .create(
            ModelSpec.newBuilder()
                .setName(name)
                .addParameters(
                    ParameterSpec.newBuilder()
                        .setName("c")
                        .setDtype(DType.F32)
                        .addDims(elements)
                        .setBlockElements(Math.max(256, elements / 16)))
                .build())
        .parameter("c");
  }

  @Test
  void everyAcknowledgedPushIsThereOnceAfterKillsAtAnyMoment() throws Exception {
    long seed = System.nanoTime();
    Random random = new Random(seed);
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, FLAGS);
      try (TensorholdClient client = Replicas.connect(processes);
          TensorholdClient other = Replicas.connect(processes)) {
        Parameter few = counter(client, "few", ELEMENTS);
        Parameter many = counter(other, "many", MANY);
        PushStream small = new PushStream(client, few);
        PushStream large = new PushStream(other, many);
        for (int round = 0; round < ROUNDS; round++) {
          Replicas.until("shared memory", () -> !SharedMemoryTest.mappedByServer().isEmpty());
          long before = small.acked.get();
          long more = 1L + random.nextInt(50);
          Replicas.until("acknowledgements", () -> small.acked.get() > before + more);
          processes.kill(0);
          processes.restart(0, FLAGS);
        }
        small.close();
        large.close();
        assertThat(small.acked.get()).isEqualTo(small.sent.get());
        assertThat(large.acked.get()).isEqualTo(large.sent.get());
        assertThat(client.pullFloats(few))
            .as("seed %d", seed)
            .containsOnly((float) small.sent.get());
        assertThat(other.pullFloats(many))
            .as("seed %d", seed)
            .containsOnly((float) large.sent.get());
      }
    }
  }

  @Test
  void tornLastRecordIsTruncatedAndDamageInTheLogIsRefused() throws Exception {
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=1", "--memory.budget=64MiB");
      long sent;
      try (TensorholdClient client = Replicas.connect(processes)) {
        Parameter counter = counter(client, "counters", ELEMENTS);
        PushStream stream = new PushStream(client, counter);
        Replicas.until("acknowledgements", () -> stream.acked.get() > 30);
        stream.close();
        sent = stream.sent.get();
        processes.kill(0);
        Path segment = openSegment(processes);
        byte[] torn = new byte[700];
        Arrays.fill(torn, (byte) 0x55);
        torn[0] = (byte) 0xb8; // a record of 3000 bytes, of which 698 were written
        torn[1] = 0x17;
        write(segment, writtenBytes(segment), torn);
        processes.restart(0, "--memory.budget=64MiB");
        assertThatCode(() -> client.pullFloats(counter))
            .withFailMessage(() -> "the server did not come back:\n" + Replicas.log(processes, 0))
            .doesNotThrowAnyException();
        assertThat(client.pullFloats(counter)).containsOnly((float) sent);
        assertThat(processes.log(0)).contains("where a record was half-written");
      }
      processes.kill(0);
      Path segment = openSegment(processes);
      write(segment, 1000, new byte[] {0x66, 0x66});
      processes.restart(0, "--memory.budget=64MiB");
      Replicas.until("the refusal", () -> !processes.alive(0));
      assertThat(processes.log(0)).contains(segment + " is damaged at byte ");
    }
  }

  /** The segment that the shard's log was writing to. */
  private static Path openSegment(LocalCluster processes) throws IOException {
    try (java.util.stream.Stream<Path> files =
        Files.walk(processes.directory().resolve("server-0/raft"))) {
      return files
          .filter(file -> String.valueOf(file.getFileName()).startsWith("log_inprogress_"))
          .max(Comparator.comparingLong(CrashTest::writtenBytes))
          .orElseThrow();
    }
  }

  /** End of a segment's records. Not where its zeros begin: one checksum in 256 ends with one. */
  private static long writtenBytes(Path file) {
    try {
      CodedInputStream records = CodedInputStream.newInstance(Files.readAllBytes(file));
      records.skipRawBytes("RaftLog1".length());
      int end = records.getTotalBytesRead();
      for (int length; !records.isAtEnd() && (length = records.readRawVarint32()) > 0; ) {
        records.skipRawBytes(length + Integer.BYTES);
        end = records.getTotalBytesRead();
      }
      return end;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  private static void write(Path file, long at, byte[] bytes) throws IOException {
    try (FileChannel channel = FileChannel.open(file, StandardOpenOption.WRITE)) {
      channel.write(ByteBuffer.wrap(bytes), at);
    }
  }
}
