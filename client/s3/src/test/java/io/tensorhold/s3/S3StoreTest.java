package io.tensorhold.s3;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.sun.net.httpserver.HttpServer;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.client.archive.ObjectStore;
import java.io.BufferedReader;
import java.io.EOFException;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.gaul.s3proxy.junit.S3ProxyExtension;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;

/** The store against S3Proxy, a server of S3's protocol that checks signatures. */
class S3StoreTest {
  private static final String SLOW_DOWN = error(503, "SlowDown");
  private static final String USER = "archivist";
  private static final String SECRET = "a secret that no message shows";

  @RegisterExtension
  static final S3ProxyExtension SERVER =
      S3ProxyExtension.builder().withCredentials(USER, SECRET).build();

  private ObjectStore store;

  @BeforeEach
  void open() throws IOException {
    System.setProperty("aws.accessKeyId", USER);
    System.setProperty("aws.secretAccessKey", SECRET);
    try (S3Clients admin = ((S3Store) open("s3://bucket")).clients()) {
      admin.present().createBucket(request -> request.bucket("bucket"));
    }
    store = open("s3://bucket/some/folder/");
  }

  private static ObjectStore open(String address) throws IOException {
    return open(address, SERVER.getUri());
  }

  private static ObjectStore open(String address, URI endpoint) throws IOException {
    Map<String, String> environment = Map.of("AWS_ENDPOINT_URL_S3", endpoint.toString());
    return new S3Provider(environment).open(URI.create(address));
  }

  @AfterEach
  void close() throws IOException {
    store.close();
    System.clearProperty("aws.accessKeyId");
    System.clearProperty("aws.secretAccessKey");
  }

  @Test
  void objectsAreCreatedOnceAndReadInParts() throws IOException {
    byte[] content = new byte[9 << 20];
    new Random(1).nextBytes(content);
    assertThat(store.create("packs/aa/one", ByteBuffer.wrap(content))).isTrue();
    assertThat(store.create("packs/aa/one", ByteBuffer.wrap(new byte[3]))).isFalse();
    ByteBuffer part = ByteBuffer.allocateDirect(1 << 20);
    store.read("packs/aa/one", 5 << 20, part);
    assertThat(part.flip()).isEqualTo(ByteBuffer.wrap(content, 5 << 20, 1 << 20));
    for (int i = 0; i < 3; i++) {
      store.create("checkpoints/" + i, ByteBuffer.wrap(new byte[i]));
    }
    assertThat(store.list("checkpoints/"))
        .extracting(ObjectStore.Entry::name)
        .containsExactlyInAnyOrder("checkpoints/0", "checkpoints/1", "checkpoints/2");
    assertThat(store.list("packs/")).singleElement().extracting("bytes").isEqualTo(9L << 20);
    store.delete("checkpoints/1");
    store.delete("checkpoints/1");
    assertThat(store.list("checkpoints/")).hasSize(2);
    assertThat(store).hasToString("s3://bucket/some/folder");
  }

  @Test
  void aWebIdentityGetsTheCredentialsOfItsRole(@TempDir Path folder) throws IOException {
    byte[] answer =
        """
        <AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
          <AccessKeyId>%s</AccessKeyId><SecretAccessKey>%s</SecretAccessKey>
          <SessionToken>session</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>
        </Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>
        """
            .formatted("role", SECRET)
            .getBytes(StandardCharsets.UTF_8);
    List<String> signed = new CopyOnWriteArrayList<>();
    HttpServer aws =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    aws.createContext(
        "/",
        exchange -> {
          try (exchange) {
            if (exchange.getRequestMethod().equals("POST")) {
              exchange.sendResponseHeaders(200, answer.length);
              exchange.getResponseBody().write(answer);
            } else {
              signed.add(exchange.getRequestHeaders().getFirst("Authorization"));
              exchange.sendResponseHeaders(204, -1);
            }
          }
        });
    aws.start();
    URI endpoint = URI.create("http://127.0.0.1:" + aws.getAddress().getPort());
    Map<String, String> ofPod =
        Map.of(
            "aws.webIdentityTokenFile", Files.writeString(folder.resolve("token"), "t").toString(),
            "aws.roleArn", "arn:aws:iam::123456789012:role/archivist",
            "aws.region", "eu-west-1",
            "aws.endpointUrlSts", endpoint.toString(),
            "aws.disableEc2Metadata", "true");
    System.clearProperty("aws.accessKeyId");
    ofPod.forEach(System::setProperty);
    try (ObjectStore ofRole = open("s3://bucket", endpoint)) {
      ofRole.delete("one");
    } finally {
      ofPod.keySet().forEach(System::clearProperty);
      aws.stop(0);
    }
    assertThat(signed).singleElement().asString().contains("Credential=role/");
  }

