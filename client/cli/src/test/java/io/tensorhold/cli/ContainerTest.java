package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.net.InetAddress;
import java.net.NetworkInterface;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Servers as containers run them: all by deploy/docker/entrypoint, with the same settings. */
@Timeout(600)
@Tag("long")
class ContainerTest {
  private static final Path ENTRYPOINT = Path.of("../../deploy/docker/entrypoint");

  private final List<Integer> ports = new ArrayList<>();
  private final Process[] servers = new Process[3];
  private LocalCluster machine;
  private String addresses;

  @BeforeEach
  void image() throws IOException {
    machine = Replicas.processes();
    for (int i = 0; i < 3 * servers.length; i++) {
      ports.add(LocalCluster.freePort());
    }
    addresses = address(0) + "," + address(3) + "," + address(6);
    String java =
        machine.java("-Xmx512m").stream().map("'%s'"::formatted).collect(Collectors.joining(" "));
    Path command = machine.directory().resolve("tensorhold");
    Files.writeString(command, "#!/bin/sh\nexec %s \"$@\"\n".formatted(java));
    Files.setPosixFilePermissions(command, PosixFilePermissions.fromString("rwx------"));
  }

  @AfterEach
  void stop() throws InterruptedException {
    for (Process server : servers) {
      if (server != null) {
        server.destroy();
      }
    }
    for (Process server : servers) {
      if (server != null && !server.waitFor(1, TimeUnit.MINUTES)) {
        server.destroyForcibly().waitFor();
      }
    }
    machine.close();
  }

  private String address(int port) {
    return "127.0.0.1:" + ports.get(port);
  }

  private Path volume(int server) {
    return machine.directory().resolve("volume-" + server);
  }

  private ProcessBuilder container(int server, String command) {
    ProcessBuilder container = new ProcessBuilder(ENTRYPOINT.toString(), command);
    Map<String, String> environment = container.environment();
    environment.keySet().removeIf(name -> name.startsWith("TENSORHOLD_"));
    environment.merge("PATH", machine.directory() + ":", (path, first) -> first + path);
    environment.put("TENSORHOLD_SERVERS", addresses);
    environment.put("TENSORHOLD_ADVERTISE", address(3 * server));
    environment.put("TENSORHOLD_LISTEN", address(3 * server));
    environment.put("TENSORHOLD_RAFT_LISTEN", address(3 * server + 1));
    environment.put("TENSORHOLD_METRICS_LISTEN", address(3 * server + 2));
    environment.put("TENSORHOLD_DATA_DIR", volume(server).toString());
    environment.put("TENSORHOLD_SHARDS", "2");
    environment.put("TENSORHOLD_RAFT_ELECTION_TIMEOUT_MIN", "1000");
    environment.put("TENSORHOLD_RAFT_ELECTION_TIMEOUT_MAX", "2000");
    return container.redirectErrorStream(true).redirectOutput(log(server).toFile());
  }

  private Path log(int server) {
    return machine.directory().resolve("log-" + server);
  }

  private void start(int server) throws IOException {
    servers[server] = container(server, "server").start();
  }

  private void untilLogged(int server, String text) {
    Replicas.until(
        text,
        () -> {
          try {
            return Files.readString(log(server)).contains(text);
          } catch (IOException e) {
            throw new UncheckedIOException(e);
          }
        });
  }

  @Test
  void serversThatStartAlikeAreOneClusterAlsoWithoutTheFirstOnesVolume() throws Exception {
    for (int server = 2; server >= 0; server--) {
      start(server);
    }
    ClientOptions options =
        new ClientOptions(List.of(addresses.split(",", -1))).withDeadline(Duration.ofMinutes(5));
    String cluster;
    try (TensorholdClient client = TensorholdClient.connect(options)) {
      Replicas.until("three replicas", () -> Replicas.placed(client));
      cluster = client.map().getClusterId();
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("kept");
      spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
      ModelHandle model = client.create(spec.build());
      try (Session session = client.openSession("container")) {
        session
            .push(
                model.parameter("w"),
                Operation.ASSIGN,
                Codec.F32,
                MemorySegment.ofArray(new float[] {3, 4}))
            .join();
      }
    }
    assertThat(
            container(1, "health")
                .redirectOutput(ProcessBuilder.Redirect.DISCARD)
                .start()
                .waitFor())
        .isZero();
    copiedSettingsRemoveNobody();

    for (Process server : servers) {
      server.destroy();
    }
    for (Process server : servers) {
      assertThat(server.waitFor()).isEqualTo(143);
    }

    Files.move(volume(0), machine.directory().resolve("lost"));
    start(0);
    untilLogged(0, "no cluster answers");
    assertThat(volume(0).resolve("IDENTITY")).doesNotExist();
    start(1);
    start(2);
    untilLogged(0, "joining as a new server");
    try (TensorholdClient client = TensorholdClient.connect(options)) {
      Replicas.until(
          "three replicas",
          () -> Files.exists(volume(0).resolve("IDENTITY")) && Replicas.placed(client));
      assertThat(client.map().getClusterId()).isEqualTo(cluster);
      Parameter weights = client.model("kept").parameter("w");
      assertThat(client.pullFloats(weights)).containsExactly(3, 4);
    }
  }

