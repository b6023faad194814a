package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.grpc.ManagedChannel;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthCheckResponse.ServingStatus;
import io.grpc.health.v1.HealthGrpc;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.IdentityLimits;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.server.app.ServerConfig;
import io.tensorhold.wire.BearerToken;
import io.tensorhold.wire.TlsFiles;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TlsIdentity;
import java.io.File;
import java.io.IOException;
import java.io.OutputStream;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.Socket;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** What Prometheus gets, and what {@code deploy/monitoring} makes of it. */
@Timeout(600)
@Tag("long")
class MetricsTest {
  private static final int ELEMENTS = 1 << 20;
  private static final Path MONITORING = Path.of("../../deploy/monitoring");
  private static final Pattern METRIC = Pattern.compile("\\b(tensorhold|jvm|process)_[a-z_]+");
  private static final Pattern ALERT = Pattern.compile("alert: (\\w+)");

  /**
   * By Prometheus' conventions it would have another name, as it has: it is kept for dashboards.
   */
  private static final String MISNAMED = "tensorhold_step_wait_ms";

  /** Of tokens that end, and of the command that takes checkpoints. */
  private static final Set<String> ELSEWHERE =
      Set.of(
          "tensorhold_token_expiry_timestamp_seconds", "tensorhold_checkpoint_timestamp_seconds");

  @TempDir private static Path certificatesFolder;