  @Test
  @Tag("long")
  void lostAnswersNeitherFailAWriteNorARead() throws IOException {
    byte[] content = new byte[3 << 20];
    new Random(2).nextBytes(content);
    try (CuttingRelay relay = new CuttingRelay(SERVER.getUri());
        ObjectStore far = open("s3://bucket/cut", relay.address())) {
      relay.cutNextAnswer();
      assertThat(far.create("checkpoints/one", ByteBuffer.wrap(content))).isTrue();
      assertThat(far.create("checkpoints/one", ByteBuffer.wrap(content))).isFalse();
      relay.replaceNextAnswer("HTTP/1.1 409 Conflict\r\nContent-Length: 0\r\n\r\n");
      assertThat(far.create("checkpoints/two", ByteBuffer.wrap(content))).isTrue();
      relay.cutNextAnswer();
      ByteBuffer read = ByteBuffer.allocate(content.length);
      far.read("checkpoints/one", 0, read);
      assertThat(relay.waits()).isFalse();
      assertThat(read.array()).isEqualTo(content);
    }
  }

  @Test
  void checkpointsAreDeletedWithTheirPacks() throws IOException {
    store.create("checkpoints/old", ByteBuffer.allocate(10));
    store.create("packs/aa/" + "a".repeat(64), ByteBuffer.allocate(1000));
    Archive archive = new Archive(store);
    store.create("locks/write-1-0", ByteBuffer.allocate(1));
    assertThatThrownBy(() -> archive.prune(List.of("old"), false, 2))
        .hasMessageContaining("a checkpoint is being written");
    store.delete("locks/write-1-0");
    assertThat(archive.prune(List.of("old"), true, 2).freedBytes()).isEqualTo(1000);
    assertThat(store.list("")).hasSize(2);
    archive.prune(List.of("old"), false, 2);
    assertThat(store.list("")).isEmpty();
  }

  @Test
  void whatIsMissingIsToldFromWhatIsShort() throws IOException {
    store.create("short", ByteBuffer.wrap(new byte[10]));
    assertThatThrownBy(() -> store.read("none", 0, ByteBuffer.allocate(1)))
        .isInstanceOf(FileNotFoundException.class);
    assertThatThrownBy(() -> store.read("short", 5, ByteBuffer.allocate(6)))
        .isInstanceOf(EOFException.class);
    assertThatThrownBy(() -> store.read("short", 10, ByteBuffer.allocate(1)))
        .isInstanceOf(EOFException.class);
  }

  @Test
  void wrongCredentialsAndBucketsAreNamedAndTheSecretIsNot() throws IOException {
    try (ObjectStore elsewhere = open("s3://nowhere")) {
      assertThatThrownBy(() -> elsewhere.list("")).hasMessageContaining("s3://nowhere");
    }
    System.setProperty("aws.secretAccessKey", SECRET + "!");
    try (ObjectStore wrong = open("s3://bucket")) {
      // A request without a body: one with a body can be refused before that is written.
      assertThatThrownBy(() -> wrong.list(""))
          .isInstanceOf(IOException.class)
          .hasMessageContaining("signature")
          .hasMessageNotContaining(SECRET);
    }
    assertThatThrownBy(() -> open("s3:///folder")).hasMessageContaining("s3://BUCKET");
  }

  /** S3 says so until it has more servers for the bucket, which takes minutes. */
  @Test
  void aBusyStoreIsAskedMoreSlowlyForMinutes() throws IOException {
    List<Long> pauses = new ArrayList<>();
    try (CuttingRelay relay = new CuttingRelay(SERVER.getUri());
        S3Store far = (S3Store) open("s3://bucket/busy", relay.address());
        S3Store patient = new S3Store(far.clients().pausing(pauses::add), "bucket", "busy")) {
      relay.replaceAnswers(12, SLOW_DOWN);
      assertThat(patient.create("one", ByteBuffer.wrap(new byte[100]))).isTrue();
      assertThat(relay.waits()).isFalse();
      assertThat(pauses).hasSizeGreaterThan(1);
      assertThat(patient.list("")).hasSize(1);
    }
  }

  /** As Alibaba's, Tencent's and Volcengine's: the bucket is to be in the host's name. */
  @Test
  void aStoreThatRefusesPathsIsAskedByHost() throws IOException {
    try (CuttingRelay relay = new CuttingRelay(SERVER.getUri());
        S3Store far =
            (S3Store)
                open("s3://bucket", URI.create("http://localhost:" + relay.address().getPort()))) {
      var first = far.clients().present();
      relay.replaceAnswers(1, error(403, "SecondLevelDomainForbidden"));
      assertThatThrownBy(() -> far.list("")); // S3Proxy does not know the bucket by that name
      assertThat(far.clients().present()).isNotSameAs(first);
    }
  }

