package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.MappingIterator;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.dataformat.yaml.YAMLFactory;
import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonDeserializer;
import com.google.gson.JsonElement;
import com.google.gson.JsonParser;
import com.sun.net.httpserver.HttpServer;
import io.tensorhold.server.base.ByteSize;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.OffsetDateTime;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * What is in deploy/kubernetes and deploy/docker, as far as it can be checked without running it.
 */
class DeploymentFilesTest {
  private static final Path DEPLOY = Path.of("../deploy");

  /** Variables that launcher and clients read, not the server's configuration. */
  private static final List<String> OTHERS =
      List.of("POD", "NAMESPACE", "TENSORHOLD_SERVERS", "TENSORHOLD_TOKEN", "TENSORHOLD_HEAP");

  private static final Gson GSON =
      new GsonBuilder()
          .registerTypeAdapter(
              OffsetDateTime.class,
              (JsonDeserializer<OffsetDateTime>)
                  (time, _, _) -> OffsetDateTime.parse(time.getAsString()))
          .create();

  private static List<JsonNode> documents(String yaml) throws IOException {
    ObjectMapper mapper = new ObjectMapper(new YAMLFactory());
    try (MappingIterator<JsonNode> all = mapper.readerFor(JsonNode.class).readValues(yaml)) {
      return all.readAll();
    }
  }

  private static void assertKnown(Iterable<String> variables) {
    assertThat(variables)
        .isSubsetOf(
            Stream.concat(
                    OTHERS.stream(), ConfigSource.allKeys().stream().map(ConfigSource::variable))
                .toList());
  }

  @Test
  void healthCheckAsksTheHostOfMetricsListen() throws Exception {
    HttpServer live = HttpServer.create(new InetSocketAddress("127.0.0.2", 0), 0);
    live.createContext("/livez", exchange -> exchange.sendResponseHeaders(200, -1));
    live.start();
    try {
      var health = new ProcessBuilder(DEPLOY.resolve("docker/entrypoint").toString(), "health");
      health
          .environment()
          .put("TENSORHOLD_METRICS_LISTEN", "127.0.0.2:" + live.getAddress().getPort());
      assertThat(health.start().waitFor()).isZero();
    } finally {
      live.stop(0);
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"a:1, b:1, c:1", "a:1,\nb:1,\nc:1\n", "\na:1\r\n\tb:1,,c:1"})
  void theEntrypointReadsAllServers(String servers, @TempDir Path folder) throws Exception {
    Files.createFile(folder.resolve("IDENTITY"));
    Path command =
        Files.writeString(folder.resolve("tensorhold"), "#!/bin/sh\necho $TENSORHOLD_JOIN");
    assertThat(command.toFile().setExecutable(true)).isTrue();
    var container = new ProcessBuilder(DEPLOY.resolve("docker/entrypoint").toString());
    container.environment().merge("PATH", folder + ":", (path, first) -> first + path);
    container.environment().put("TENSORHOLD_DATA_DIR", folder.toString());
    container.environment().put("TENSORHOLD_SERVERS", servers);
    container.environment().put("TENSORHOLD_ADVERTISE", "a:1");
    assertThat(container.start().getInputStream()).hasContent("b:1,c:1");
  }