  private void copiedSettingsRemoveNobody() throws Exception {
    ProcessBuilder copy = container(1, "server").redirectOutput(log(3).toFile());
    copy.environment().put("TENSORHOLD_LISTEN", "127.0.0.1:" + LocalCluster.freePort());
    copy.environment().put("TENSORHOLD_DATA_DIR", volume(3).toString());
    Process twin = copy.start();
    try {
      untilLogged(3, "is running at " + address(3));
    } finally {
      twin.destroy();
      twin.waitFor();
    }
  }

  @Test
  void aWaitingContainerOutlivesBrokenPipes() throws Exception {
    start(0);
    Replicas.until("a greeting", this::greets);
    ProcessHandle greeter =
        servers[0]
            .children()
            .filter(child -> child.info().command().orElse("").contains("perl"))
            .findAny()
            .orElseThrow();
    assertThat(new ProcessBuilder("sh", "-c", "kill -PIPE " + greeter.pid()).start().waitFor())
        .isZero();
    assertThat(greets()).isTrue();
  }

  private boolean greets() {
    try (Socket caller = new Socket(InetAddress.getLoopbackAddress(), ports.getFirst())) {
      return caller.getInputStream().read() >= 0;
    } catch (IOException notYet) {
      return false;
    }
  }

  @Test
  void serverThatHasLostOnlyItsIdentityEndsBeforeItAsksTheOthers() throws Exception {
    Files.createFile(Files.createDirectories(volume(1).resolve("raft/group")).resolve("log"));
    start(1);
    assertThat(servers[1].waitFor()).isNotZero();
    assertThat(log(1)).content().contains("has no IDENTITY").doesNotContain("no data yet");
  }

  @Test
  void serverWhoseVolumeCanNotBeReadEndsBeforeItAsksTheOthers() throws Exception {
    Files.createSymbolicLink(volume(1), machine.directory().resolve("unmounted/data"));
    start(1);
    assertThat(servers[1].waitFor()).isEqualTo(1);
    assertThat(log(1)).content().contains("can't read and write").doesNotContain("no data yet");
  }

  @Test
  void serversFindEachOtherOverIpv6AndNeedNoPortForMetrics() throws Exception {
    assumeTrue(NetworkInterface.getByInetAddress(InetAddress.ofLiteral("::1")) != null, "no IPv6");
    ProcessBuilder first = null;
    for (int server = 1; server >= 0; server--) {
      first = container(server, "server");
      Map<String, String> environment = first.environment();
      environment.put(
          "TENSORHOLD_SERVERS", "[::1]:%d,[::1]:%d".formatted(ports.get(0), ports.get(3)));
      environment.put("TENSORHOLD_ADVERTISE", "[::1]:" + ports.get(3 * server));
      environment.put("TENSORHOLD_LISTEN", "0.0.0.0:" + ports.get(3 * server));
      environment.put("TENSORHOLD_RAFT_LISTEN", "[::1]:" + ports.get(3 * server + 1));
      environment.put("TENSORHOLD_METRICS_LISTEN", "");
      servers[server] = first.start();
    }
    untilLogged(1, "serves on");
    first.command(ENTRYPOINT.toString(), "health").redirectOutput(ProcessBuilder.Redirect.DISCARD);
    assertThat(first.start().waitFor()).isZero();
  }

  @ParameterizedTest
  @CsvSource({
    "TENSORHOLD_DATA_DIR, ~/data, has no IDENTITY",
    "TENSORHOLD_CONFIG, ~/server.yaml, name it in TENSORHOLD_DATA_DIR"
  })
  void dataAreNotTakenAsLostForTheWayTheyAreNamed(String variable, String value, String said)
      throws Exception {
    Path home = volume(1);
    Files.createFile(Files.createDirectories(home.resolve("data/raft/group")).resolve("log"));
    Files.writeString(home.resolve("server.yaml"), "data-dir: ~/data\n");
    ProcessBuilder container = container(1, "server");
    container.environment().remove("TENSORHOLD_DATA_DIR");
    container.environment().putAll(Map.of("HOME", home.toString(), variable, value));
    servers[1] = container.start();
    untilLogged(1, said);
    assertThat(servers[1].waitFor()).isNotZero();
    assertThat(log(1)).content().doesNotContain("no data yet");
  }
}
