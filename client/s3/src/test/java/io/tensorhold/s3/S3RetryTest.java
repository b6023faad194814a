package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import com.sun.net.httpserver.HttpsConfigurator;
import com.sun.net.httpserver.HttpsServer;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.lang.foreign.Arena;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Iterator;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Requests that fail with the SDK's defaults. */
@Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
@Tag("long")
class S3RetryTest {
  private static final Map<String, String> PROPERTIES =
      Map.of("aws.accessKeyId", "user", "aws.secretAccessKey", "secret", "aws.region", "us-east-1");

  @TempDir private static Path folder;
  private static HttpsServer secure;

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
      exchange.getResponseHeaders().set("ETag", "\"stored\"");
      exchange.sendResponseHeaders(status, -1);
    }
  }

  @Test
  void aGatewaysAnswerIsNoStoredObject() throws IOException {
    AtomicInteger writes = new AtomicInteger();
    HttpHandler gateway =
        exchange -> {
          if (exchange.getRequestMethod().equals("PUT") && writes.incrementAndGet() > 1) {
            answer(exchange, writes.get() == 2 ? 524 : 200);
            return;
          }
          try (exchange) {
            exchange.getRequestBody().transferTo(OutputStream.nullOutputStream());
            exchange.sendResponseHeaders(200, -1);
          }
        };
    try (S3Store store = open(gateway)) {
      assertThat(store.create("pack", ByteBuffer.allocate(1))).isTrue();
    }
    assertThat(writes).hasValue(3);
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
  void aGatewayThatIgnoresRangesGivesTheRightBytes() throws IOException {
    HttpHandler whole =
        exchange -> {
          try (exchange) {
            exchange.sendResponseHeaders(200, 5);
            exchange.getResponseBody().write(new byte[] {0, 1, 2, 3, 4});
          }
        };
    try (S3Store store = open(whole)) {
      ByteBuffer part = ByteBuffer.allocate(2);
      store.read("pack", 2, part);
      assertThat(part.array()).containsExactly(2, 3);
    }
  }

  @Test
  void anAnswerThatIsNoListingIsNotTakenForAnEmptyOne() throws IOException {
    Iterator<String> bodies =
        List.of(
                "",
                "<html><body>maintenance</body></html>",
                "<ListBucketResult><Contents><Key>one</Key><Size>1</Size></Contents></ListBucketResult>")
            .iterator();
    HttpHandler faulty =
        exchange -> {
          try (exchange) {
            exchange.sendResponseHeaders(200, 0);
            exchange.getResponseBody().write(bodies.next().getBytes(StandardCharsets.UTF_8));
          }
        };
    try (S3Store store = open(faulty)) {
      assertThat(store.list("")).hasSize(1);
    }
  }

  @Test
  void aListingGoesOnWhereverItNamesANextPage() throws IOException {
    try (S3Store store =
        open(pages("<NextContinuationToken>a</NextContinuationToken>", "<Name>bucket</Name>"))) {
      assertThat(store.list("")).hasSize(2);
    }
  }

  @Test
  void aListingThatGoesInACircleEnds() throws IOException {
    String more = "<IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>";
    try (S3Store store = open(pages(more, more, "<IsTruncated>false</IsTruncated>"))) {
      assertThatThrownBy(() -> store.list("")).hasMessageContaining("ListObjectsV2");
    }
  }

  /** Answers with pages of one object each, which begin with these elements. */
  private static HttpHandler pages(String... heads) {
    Iterator<String> next = List.of(heads).iterator();
    return exchange -> {
      try (exchange) {
        exchange.sendResponseHeaders(200, 0);
        exchange
            .getResponseBody()
            .write(
                "<ListBucketResult>%s<Contents><Key>one</Key><Size>1</Size></Contents></ListBucketResult>"
                    .formatted(next.next())
                    .getBytes(StandardCharsets.UTF_8));
      }
    };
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

  @BeforeAll
  static void startSecure() throws Exception {
    secure = HttpsServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    secure.setHttpsConfigurator(new HttpsConfigurator(selfSigned(folder.resolve("ca.pem"))));
    secure.createContext("/", exchange -> answer(exchange, 204));
    secure.start();
  }

  @AfterAll
  static void stopSecure() {
    secure.stop(0);
  }

  private static void deleteOverTls(String bundle, String proxy) throws IOException {
    Map<String, String> variables =
        Map.of(
            "AWS_ENDPOINT_URL", "https://127.0.0.1:" + secure.getAddress().getPort(),
            "AWS_CA_BUNDLE", bundle,
            "HTTPS_PROXY", proxy);
    try (var store = new S3Provider(variables).open(URI.create("s3://bucket"))) {
      store.delete("one");
    }
  }

  @Test
  void theAuthoritiesOfTheBundleAreTrusted() throws IOException {
    deleteOverTls(folder + "/ca.pem", "");
    assertThatThrownBy(() -> deleteOverTls("", "")).hasMessageContaining("PKIX");
  }

  @Test
  void theAuthoritiesOfTheRuntimeStayTrustedWhateverTheBundleHas() throws IOException {
    Map<String, String> runtime =
        Map.of(
            "javax.net.ssl.trustStore",
            folder + "/ca.pem.p12",
            "javax.net.ssl.trustStorePassword",
            "secret");
    runtime.forEach(System::setProperty);
    try {
      deleteOverTls(Files.createFile(folder.resolve("empty.pem")).toString(), "");
      deleteOverTls(folder + "/missing.pem", "");
    } finally {
      runtime.keySet().forEach(System::clearProperty);
    }
  }

  @Test
  void aProxyThatRefusesIsNotBypassed() {
    String noTunnels = "127.0.0.1:" + server.getAddress().getPort();
    assertThatThrownBy(() -> deleteOverTls(folder + "/ca.pem", noTunnels))
        .isInstanceOf(IOException.class);
  }

  @Test
  void refusalsBeforeTheBodyAreUnderstood() throws IOException {
    try (ServerSocket early = new ServerSocket(0, 8, InetAddress.getLoopbackAddress());
        var store =
            new S3Provider(Map.of("AWS_ENDPOINT_URL", "http://127.0.0.1:" + early.getLocalPort()))
                .open(URI.create("s3://bucket"))) {
      Thread.startVirtualThread(
          () -> {
            while (!early.isClosed()) {
              try (Socket client = early.accept()) {
                answerEarly(client);
              } catch (IOException closed) {
                // By the client, or at the end of the test.
              }
            }
          });
      assertThat(store.create("lock", ByteBuffer.allocate(10))).isTrue();
      assertThat(store.create("pack", ByteBuffer.allocate(2 << 20))).isTrue();
    }
  }

  /** A store in another region, without conditions. The JDK's server always says 100 Continue. */
  private static void answerEarly(Socket client) throws IOException {
    var in =
        new BufferedReader(
            new InputStreamReader(client.getInputStream(), StandardCharsets.ISO_8859_1));
    String head =
        in.lines()
            .takeWhile(line -> !line.isEmpty())
            .collect(Collectors.joining(" "))
            .toLowerCase(Locale.ROOT);
    int status = head.startsWith("head") ? 404 : 200;
    String body = "";
    if (!head.contains("/eu-west-1/")) {
      status = 301;
      body = "<Error><Code>PermanentRedirect</Code></Error>";
    } else if (head.contains("if-none-match:")) {
      status = 400;
      body = "<Error><Code>NotImplemented</Code></Error>";
    }
    if (status == 200 && head.contains("100-continue")) {
      client
          .getOutputStream()
          .write("HTTP/1.1 100 Continue\r\n\r\n".getBytes(StandardCharsets.ISO_8859_1));
      var _ = in.read();
    }
    String answer =
        "HTTP/1.1 %d -\r\nx-amz-bucket-region: eu-west-1\r\nConnection: close\r\n".formatted(status)
            + "ETag: \"stored\"\r\nContent-Length: %d\r\n\r\n%s".formatted(body.length(), body);
    client.getOutputStream().write(answer.getBytes(StandardCharsets.ISO_8859_1));
    client.shutdownOutput();
    client.getInputStream().transferTo(OutputStream.nullOutputStream());
  }

  /** A server's context, whose certificate is written to a file. */
  private static SSLContext selfSigned(Path pem) throws Exception {
    List<String> keytool =
        new ArrayList<>(List.of(System.getProperty("java.home") + "/bin/keytool", "-genkeypair"));
    keytool.addAll(List.of("-keyalg", "EC", "-dname", "CN=store", "-ext", "san=ip:127.0.0.1"));
    keytool.addAll(List.of("-alias", "store", "-keystore", pem + ".p12", "-storepass", "secret"));
    assertThat(new ProcessBuilder(keytool).start().waitFor()).isZero();
    KeyStore keys = KeyStore.getInstance(new File(pem + ".p12"), "secret".toCharArray());
    Files.writeString(
        pem,
        "# comment\n-----BEGIN CERTIFICATE-----\n"
            + Base64.getMimeEncoder().encodeToString(keys.getCertificate("store").getEncoded())
            + "\n-----END CERTIFICATE-----\n");
    KeyManagerFactory managers = KeyManagerFactory.getInstance("PKIX");
    managers.init(keys, "secret".toCharArray());
    SSLContext context = SSLContext.getInstance("TLS");
    context.init(managers.getKeyManagers(), null, null);
    return context;
  }

  @Test
  void anEmptyEndpointCountsAsNone() throws IOException {
    URI endpoint = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    var variables = Map.of("AWS_ENDPOINT_URL_S3", "", "AWS_ENDPOINT_URL", endpoint.toString());
    try (S3Store store = (S3Store) new S3Provider(variables).open(URI.create("s3://bucket"))) {
      assertThat(store.clients().present().serviceClientConfiguration().endpointOverride())
          .contains(endpoint);
    }
  }

  @Test
  void anEndpointThatIsNoUrlIsRefusedByItsName() {
    for (String value :
        List.of("", "minio:9000", "localhost", "http://a_b:1", "http://key:secret^@minio")) {
      S3Provider provider = new S3Provider(Map.of("AWS_ENDPOINT_URL", value));
      assertThatThrownBy(() -> provider.open(URI.create("s3://bucket")))
          .isInstanceOf(IOException.class)
          .hasMessageContaining("AWS_ENDPOINT_URL: value=")
          .hasMessageNotContaining("secret");
    }
  }
}