  @Test
  void theEndpointOfAProfileIsAskedByPath(@TempDir Path folder) throws IOException {
    String endpoint = "[default]\nendpoint_url = %s\n".formatted(SERVER.getUri());
    Path profile = Files.writeString(folder.resolve("config"), endpoint);
    System.setProperty("aws.configFile", profile.toString());
    try (ObjectStore store = new S3Provider(Map.of()).open(URI.create("s3://bucket/by-profile"))) {
      assertThat(store.create("one", ByteBuffer.wrap(new byte[1]))).isTrue();
      assertThat(store.list("")).hasSize(1);
    } finally {
      System.clearProperty("aws.configFile");
    }
  }

  @Test
  @Tag("long")
  void listsHaveAllPagesAndNoFolders() throws IOException {
    assertThat(store.list("nothing/")).isEmpty();
    for (int i = 0; i < 1001; i++) {
      store.create("many/" + i, ByteBuffer.allocate(0));
    }
    store.create("many/folder/", ByteBuffer.allocate(0));
    assertThat(store.list("many/")).hasSize(1001);
  }

  @Test
  void aStoreWithoutConditionsIsWrittenTo() throws IOException {
    try (CuttingRelay relay = new CuttingRelay(SERVER.getUri());
        ObjectStore far = open("s3://bucket/plain", relay.address())) {
      relay.replaceAnswers(1, error(501, "NotImplemented"));
      assertThat(far.create("one", ByteBuffer.wrap(new byte[1]))).isTrue();
      assertThat(far.create("one", ByteBuffer.wrap(new byte[2]))).isFalse();
      relay.replaceAnswers(1, error(400, "NotImplemented")); // as Alibaba's answers
      assertThat(far.create("two", ByteBuffer.wrap(new byte[1]))).isTrue();
    }
  }

  /** Buckets with Object Lock refuse a write without it. */
  @Test
  void writesHaveTheMd5OfTheirContent() throws IOException {
    List<String> sums = new CopyOnWriteArrayList<>();
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.createContext(
        "/",
        exchange -> {
          exchange.getRequestBody().readAllBytes();
          sums.add(exchange.getRequestHeaders().getFirst("Content-MD5"));
          exchange.getResponseHeaders().set("ETag", "\"stored\"");
          exchange.sendResponseHeaders(200, -1);
          exchange.close();
        });
    server.start();
    URI address = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    try (ObjectStore far = open("s3://bucket", address)) {
      far.create("one", StandardCharsets.UTF_8.encode("-abc").position(1));
    } finally {
      server.stop(0);
    }
    assertThat(sums).containsExactly("kAFQmDzST7DWlj99KOF/cg==");
  }

  /** Google's store answers 404, also when a deletion is repeated because its answer was lost. */
  @Test
  void objectThatIsNotThereCountsAsDeleted() throws IOException {
    byte[] body = "<Error><Code>NoSuchKey</Code></Error>".getBytes(StandardCharsets.UTF_8);
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.createContext(
        "/",
        exchange -> {
          exchange.sendResponseHeaders(404, body.length);
          exchange.getResponseBody().write(body);
          exchange.close();
        });
    server.start();
    URI address = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    try (ObjectStore far = open("s3://bucket", address)) {
      far.delete("gone");
    } finally {
      server.stop(0);
    }
  }

  @Test
  void theRegionCanBeInTheVariableOfTheAwsCli() throws IOException {
    Map<String, String> environment =
        Map.of("AWS_ENDPOINT_URL", SERVER.getUri().toString(), "AWS_DEFAULT_REGION", "fr-par");
    try (S3Store far = (S3Store) new S3Provider(environment).open(URI.create("s3://bucket"))) {
      assertThat(far.clients().present().serviceClientConfiguration().region().id())
          .isEqualTo("fr-par");
    }
  }