  @ParameterizedTest
  @ValueSource(strings = {"", "#tls "})
  void manifestsAreWhatKubernetesKnows(String removed) throws Exception {
    String yaml = Files.readString(DEPLOY.resolve("kubernetes/tensorhold.yaml"));
    Map<String, JsonNode> byKind = new HashMap<>();
    for (JsonNode document : documents(yaml.replace(removed, ""))) {
      JsonElement json = JsonParser.parseString(document.toString());
      String kind = document.get("kind").asText();
      Class<?> model = Class.forName("io.kubernetes.client.openapi.models.V1" + kind);
      var _ = model.getMethod("validateJsonElement", JsonElement.class).invoke(null, json); // names
      assertThat(GSON.fromJson(json, model)).isNotNull(); // types
      byKind.put(kind, document);
    }
    JsonNode set = byKind.get("StatefulSet");
    JsonNode server = set.at("/spec/template/spec/containers/0");
    Map<String, String> environment = new HashMap<>();
    server
        .get("env")
        .forEach(v -> environment.put(v.get("name").asText(), v.path("value").asText()));
    assertKnown(environment.keySet());
    String name = set.at("/metadata/name").asText();
    assertThat(environment.get("TENSORHOLD_SERVERS").split(", *", -1))
        .as("what its pods call themselves")
        .containsExactlyElementsOf(
            IntStream.range(0, set.at("/spec/replicas").asInt())
                .mapToObj(pod -> name + "-" + pod)
                .map(pod -> environment.get("TENSORHOLD_ADVERTISE").replace("$(POD)", pod))
                .toList());
    assertThat(environment.get("TENSORHOLD_ADVERTISE"))
        .contains("." + set.at("/spec/serviceName").asText() + ".");
    JsonNode ingress = byKind.get("NetworkPolicy").at("/spec/ingress");
    assertThat(ingress).as("a rule without sources admits all").allMatch(rule -> rule.has("from"));
    List<JsonNode> reaching = new ArrayList<>();
    ingress.forEach(rule -> rule.get("ports").forEach(p -> addIfRaft(reaching, rule, p)));
    assertThat(reaching).singleElement().as("who reaches raft.listen").isEqualTo(podsOf(set));
    assertThat(ingress.findValuesAsText("port"))
        .as("open where the network plugin ignores endPort")
        .containsAll(server.get("ports").findValuesAsText("containerPort"));

    long limit = bytes(server.at("/resources/limits/memory").asText() + "B");
    assertThat(limit - bytes(environment.get("TENSORHOLD_MEMORY_BUDGET"))).isEqualTo(1L << 30);

    List<String> volumes = new ArrayList<>();
    set.at("/spec/template/spec/volumes").forEach(v -> volumes.add(v.get("name").asText()));
    set.at("/spec/volumeClaimTemplates").forEach(v -> volumes.add(v.at("/metadata/name").asText()));
    assertThat(volumes).hasSameElementsAs(server.get("volumeMounts").findValuesAsText("name"));
  }

  private static void addIfRaft(List<JsonNode> reaching, JsonNode rule, JsonNode ports) {
    int first = ports.get("port").asInt();
    if (first <= 7071 && 7071 <= ports.path("endPort").asInt(first)) {
      reaching.add(rule.path("from"));
    }
  }

  /** The pods of a set, as a rule of a network policy names them. */
  private static JsonNode podsOf(JsonNode set) {
    ObjectMapper json = new ObjectMapper();
    return json.createArrayNode()
        .add(json.createObjectNode().set("podSelector", set.at("/spec/selector")));
  }

  private static long bytes(String size) {
    return ByteSize.of("size", size).bytes();
  }

  @Test
  void composeNamesEachServerAsItNamesItself() throws IOException {
    String yaml = Files.readString(DEPLOY.resolve("docker/compose.yaml"));
    JsonNode services = documents(yaml).getFirst().get("services");
    String named = String.join(",", services.findValuesAsText("TENSORHOLD_ADVERTISE"));
    assertThat(yaml.replace(":?is the address of this machine", ""))
        .contains("TENSORHOLD_SERVERS: " + named + "\n");
    for (JsonNode service : services) {
      List<String> variables = new ArrayList<>();
      service.get("environment").fieldNames().forEachRemaining(variables::add);
      variables.remove("<<");
      assertKnown(variables);
    }
  }

  /** Otherwise each host that is installed with the settings of a cluster creates one. */
  @Test
  void packageCreatesAClusterOnlyForAHostAlone(@TempDir Path root) throws Exception {
    String alone = Files.readString(DEPLOY.resolve("debian/server.yaml"));
    assertThat(createsCluster(root, alone)).isTrue();
    assertThat(createsCluster(root, alone.replace("join: ", "join: host2:7070, "))).isFalse();
    assertThat(createsCluster(root, "join: [host1:7070, host2:7070]")).isFalse();
  }

  /** Runs the script of a first installation, with files and commands in a directory. */
  private static boolean createsCluster(Path root, String configuration) throws Exception {
    Path called = root.resolve("called");
    Files.deleteIfExists(called);
    Files.writeString(root.resolve("server.yaml"), configuration);
    String script =
        Files.readString(DEPLOY.resolve("debian/postinst"))
            .replace("/opt/tensorhold/bin/prepare", "false")
            .replace("/etc/tensorhold/", root + "/")
            .replace("/var/lib/tensorhold", root + "/data")
            .replace("/run/systemd", root + "/none");
    String commands =
        "getent() { :; }; install() { :; }; tensorhold() { touch '" + called + "'; }\n";
    Process installation =
        new ProcessBuilder("sh", "-c", commands + script, "postinst", "configure")
            .inheritIO()
            .start();
    assertThat(installation.waitFor()).isZero();
    return Files.exists(called);
  }

  /** To dpkg, a package that was removed and is installed again has a former version. */
  @Test
  void packageStartsItsServiceWhenItIsInstalledAgain(@TempDir Path root) throws Exception {
    Files.createDirectories(root.resolve("run/systemd/system"));
    assertThat(service(root, "install", "0.3.0")).contains("enable --now tensorhold");
    assertThat(service(root, "upgrade", "0.3.0")).contains("try-restart").doesNotContain("enable");
  }

