package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThat;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.foreign.Arena;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** Requests that the SDK's defaults do not repeat. */
@Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class S3RetryTest {
  private static final Map<String, String> PROPERTIES =
      Map.of("aws.accessKeyId", "user", "aws.secretAccessKey", "secret", "aws.region", "us-east-1");

  private HttpServer server;

  @BeforeEach
  void start() throws IOException {
    PROPERTIES.forEach(System::setProperty);
    server = HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.start();
  }

  @AfterEach
  void stop() {
    server.stop(0);
    PROPERTIES.keySet().forEach(System::clearProperty);
  }

  private S3Store open(HttpHandler store) throws IOException {
    server.createContext("/", store);
    String endpoint = "http://127.0.0.1:" + server.getAddress().getPort();
    return (S3Store)
        new S3Provider(Map.of("AWS_ENDPOINT_URL_S3", endpoint)).open(URI.create("s3://bucket"));
  }

  private static void answer(HttpExchange exchange, int status) throws IOException {
    try (exchange) {
      exchange.getRequestBody().transferTo(OutputStream.nullOutputStream());
      exchange.sendResponseHeaders(status, -1);
    }
  }

  @Test
  void anUploadThatTheStoreStopsReadingIsSentAgain() throws IOException {
    AtomicInteger requests = new AtomicInteger();
    HttpHandler stalling =
        exchange -> {
          if (requests.incrementAndGet() > 1) {
            answer(exchange, 200);
          }
        };
    try (S3Store store =
        new S3Store(open(stalling).clients(), "bucket", "", Duration.ofSeconds(2))) {
      assertThat(store.create("pack", ByteBuffer.allocate(16 << 20))).isTrue();
    }
  }

  @Test
  void aBucketIsFollowedToItsRegion() throws IOException {
    HttpHandler regional =
        exchange -> {
          exchange.getResponseHeaders().set("x-amz-bucket-region", "eu-west-1");
          String signature = exchange.getRequestHeaders().getFirst("Authorization");
          answer(exchange, signature.contains("/eu-west-1/") ? 200 : 301);
        };
    try (S3Store store = open(regional);
        Arena confined = Arena.ofConfined()) {
      assertThat(store.create("one", confined.allocate(3).asByteBuffer())).isTrue();
    }
  }
}