  @Test
  void serverHasAllMetricsOfTheDashboardAndTheAlerts() throws Exception {
    TestCertificates certificates = new TestCertificates(certificatesFolder);
    certificates.authority("servers");
    certificates.signed("servers", "server", "-1d");
    ServerConfig.Tls tls = certificates.server("server", "servers", "");
    TlsFiles trusted = new TlsFiles(certificates.certificate("servers"), null, null);
    int port = LocalCluster.freePort();
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(
          1,
          "--shards=2",
          "--metrics.listen=127.0.0.1:" + port,
          "--tls.certificate=" + tls.certificate(),
          "--tls.key=" + tls.key(),
          "--tls.ca=" + tls.ca());
      ClientOptions options =
          new ClientOptions(List.of(processes.servers())).withDeadline(Duration.ofSeconds(60));
      try (TensorholdClient client = TensorholdClient.connect(options.withTls(trusted));
          Session session = client.openSession("test")) {
        ModelSpec.Builder spec = ModelSpec.newBuilder().setName("m");
        spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(ELEMENTS);
        ModelHandle model = client.create(spec.build());
        Parameter w = model.parameter("w");
        MemorySegment values = MemorySegment.ofArray(new float[ELEMENTS]);
        session.push(w, Operation.ASSIGN, Codec.F32, values).join();
        assertThatThrownBy(() -> client.model("none")).hasMessageContaining("none");

        try (Worker worker = client.joinModel("m", 0, 1)) {
          assertThat(worker.rank()).isZero();
          String page = page(port, "/metrics", 200);
          assertThat(figure(page, "push_bytes_total")).isEqualTo(4.0 * ELEMENTS);
          assertThat(figure(page, "pushed_bytes")).isEqualTo(4.0 * ELEMENTS);
          assertThat(figure(page, "log_bytes")).isGreaterThan(4.0 * ELEMENTS);
          assertThat(figure(page, "shards_led")).isEqualTo(2);
          assertThat(figure(page, "workers{model=\"m\"}")).isEqualTo(1);
          assertThat(figure(page, "errors_total{reason=\"MODEL_UNKNOWN\"}")).isPositive();
          assertThat(figure(page, "request_duration_seconds_count{method=\"Blocks/Push\"}"))
              .isPositive();
          assertThat(figure(page, "certificate_expiry_timestamp_seconds"))
              .isGreaterThan(System.currentTimeMillis() / 1e3);
          assertThat(names(page))
              .containsAll(found(METRIC, 0, MONITORING.resolve("dashboard.json")))
              .containsAll(
                  found(METRIC, 0, MONITORING.resolve("alerts.yml")).stream()
                      .filter(name -> !ELSEWHERE.contains(name))
                      .toList());
          if (hasPromtool()) {
            assertThat(promtool(page, "check", "metrics").lines())
                .allMatch(complaint -> complaint.startsWith(MISNAMED));
          }
        }
        isHealthy(processes.servers(), new TlsIdentity(trusted), port);
        assertThat(client.measure(model).values())
            .singleElement()
            .satisfies(
                measured -> {
                  assertThat(measured.getLogBytes()).isGreaterThan(4L * ELEMENTS);
                  assertThat(measured.getBlocks()).isEqualTo(w.blocks());
                  assertThat(measured.getWeightBytes()).isEqualTo(4L * ELEMENTS);
                });
      }
      Socket half = new Socket(InetAddress.getLoopbackAddress(), port);
      half.getOutputStream().write("GET /livez HTTP/1.1\r\nHost".getBytes(StandardCharsets.UTF_8));
      showsLimitsOfIdentities(options.withTls(trusted), port);
      endsBeforeItsRequestIsWhole(half);
    }
  }

  /** Connections that wait forever would in time take all file descriptors of the server. */
  private static void endsBeforeItsRequestIsWhole(Socket connection) throws IOException {
    try (connection) {
      connection.setSoTimeout(60_000);
      assertThat(connection.getInputStream().read()).isEqualTo(-1);
    }
  }

  private static void showsLimitsOfIdentities(ClientOptions options, int port) throws Exception {
    BearerToken operator;
    try (TensorholdClient open = TensorholdClient.connect(options)) {
      operator = BearerToken.of(open.access().init(false));
    }
    try (TensorholdClient admin = TensorholdClient.connect(options.withToken(operator))) {
      admin.access().limit("operator", IdentityLimits.newBuilder().setModels(9).build());
      Instant end = Instant.ofEpochSecond(4_000_000_000L);
      var _ = admin.access().createToken("ci", end, List.of());
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("counted");
      spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
      admin.create(spec.build());
      String page = page(port, "/metrics", 200);
      assertThat(figure(page, "identity_models{identity=\"operator\"}")).isEqualTo(1);
      assertThat(figure(page, "identity_models_limit{identity=\"operator\"}")).isEqualTo(9);
      assertThat(figure(page, "token_expiry_timestamp_seconds{identity=\"ci\"}"))
          .isEqualTo((double) end.getEpochSecond());
    }
  }

  @Test
  void manualSaysWhatToDoAtEachAlert() throws Exception {
    assertThat(Files.readString(Path.of("../../docs/operations.md")))
        .contains(found(ALERT, 1, MONITORING.resolve("alerts.yml")));
  }

  @Test
  void alertsFireAtTheirFaultsOnly() throws Exception {
    assumeTrue(hasPromtool(), "promtool of Prometheus is not installed");
    String tests = MONITORING.resolve("alerts_test.yml").toString();
    assertThat(promtool("", "test", "rules", tests)).contains("SUCCESS").doesNotContain("FAILED");
    assertThat(Files.readString(Path.of(tests)))
        .contains(found(ALERT, 1, MONITORING.resolve("alerts.yml")));
  }

  private static boolean hasPromtool() {
    return Stream.of(System.getenv("PATH").split(File.pathSeparator, -1))
        .anyMatch(folder -> Files.isExecutable(Path.of(folder, "promtool")));
  }

  /** What promtool writes about an input. */
  private static String promtool(String input, String... arguments) throws Exception {
    List<String> command = new ArrayList<>(List.of("promtool"));
    command.addAll(List.of(arguments));
    Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
    try (OutputStream in = process.getOutputStream()) {
      in.write(input.getBytes(StandardCharsets.UTF_8));
    }
    return new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
  }

  private static Set<String> found(Pattern pattern, int group, Path file) throws IOException {
    Set<String> found = new TreeSet<>();
    pattern.matcher(Files.readString(file)).results().forEach(one -> found.add(one.group(group)));
    assertThat(found).isNotEmpty();
    return found;
  }

  private static Set<String> names(String page) {
    return page.lines()
        .filter(line -> !line.startsWith("#"))
        .map(line -> line.replaceAll("[{ ].*", ""))
        .collect(Collectors.toSet());
  }

  private static void isHealthy(String server, TlsIdentity tls, int port) throws Exception {
    assertThat(page(port, "/livez", 200)).startsWith("ok");
    assertThat(page(port, "/readyz", 200)).startsWith("ok");
    assertThat(page(port, "/", 404)).contains("/readyz");
    assertThat(page(port, "/metrics/more", 404)).contains("/metrics");
    int colon = server.indexOf(':');
    ManagedChannel channel =
        ChannelSettings.client(
                server.substring(0, colon), Integer.parseInt(server.substring(colon + 1)), tls)
            .build();
    try {
      for (String service : List.of("", BlocksGrpc.SERVICE_NAME, CatalogGrpc.SERVICE_NAME)) {
        HealthCheckRequest request = HealthCheckRequest.newBuilder().setService(service).build();
        assertThat(HealthGrpc.newBlockingStub(channel).check(request).getStatus())
            .isEqualTo(ServingStatus.SERVING);
      }
    } finally {
      channel.shutdownNow();
    }
  }

  private static String page(int port, String path, int status) throws Exception {
    try (HttpClient http = HttpClient.newHttpClient()) {
      URI address = URI.create("http://127.0.0.1:" + port + path);
      HttpResponse<String> answer =
          http.send(HttpRequest.newBuilder(address).build(), HttpResponse.BodyHandlers.ofString());
      assertThat(answer.statusCode()).isEqualTo(status);
      return answer.body();
    }
  }

  private static double figure(String page, String name) {
    return page.lines()
        .filter(line -> line.startsWith("tensorhold_" + name + " "))
        .mapToDouble(line -> Double.parseDouble(line.substring(line.indexOf(' '))))
        .findFirst()
        .orElseThrow(() -> new AssertionError("no " + name + " in " + page));
  }

  @Test
  void aShardWhoseOnlyServerIsDownCountsAsLeaderless() throws Exception {
    int port = LocalCluster.freePort();
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(
          1, "--shards=2", "--replication=1", "--metrics.listen=127.0.0.1:" + port);
      Replicas.until("the founder", () -> Replicas.logged(processes, 0, "serves on"));
      processes.startServers(1);
      Replicas.until("the other", () -> Replicas.logged(processes, 1, "serves on"));
      Replicas.until("a shard to move", () -> figure(port, "shards_held") == 1);
      assertThat(figure(port, "shards_leaderless")).isZero();
      processes.kill(1);
      Replicas.until("its loss", () -> figure(port, "servers_unreachable") == 1);
      assertThat(figure(port, "shards_leaderless")).isEqualTo(1);
    }
  }

  /** Kubernetes evicts the next server as soon as this one is ready. */
  @Test
  void aNewServerIsNotReadyBeforeItVotesOnItsShards() throws Exception {
    int port = LocalCluster.freePort();
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=4");
      Replicas.until("the founder", () -> Replicas.logged(processes, 0, "serves on"));
      processes.startServers(1);
      Replicas.until("the second", () -> Replicas.logged(processes, 1, "serves on"));
      processes.startServers(1, "--metrics.listen=127.0.0.1:" + port);
      Replicas.until("the third", () -> Replicas.logged(processes, 2, "serves on"));
      Replicas.until("its readiness", () -> figure(port, "ready") == 1);
      assertThat(figure(port, "shards_held")).isEqualTo(4);
      assertThat(figure(port, "catalog_voters")).isEqualTo(3);
    }
  }

  private static double figure(int port, String name) {
    try {
      return figure(page(port, "/metrics", 200), name);
    } catch (Exception e) {
      throw new AssertionError(e);
    }
  }

  /** Kubernetes restarts a server whose probe fails. */
  @Test
  void oneAddressDoesNotKeepProbesOut() throws Exception {
    int port = LocalCluster.freePort();
    InetAddress other = InetAddress.getByName("127.0.0.2");
    List<Socket> silent = new ArrayList<>();
    try (LocalCluster processes = Replicas.processes()) {
      processes.startServers(1, "--shards=1", "--metrics.listen=127.0.0.1:" + port);
      ClientOptions options =
          new ClientOptions(List.of(processes.servers())).withDeadline(Duration.ofSeconds(60));
      try (TensorholdClient client = TensorholdClient.connect(options)) {
        assertThat(client.list("", false)).isEmpty(); // it serves
      }
      for (int i = 0; i <= 64; i++) {
        silent.add(new Socket(InetAddress.getLoopbackAddress(), port, other, 0));
      }
      assertThat(answers(silent.getLast())).as("one too many").isFalse();
      assertThat(answers(silent.getFirst())).isTrue();
      assertThat(page(port, "/livez", 200)).isEqualTo("ok\n");
      assertThat(page(port, "/nothing", 404)).contains("/metrics");
      assertThat(page(port, "/metrics?name%5B%5D=tensorhold_ready", 200))
          .contains("tensorhold_ready ")
          .doesNotContain("jvm_");
    } finally {
      for (Socket one : silent) {
        one.close();
      }
    }
  }

  private static boolean answers(Socket connection) {
    try {
      connection
          .getOutputStream()
          .write("GET /livez HTTP/1.0\r\n\r\n".getBytes(StandardCharsets.UTF_8));
      return connection.getInputStream().read() >= 0;
    } catch (IOException reset) {
      return false;
    }
  }
}