  @Test
  void packageLeavesAMaskedServiceAlone(@TempDir Path root) throws Exception {
    Files.createDirectories(root.resolve("run/systemd/system"));
    Files.writeString(root.resolve("state"), "masked");
    assertThat(service(root, "install", "0.3.0")).doesNotContain("enable");
    assertThat(service(root, "upgrade", "0.3.0")).doesNotContain("restart");
  }

  @Test
  void packageStartsNoServiceThatThePolicyOfTheHostForbids(@TempDir Path root) throws Exception {
    Files.createDirectories(root.resolve("run/systemd/system"));
    Path policy = Files.writeString(root.resolve("policy-rc.d"), "#!/bin/sh\nexit 101\n");
    assertThat(policy.toFile().setExecutable(true)).isTrue();
    assertThat(service(root, "install", "0.3.0")).contains("enable tensorhold");
    assertThat(service(root, "upgrade", "0.3.0")).doesNotContain("try-restart");
  }

  /** A server needs a token in its environment to join a cluster with access control. */
  @Test
  void serviceHasTheVariablesOfTheFileThatTheManualNames() throws IOException {
    String file = "/etc/tensorhold/environment";
    assertThat(Files.readString(DEPLOY.resolve("systemd/tensorhold.service")))
        .contains("\nEnvironmentFile=-" + file + "\n");
    assertThat(Files.readString(Path.of("../docs/operations.md"))).contains("`" + file + "`");
  }

  /** What the scripts of the package ask of systemd. */
  private static String service(Path root, String how, String former) throws Exception {
    String commands =
        """
        getent() { :; }
        tensorhold() { :; }
        systemctl() { if [ "$1" = is-enabled ]; then cat '%s'; else echo "$*"; fi; }
        """
            .formatted(root.resolve("state"));
    StringBuilder printed = new StringBuilder();
    for (List<String> script :
        List.of(List.of("preinst", how, former), List.of("postinst", "configure", former))) {
      String text =
          Files.readString(DEPLOY.resolve("debian").resolve(script.getFirst()))
              .replace("/etc/tensorhold/", DEPLOY.resolve("debian") + "/")
              .replace("/opt/tensorhold/bin/prepare", "false")
              .replace("/usr/sbin/", root + "/")
              .replace("/run/", root + "/run/");
      List<String> command = new ArrayList<>(List.of("sh", "-c", commands + text));
      command.addAll(script);
      Process ended = new ProcessBuilder(command).redirectErrorStream(true).start();
      printed.append(new String(ended.getInputStream().readAllBytes(), StandardCharsets.UTF_8));
      assertThat(ended.waitFor()).as(printed.toString()).isZero();
    }
    return printed.toString();
  }

  /** An upgrade restarts the host's server, which may be the one that keeps a majority. */
  @Test
  void packageIsNotUpgradedInAClusterThatIsNotHealthy() throws Exception {
    String down = "server 3f9c01ab does not answer\ncluster c2 is NOT healthy: 3 servers";
    assertThat(upgrade("cluster c2 is healthy", 0, "")).isEqualTo("0");
    assertThat(upgrade(down, 1, ""))
        .contains("server 3f9c01ab does not answer", "TENSORHOLD_UPGRADE=force")
        .endsWith("1");
    assertThat(upgrade(down, 1, "force")).isEqualTo("0");
    assertThat(upgrade("a token is missing", 1, ""))
        .contains("without knowing whether the cluster is healthy: a token is missing")
        .endsWith("0");
  }

  /** What the script before an upgrade prints, and its exit status, by what `status` says. */
  private static String upgrade(String said, int status, String force) throws Exception {
    String script =
        Files.readString(DEPLOY.resolve("debian/preinst"))
            .replace("/etc/tensorhold/", DEPLOY.resolve("debian") + "/")
            .replace("/run/systemd/system", "/");
    String commands =
        """
        systemctl() { :; }
        tensorhold() { [ "$*" = "status --timeout 10 --servers 127.0.0.1:7070" ] && echo "%s"; return %d; }
        """
            .formatted(said, status);
    ProcessBuilder upgrade =
        new ProcessBuilder("sh", "-c", commands + script, "preinst", "upgrade");
    upgrade.environment().put("TENSORHOLD_UPGRADE", force);
    upgrade.environment().remove("TENSORHOLD_SERVERS");
    Process ended = upgrade.redirectErrorStream(true).start();
    String printed = new String(ended.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    return printed + ended.waitFor();
  }
}
