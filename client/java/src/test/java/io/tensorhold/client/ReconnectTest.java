package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.Status;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.StreamObserver;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.nio.channels.ClosedChannelException;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** A server that is away, and a client that waits for it. */
class ReconnectTest {
  /** The seventh of gRPC's own pauses, which grow from a second, is longer; ours never are. */
  private static final int LONGEST_PAUSE_MILLIS = 8000;

  @Test
  void attemptsToConnectGoOnWithoutGrowingPauses() throws Exception {
    try (ServerSocket away = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
      ClientOptions options =
          new ClientOptions(List.of("127.0.0.1:" + away.getLocalPort()))
              .withDeadline(Duration.ofMinutes(2));
      Thread asking = Thread.ofVirtual().start(() -> ask(options));
      away.setSoTimeout(LONGEST_PAUSE_MILLIS);
      for (int i = 0; i < 10; i++) {
        away.accept().close();
      }
      asking.interrupt();
      asking.join();
    }
  }

  @Test
  void callThatWasBeingWrittenWhenItsServerDiedMayBeRepeated() {
    // As gRPC reports it: https://github.com/grpc/grpc-java/issues/10474
    Status closed =
        Status.UNKNOWN.withDescription("channel closed").withCause(new ClosedChannelException());
    TensorholdException seen = TensorholdException.of(closed.asRuntimeException());
    assertThat(seen.retryable()).isTrue();
    assertThat(seen).hasMessage("channel closed");
  }

  @Test
  void connectingEndsAtTheDeadline() throws Exception {
    try (ServerSocket hangs = new ServerSocket(0, 50, InetAddress.getLoopbackAddress())) {
      ClientOptions options =
          new ClientOptions(List.of("127.0.0.1:" + hangs.getLocalPort()))
              .withDeadline(Duration.ofMillis(100)); // a server has two seconds to answer
      assertThatThrownBy(() -> TensorholdClient.connect(options))
          .hasMessageContaining("no answer came before the deadline");
    }
  }

  /** The first attempts end as with a server that uses TLS; later ones get no answer. */
  @Test
  @Tag("long")
  void lastAttemptDoesNotHideWhatEarlierOnesFound() throws Exception {
    AtomicInteger calls = new AtomicInteger();
    var service =
        new ClusterGrpc.ClusterImplBase() {
          @Override
          public void getClusterMap(GetClusterMapRequest request, StreamObserver<ClusterMap> out) {
            if (calls.incrementAndGet() <= 3) {
              out.onError(Status.UNAVAILABLE.withDescription("Network closed").asException());
            }
          }
        };
    InetSocketAddress address = new InetSocketAddress(InetAddress.getLoopbackAddress(), 0);
    Server server = NettyServerBuilder.forAddress(address).addService(service).build().start();
    try {
      ClientOptions options =
          new ClientOptions(List.of("127.0.0.1:" + server.getPort()))
              .withDeadline(Duration.ofSeconds(15));
      assertThatThrownBy(() -> TensorholdClient.connect(options))
          .hasMessageContaining("--tls-ca")
          .hasMessageNotContaining("no answer came before the deadline");
    } finally {
      server.shutdownNow();
    }
  }

  /** A deadline that never comes shows that nothing is repeated. */
  @Test
  void addressesThatCanNotWorkFailAtOnce() {
    String unknown = "x".repeat(64); // too long for a name server to be asked
    for (String address : List.of("db_1:7070", "db1", unknown + ":7070")) {
      ClientOptions options =
          new ClientOptions(List.of(address)).withDeadline(ChronoUnit.FOREVER.getDuration());
      assertThatThrownBy(() -> TensorholdClient.connect(options))
          .isInstanceOfSatisfying(
              TensorholdException.class, e -> assertThat(e.is(Reason.REQUEST_INVALID)).isTrue())
          .hasMessageContaining(address);
    }
  }

  /** As with an older Netty on the class path. */
  @Test
  void errorOfABackgroundThreadReachesTheCaller() {
    try (ExecutorService executor = Executors.newVirtualThreadPerTaskExecutor()) {
      CachedMap map =
          new CachedMap(
              List.of("db1:7070"),
              address -> {
                throw new NoSuchMethodError("io.netty.channel.EventLoopGroup");
              },
              executor);
      assertThatThrownBy(
              () ->
                  map.query(CachedMap.REMAINING, System.nanoTime() + Duration.ofHours(3).toNanos()))
          .hasMessageContaining("Netty")
          .hasCauseInstanceOf(NoSuchMethodError.class);
    }
  }

  private static void ask(ClientOptions options) {
    try (TensorholdClient client = TensorholdClient.connect(options)) {
      var _ = client.map();
    } catch (TensorholdException interrupted) {
      // The test is over.
    }
  }

  @Test
  void faultOfTheTransportInThisProcessIsNamed() {
    Error fault = new OutOfMemoryError("Cannot reserve direct buffer memory");
    assertThat(
            TensorholdException.of(Status.fromThrowable(fault).asRuntimeException(new Metadata())))
        .hasMessageContaining("direct buffer memory")
        .hasCause(fault);
  }
}