  /** A store that answers so for another reason than the condition. */
  @Test
  void aStoreThatCannotWriteAtAllIsNotAskedForEver() throws IOException {
    AtomicInteger conditional = new AtomicInteger();
    AtomicInteger plain = new AtomicInteger();
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.createContext(
        "/",
        exchange -> {
          exchange.getRequestBody().readAllBytes();
          boolean writes = exchange.getRequestMethod().equals("PUT");
          if (writes) {
            boolean condition = exchange.getRequestHeaders().containsKey("If-None-Match");
            (condition ? conditional : plain).incrementAndGet();
          }
          // The third plain one ends the test of a client that goes on.
          exchange.sendResponseHeaders(!writes ? 404 : plain.get() > 2 ? 403 : 501, -1);
          exchange.close();
        });
    server.start();
    URI address = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    try (ObjectStore far = open("s3://bucket/none", address)) {
      assertThatThrownBy(() -> far.create("one", ByteBuffer.wrap(new byte[1])))
          .isInstanceOf(IOException.class)
          .hasMessageContaining("s3://bucket/none");
      assertThat(conditional).hasValue(1);
      assertThat(plain).hasValue(1);
    } finally {
      server.stop(0);
    }
  }

  @Test
  void aListTellsWhatIsInColdStorage() throws IOException {
    byte[] page =
        Stream.of("STANDARD", "GLACIER", "GLACIER_IR", "DEEP_ARCHIVE", "OF_A_VENDOR")
            .map(
                "<Contents><Key>%1$s</Key><Size>1</Size><StorageClass>%1$s</StorageClass></Contents>"
                    ::formatted)
            .collect(Collectors.joining("", "<ListBucketResult>", "</ListBucketResult>"))
            .getBytes(StandardCharsets.UTF_8);
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.createContext(
        "/",
        exchange -> {
          exchange.sendResponseHeaders(200, page.length);
          exchange.getResponseBody().write(page);
          exchange.close();
        });
    server.start();
    URI address = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    try (ObjectStore far = open("s3://bucket", address)) {
      assertThat(far.list(""))
          .filteredOn(ObjectStore.Entry::cold)
          .extracting(ObjectStore.Entry::name)
          .containsExactly("GLACIER", "DEEP_ARCHIVE");
    } finally {
      server.stop(0);
    }
  }

  /** As those do that know only the first form of lists, where another element has the place. */
  @Test
  void aListThatDoesNotSayWhereItGoesOnEnds() throws IOException {
    AtomicInteger asked = new AtomicInteger();
    String page =
        "<ListBucketResult><IsTruncated>true</IsTruncated><Contents><Key>one</Key><Size>1</Size>"
            + "</Contents></ListBucketResult>";
    HttpServer server =
        HttpServer.create(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0), 0);
    server.createContext(
        "/",
        exchange -> {
          byte[] answer = page.getBytes(StandardCharsets.UTF_8);
          // The third answer ends the test of a client that goes on.
          exchange.sendResponseHeaders(asked.incrementAndGet() > 2 ? 403 : 200, answer.length);
          exchange.getResponseBody().write(answer);
          exchange.close();
        });
    server.start();
    URI address = URI.create("http://127.0.0.1:" + server.getAddress().getPort());
    try (ObjectStore far = open("s3://bucket", address)) {
      assertThatThrownBy(() -> far.list("")).hasMessageContaining("ListObjectsV2");
      assertThat(asked).hasValue(1);
    } finally {
      server.stop(0);
    }
  }

  /** Proxies such as Traefik and Caddy capitalize the names of headers. */
  @Test
  void ownWriteIsRecognizedWhateverTheCaseOfItsHeader() throws IOException {
    List<String> marks = new CopyOnWriteArrayList<>();
    try (ServerSocket server = new ServerSocket(0, 8, InetAddress.getLoopbackAddress());
        ObjectStore far =
            open("s3://bucket", URI.create("http://127.0.0.1:" + server.getLocalPort()))) {
      Thread.startVirtualThread(
          () -> {
            for (String status : List.of("412 Precondition Failed", "200 OK")) {
              try (Socket client = server.accept()) {
                new BufferedReader(
                        new InputStreamReader(client.getInputStream(), StandardCharsets.UTF_8))
                    .lines()
                    .takeWhile(line -> !line.isEmpty())
                    .filter(line -> line.startsWith("x-amz-meta-writer"))
                    .forEach(line -> marks.add(line.substring(line.indexOf(':'))));
                String answer =
                    "HTTP/1.1 %s\r\nX-Amz-Meta-Writer%s\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
                        .formatted(status, marks.getFirst());
                client.getOutputStream().write(answer.getBytes(StandardCharsets.UTF_8));
              } catch (IOException e) {
                throw new UncheckedIOException(e);
              }
            }
          });
      assertThat(far.create("one", ByteBuffer.allocate(0))).isTrue();
    }
  }

  private static String error(int status, String code) {
    String text = "<Error><Code>%s</Code><Message>no</Message></Error>".formatted(code);
    return "HTTP/1.1 %d no\r\nContent-Type: application/xml\r\nContent-Length: %d\r\n\r\n%s"
        .formatted(status, text.length(), text);
  }
}
