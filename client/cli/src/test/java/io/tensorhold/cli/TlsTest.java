package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowableOfType;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Grant;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.server.app.ServerConfig;
import io.tensorhold.server.app.StartFailure;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.TlsFiles;
import io.tensorhold.wire.channel.TlsIdentity;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.FileTime;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import javax.net.ssl.KeyManager;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManager;
import javax.net.ssl.X509KeyManager;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Real servers with TLS: what they let in, what they do not, and what people read then. */
@Timeout(600)
@Tag("long")
class TlsTest {
  @TempDir private static Path certificatesFolder;
  private static TestCertificates certificates = new TestCertificates(Path.of("unset"));

  @TempDir private Path data;

  @BeforeAll
  static void certificates() throws Exception {
    certificates = new TestCertificates(certificatesFolder);
    for (String authority : List.of("servers", "clients", "others")) {
      certificates.authority(authority);
    }
    certificates.signed("servers", "server", "-1d");
    certificates.signed("clients", "worker", "-1d");
    certificates.signed("others", "stranger", "-1d");
    certificates.signed("servers", "expired", "-60d");
  }

  private static TensorholdClient connect(String servers, TlsFiles tls) {
    return TensorholdClient.connect(
        new ClientOptions(List.of(servers.split(",", -1)))
            .withDeadline(Duration.ofSeconds(60))
            .withTls(tls));
  }

  /** Who does not use TLS can't tell a refusal from a server that starts, and tries again. */
  private static void refuses(LocalServer server, TlsFiles tls, String... words) {
    Duration deadline = Duration.ofSeconds(tls.equals(TlsFiles.NONE) ? 5 : 60);
    ClientOptions options = new ClientOptions(List.of(server.address())).withDeadline(deadline);
    TensorholdException e =
        catchThrowableOfType(
            TensorholdException.class, () -> TensorholdClient.connect(options.withTls(tls)));
    assertThat(e).hasMessageContainingAll(words).hasMessageContaining(server.address());
  }

