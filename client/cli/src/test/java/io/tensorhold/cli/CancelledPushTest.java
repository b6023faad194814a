package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.PushResult;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Operation;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A push that is cancelled while the transport still has to send it. */
@Timeout(300)
@Tag("long")
class CancelledPushTest {
  /** Some MiB: the buffers of sockets don't take all, and what a shard gets is sent at once. */
  private static final int ELEMENTS = 7 << 18;

  /** Enough for each shard to have one. */
  private static final int SMALL_TENSORS = 16;

  private static final Duration DEADLINE = Duration.ofSeconds(60);

  /** Nothing is passed on until it is open. */
  private volatile CountDownLatch jam = new CountDownLatch(0);

  /** Pushes a value to all small tensors. */
  private interface SmallPush {
    CompletableFuture<?> push(Session session, ModelHandle model, float value);
  }

  @Test
  void pushesBehindItAreSentAgain(@TempDir Path data) throws Exception {
    assertThat(afterCancelled(data, CancelledPushTest::pushSmall)).containsExactly(2);
  }

  /** It takes another stream, which waits for that of the cancelled push. */
  @Test
  void stepThatPullsIsSentBehindIt(@TempDir Path data) throws Exception {
    assertThat(afterCancelled(data, CancelledPushTest::stepSmall)).containsExactly(-3);
  }

  /** A small tensor after a push of 1, and one of 2 behind a large push that is cancelled. */
  private float[] afterCancelled(Path data, SmallPush small) throws Exception {
    try (ServerSocket wire = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
      wire.setReceiveBufferSize(1 << 16);
      String address = "127.0.0.1:" + wire.getLocalPort();
      try (LocalServer server = LocalServer.behind(address, data);
          TensorholdClient client = connect(wire, server, address)) {
        NewModel spec =
            new NewModel("m").tensor("large", ELEMENTS).optimizer("sgd", Map.of("lr", 1.0));
        for (int i = 0; i < SMALL_TENSORS; i++) {
          spec.tensor("small" + i, 1);
        }
        ModelHandle model = client.create(spec);
        try (Arena memory = Arena.ofShared();
            Session session = client.openSession("s")) {
          pushSmall(session, model, 0).join(); // these open the streams
          small.push(session, model, 1).join();
          jam = new CountDownLatch(1);
          MemorySegment values = memory.allocate(4L * ELEMENTS); // is sent without being copied
          CompletableFuture<PushResult> large = push(session, model.parameter("large"), values);
          CompletableFuture<?> behind = small.push(session, model, 2);
          large.cancel(true);
          jam.countDown();
          behind.join();
        }
        return client.pullFloats(model.parameter("small0"));
      }
    }
  }

  private static CompletableFuture<Void> pushSmall(
      Session session, ModelHandle model, float value) {
    MemorySegment values = MemorySegment.ofArray(new float[] {value});
    return CompletableFuture.allOf(
        IntStream.range(0, SMALL_TENSORS)
            .mapToObj(i -> push(session, model.parameter("small" + i), values))
            .toArray(CompletableFuture[]::new));
  }

  private static CompletableFuture<?> stepSmall(Session session, ModelHandle model, float value) {
    Map<Parameter, MemorySegment> gradients = new HashMap<>();
    for (int i = 0; i < SMALL_TENSORS; i++) {
      gradients.put(model.parameter("small" + i), MemorySegment.ofArray(new float[] {value}));
    }
    return session.stepAndPull(model, 1, 0, gradients, Map.of());
  }

  private TensorholdClient connect(ServerSocket wire, LocalServer server, String address) {
    Thread.ofVirtual().start(() -> forward(wire, server.address()));
    return TensorholdClient.connect(new ClientOptions(List.of(address)).withDeadline(DEADLINE));
  }

  private static CompletableFuture<PushResult> push(
      Session session, Parameter parameter, MemorySegment values) {
    return session.push(parameter, Operation.ASSIGN, Codec.F32, values);
  }

  /** Passes bytes on, both ways. */
  private void forward(ServerSocket wire, String address) {
    int port = Integer.parseInt(address.substring(address.indexOf(':') + 1));
    try {
      while (true) {
        Socket client = wire.accept();
        Socket server = new Socket(InetAddress.getLoopbackAddress(), port);
        Thread.ofVirtual().start(() -> copy(client, server));
        Thread.ofVirtual().start(() -> copy(server, client));
      }
    } catch (IOException closed) {
      // The test has ended.
    }
  }

  private void copy(Socket from, Socket to) {
    byte[] buffer = new byte[1 << 16];
    try (from;
        to) {
      for (int n = 0; n >= 0; n = from.getInputStream().read(buffer)) {
        to.getOutputStream().write(buffer, 0, n);
        jam.await();
      }
    } catch (IOException | InterruptedException closed) {
      // The other side is closed, too.
    }
  }
}
