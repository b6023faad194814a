package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletionException;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** What a server sends says its checksum, so that a bit which flips on its way is found. */
@Timeout(600)
@Tag("long")
class DamagedWireTest {
  private static final byte FILL = 0x3a;
  private static final float VALUE = Float.intBitsToFloat(0x3a3a3a3a);
  private static final int ELEMENTS = 5000;

  private volatile boolean flipping;

  @Test
  void valuesThatAreDamagedOnTheirWayAreRefused(@TempDir Path data) throws IOException {
    try (ServerSocket wire = new ServerSocket(0)) {
      String address = "127.0.0.1:" + wire.getLocalPort();
      try (LocalServer server = LocalServer.behind(address, data)) {
        Thread.ofVirtual().start(() -> forward(wire, server.address()));
        ClientOptions options =
            new ClientOptions(List.of(address)).withDeadline(Duration.ofSeconds(10));
        try (TensorholdClient client = TensorholdClient.connect(options);
            Worker worker = worker(client)) {
          Parameter w = worker.model().parameter("w");
          float[] values = client.pullFloats(w);
          assertThat(values).containsOnly(VALUE);
          MemorySegment zeros = MemorySegment.ofArray(new float[ELEMENTS]);
          flipping = true;
          assertThatThrownBy(() -> client.pullFloats(w)).satisfies(DamagedWireTest::damaged);
          assertThatThrownBy(
                  () ->
                      worker
                          .stepAndPull(
                              1, Map.of(w, zeros), Map.of(w, MemorySegment.ofArray(values)))
                          .join())
              .satisfies(DamagedWireTest::damaged);
          flipping = false;
          worker.stepAndPull(1, Map.of(w, zeros), Map.of(w, MemorySegment.ofArray(values))).join();
          assertThat(values).containsOnly(VALUE);
        }
      }
    }
  }

  private static Worker worker(TensorholdClient client) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder()
            .setName("m")
            .addParameters(
                ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(ELEMENTS));
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    Parameter w = client.create(spec.build()).parameter("w");
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, VALUE);
    client
        .openSession("start")
        .push(w, Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values))
        .join();
    return client.joinModel("m", new JoinOptions(0, 0));
  }

  private static void damaged(Throwable failure) {
    Throwable cause = failure instanceof CompletionException ? failure.getCause() : failure;
    assertThat(cause)
        .isInstanceOfSatisfying(
            TensorholdException.class, e -> assertThat(e.reason()).isEqualTo("CHECKSUM"));
  }

  /** Passes bytes on, both ways. */
  private void forward(ServerSocket wire, String address) {
    int port = Integer.parseInt(address.substring(address.indexOf(':') + 1));
    try {
      while (true) {
        Socket client = wire.accept();
        Socket server = new Socket(InetAddress.getLoopbackAddress(), port);
        Thread.ofVirtual().start(() -> copy(client, server, false));
        Thread.ofVirtual().start(() -> copy(server, client, true));
      }
    } catch (IOException closed) {
      // The test has ended.
    }
  }

  private void copy(Socket from, Socket to, boolean answers) {
    byte[] buffer = new byte[1 << 16];
    try (from;
        to) {
      InputStream in = from.getInputStream();
      OutputStream out = to.getOutputStream();
      for (int n = in.read(buffer); n >= 0; n = in.read(buffer)) {
        if (answers && flipping) {
          flip(buffer, n);
        }
        out.write(buffer, 0, n);
      }
    } catch (IOException closed) {
      // The other side is closed, too.
    }
  }

  /** Flips a bit in the middle of values, if there are any. */
  private static void flip(byte[] buffer, int n) {
    int run = 0;
    for (int i = 0; i < n; i++) {
      run = buffer[i] == FILL ? run + 1 : 0;
      if (run == 64) {
        buffer[i] ^= 4;
        return;
      }
    }
  }
}