  @Test
  void clusterTrainsUnderMutualTlsAndSurvivesAKill() throws Exception {
    ServerConfig.Tls tls = certificates.server("server", "servers", "clients");
    String[] flags = {
      "--shards=2",
      "--memory.budget=64MiB",
      "--tls.certificate=" + tls.certificate(),
      "--tls.key=" + tls.key(),
      "--tls.ca=" + tls.ca(),
      "--tls.client-ca=" + tls.clientCa()
    };
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(3, flags);
      try (TensorholdClient client =
          connect(processes.servers(), certificates.files("servers", "worker"))) {
        Replicas.untilPlaced(processes, client);
        client.create(
            ModelSpec.newBuilder()
                .setName("m")
                .setOptimizer(OptimizerSpec.newBuilder().setKind("sgd").putHyper("lr", 1))
                .addParameters(
                    ParameterSpec.newBuilder()
                        .setName("w")
                        .setDtype(DType.F32)
                        .addDims(3000)
                        .setBlockElements(256))
                .build());
        try (Worker worker = client.joinModel("m", 0, 1)) {
          Parameter w = worker.model().parameter("w");
          float[] ones = new float[3000];
          Arrays.fill(ones, 1);
          for (int step = 1; step <= 20; step++) {
            if (step == 10) {
              processes.kill(0);
            }
            worker.step(step, Map.of(w, MemorySegment.ofArray(ones))).join();
          }
          assertThat(client.pullFloats(w)).containsOnly(-20);
        }
        processes.restart(0, flags);
        Replicas.until("the killed server to be back", () -> client.status(false).size() == 3);
        Replicas.until("equal checksums", () -> Replicas.checksumsAgree(client));
      }
    }
  }

  @Test
  void clientsThatServersDoNotKnowAreTurnedAway() throws Exception {
    try (LocalServer server =
        new LocalServer(data, certificates.server("server", "servers", "clients"))) {
      TlsFiles without = new TlsFiles(certificates.certificate("servers"), null, null);
      refuses(server, without, "wants to see a certificate", "--tls-certificate");
      refuses(server, certificates.files("servers", "stranger"), "refuses this client's");
      refuses(server, TlsFiles.NONE, "--tls-ca");
      try (TensorholdClient client =
          connect(server.address(), certificates.files("servers", "worker"))) {
        assertThat(client.list("", true)).isEmpty();
      }
    }
  }

  @Test
  void serversThatClientsDoNotTrustAreNotUsed() throws Exception {
    try (LocalServer server = new LocalServer(data, certificates.server("server", "servers", ""))) {
      TlsFiles wrong = new TlsFiles(certificates.certificate("others"), null, null);
      refuses(server, wrong, "none of the authorities");
      TlsFiles right = new TlsFiles(certificates.certificate("servers"), null, null);
      try (TensorholdClient client = connect(server.address(), right)) {
        assertThat(client.list("", true)).isEmpty();
      }
    }
  }

  @Test
  void certificateOfAnotherHostIsRefused() throws Exception {
    certificates.signed("servers", "elsewhere", "-1d", "san=dns:elsewhere");
    try (LocalServer server =
        new LocalServer(data, certificates.server("elsewhere", "servers", ""))) {
      TlsFiles tls = new TlsFiles(certificates.certificate("servers"), null, null);
      refuses(server, tls, "other names than the address");
    }
  }

  @Test
  void filesAreSentUnderTls() throws Exception {
    try (LocalServer server = new LocalServer(data, certificates.server("server", "servers", ""));
        TensorholdClient client =
            connect(
                server.address(), new TlsFiles(certificates.certificate("servers"), null, null))) {
      ParameterSpec.Builder tensor =
          ParameterSpec.newBuilder().setName("w").setDtype(DType.F32).addDims(5 << 20);
      client.create(ModelSpec.newBuilder().setName("m").addParameters(tensor).build());
      SSLContext trusting = SSLContext.getInstance("TLS");
      TlsIdentity known =
          new TlsIdentity(new TlsFiles(certificates.certificate("servers"), null, null));
      trusting.init(null, new TrustManager[] {known.trustManager()}, null);
      HttpRequest file =
          HttpRequest.newBuilder(
                  URI.create("https://" + server.http() + "/m/resolve/main/model.safetensors"))
              .build();
      try (HttpClient http =
          HttpClient.newBuilder()
              .sslContext(trusting)
              .followRedirects(HttpClient.Redirect.NORMAL)
              .build()) {
        assertThat(http.send(file, BodyHandlers.ofByteArray()).body())
            .hasSizeGreaterThan(20 << 20)
            .endsWith(new byte[20 << 20]);
      }
    }
  }

  /** The other servers would refuse it, and so would clients. */
  @Test
  void serverWhoseCertificateIsNotOfItsAuthorityDoesNotStart() {
    assertThatThrownBy(() -> new LocalServer(data, certificates.server("server", "others", "")))
        .isInstanceOf(StartFailure.class)
        .hasMessageContainingAll("server.pem, issued by CN=servers", "others.pem");
  }

  @Test
  void serverWithoutTlsIsNamedSo() throws Exception {
    try (LocalServer server = LocalServer.shared()) {
      TlsFiles tls = new TlsFiles(certificates.certificate("servers"), null, null);
      refuses(server, tls, "does not use TLS");
    }
  }

  @Test
  void renewedCertificateIsUsedByTheNextConnection() throws Exception {
    Path folder = Files.createDirectory(data.resolve("tls"));
    TestCertificates used = new TestCertificates(folder);
    replace(used, "server", "servers", 1);
    try (LocalServer server =
        new LocalServer(data.resolve("data"), used.server("server", "ca", ""))) {
      TlsFiles before = new TlsFiles(certificates.certificate("servers"), null, null);
      TlsFiles after = new TlsFiles(certificates.certificate("others"), null, null);
      connect(server.address(), before).close();
      refuses(server, after, "none of the authorities");
      Files.writeString(used.key("server"), "half written");
      Files.setLastModifiedTime(used.key("server"), FileTime.fromMillis(2));
      connect(server.address(), before).close();
      replace(used, "stranger", "others", 3);
      connect(server.address(), after).close();
      refuses(server, before, "none of the authorities");
    }
  }

  /** As when a new key gets its owner late, or a new certificate is not valid yet. */
  @Test
  void filesAreUsedOnceTheyCanBeThoughTheirTimesStay() throws Exception {
    TestCertificates used = new TestCertificates(data);
    replace(used, "server", "servers", 1);
    TlsIdentity identity = TlsIdentity.ofServer(used.files("ca", "server"));
    X509KeyManager keys = (X509KeyManager) identity.keyManager();
    String first = keys.chooseServerAlias("EC", null, null);
    replace(used, "expired", "servers", 2);
    assertThat(keys.chooseServerAlias("EC", null, null)).isEqualTo(first);
    replace(used, "stranger", "others", 2);
    Replicas.until(
        "the new certificate", () -> !first.equals(keys.chooseServerAlias("EC", null, null)));
  }

  private static void replace(TestCertificates used, String name, String authority, int time)
      throws Exception {
    for (var copy :
        Map.of(
                certificates.certificate(name), used.certificate("server"),
                certificates.key(name), used.key("server"),
                certificates.certificate(authority), used.certificate("ca"))
            .entrySet()) {
      Files.copy(copy.getKey(), copy.getValue(), StandardCopyOption.REPLACE_EXISTING);
      Files.setLastModifiedTime(copy.getValue(), FileTime.fromMillis(time));
    }
  }

  private static void unusable(TlsFiles files, String... words) {
    assertThatThrownBy(() -> new TlsIdentity(files))
        .isInstanceOf(IllegalArgumentException.class)
        .hasMessageContainingAll(words);
  }

  @Test
  void filesThatCanNotBeUsedAreNamed() throws Exception {
    Path ca = certificates.certificate("servers");
    Path own = certificates.certificate("worker");
    Path key = certificates.key("worker");
    unusable(new TlsFiles(data.resolve("none.pem"), null, null), "none.pem", "is not there");
    unusable(new TlsFiles(key, null, null), "worker.key", "no certificate");
    unusable(new TlsFiles(ca, own, certificates.key("server")), "server.key", "does not belong");
    unusable(certificates.files("servers", "expired"), "expired.pem", "expired on 2");
    Path old = data.resolve("old.key");
    Files.writeString(old, Files.readString(key).replace("PRIVATE KEY", "EC PRIVATE KEY"));
    unusable(new TlsFiles(ca, own, old), "old.key", "openssl pkcs8 -topk8 -nocrypt");
    Files.writeString(old, "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n");
    unusable(new TlsFiles(ca, own, old), "old.key", "damaged or of another kind");
    unusable(new TlsFiles(ca, own, data), data.toString(), "can't be read");
    assertThatThrownBy(() -> new TlsFiles(ca, own, null)).hasMessageContaining("key is missing");
    assertThatThrownBy(() -> new TlsFiles(null, own, key)).hasMessageContaining("authority");
  }

  @Test
  void serverDoesNotStartWithFilesThatItCanNotUse() {
    assertThatThrownBy(() -> new LocalServer(data, certificates.server("expired", "servers", "")))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("expired.pem expired on");
    assertThatThrownBy(() -> new ServerConfig.Tls("a.pem", "", "ca.pem", ""))
        .hasMessageContaining("tls.key is missing");
    assertThatThrownBy(() -> new ServerConfig.Tls("", "", "ca.pem", ""))
        .hasMessageContaining("tls.certificate is missing");
  }

  @Test
  void certificatesAreIdentitiesOfAccessControl() throws Exception {
    try (LocalServer server =
        new LocalServer(data, certificates.server("server", "servers", "clients"))) {
      TlsFiles files = certificates.files("servers", "worker");
      try (TensorholdClient client = connect(server.address(), files)) {
        BearerToken operator = BearerToken.of(client.access().init(false));
        assertThat(client.access().whoAmI().getIdentity().getName()).isEqualTo("cert:localhost");
        assertThatThrownBy(() -> client.model("m"))
            .hasMessageContaining("cert:localhost has no grants");
        ClientOptions options = new ClientOptions(List.of(server.address())).withTls(files);
        Grant all = Grant.newBuilder().setPermission(Permission.READ).setModels("*").build();
        try (TensorholdClient admin = TensorholdClient.connect(options.withToken(operator))) {
          admin.access().grant("cert:worker", List.of(all));
        }
        assertThat(client.access().whoAmI().getIdentity().getName()).isEqualTo("cert:worker");
        assertThatThrownBy(() -> client.model("m")).hasMessageContaining("no model has the name");
      }
    }
  }

  @Test
  void commandsTakeTheFilesAsFlags() throws Exception {
    try (LocalServer server =
        new LocalServer(data, certificates.server("server", "servers", "clients"))) {
      assertThat(
              Main.run(
                  "ls",
                  "--servers=" + server.address(),
                  "--tls-ca=" + certificates.certificate("servers"),
                  "--tls-certificate=" + certificates.certificate("worker"),
                  "--tls-key=" + certificates.key("worker")))
          .isZero();
      assertThat(Main.run("ls", "--servers=" + server.address(), "--timeout=2")).isOne();
    }
  }

  @Test
  void authorityOfClientsThatIsTheServersIsKnownUnderAnyPath() throws Exception {
    TlsFiles own = certificates.files("servers", "server");
    Path copy = Files.copy(certificates.certificate("servers"), data.resolve("copy.pem"));
    assertThat(TlsIdentity.ofServer(own, copy).hasAuthorityTwice()).isTrue();
    assertThat(TlsIdentity.ofServer(own, certificates.certificate("others")).hasAuthorityTwice())
        .isFalse();
  }

  /** The JDK's TLS stands in where libraries can't be run from the data directory. */
  @ParameterizedTest
  @ValueSource(strings = {"TLSv1.2", "TLSv1.3"})
  void aSessionDoesNotOutlastItsAuthorityWithoutBoringSsl(String protocol) throws Exception {
    ServerConfig.Tls tls = certificates.server("server", "servers", "clients");
    Path clients = Files.copy(Path.of(tls.clientCa()), data.resolve("clients.pem"));
    TlsIdentity worker = new TlsIdentity(certificates.files("servers", "worker"));
    SSLContext resuming = SSLContext.getInstance(protocol);
    resuming.init(
        new KeyManager[] {worker.keyManager()}, new TrustManager[] {worker.trustManager()}, null);
    int port = LocalCluster.freePort();
    try (LocalCluster processes = Replicas.processes("-Dio.netty.handler.ssl.noOpenSsl=true")) {
      processes.startServers(
          1,
          "--shards=1",
          "--memory.budget=32MiB",
          "--http.listen=127.0.0.1:" + port,
          "--tls.certificate=" + tls.certificate(),
          "--tls.key=" + tls.key(),
          "--tls.ca=" + tls.ca(),
          "--tls.client-ca=" + clients);
      Replicas.until("an answer", () -> isAnswered(resuming, port));
      Files.write(clients, Files.readAllBytes(certificates.certificate("others")));
      assertThat(isAnswered(resuming, port)).isFalse();
    }
  }

  private static boolean isAnswered(SSLContext context, int port) {
    try (Socket socket = context.getSocketFactory().createSocket("127.0.0.1", port)) {
      socket
          .getOutputStream()
          .write("GET /livez HTTP/1.0\r\n\r\n".getBytes(StandardCharsets.US_ASCII));
      return socket.getInputStream().read() >= 0;
    } catch (IOException refused) {
      return false;
    }
  }
}
