package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.FreePort;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.catalog.FormatLevel;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.ServerSocket;
import java.net.URI;
import java.net.URL;
import java.nio.charset.Charset;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** What keeps a server from starting, and what its operator reads then. */
@Tag("long")
class StartTest {
  @TempDir private Path folder;

  private static String port() throws IOException {
    return "127.0.0.1:" + FreePort.find();
  }

  private static TensorholdServer start(Path data, String... more) throws IOException {
    return TensorholdServer.start(config(data, more));
  }

  private static ServerConfig config(Path data, String... more) throws IOException {
    List<String> flags = new ArrayList<>(List.of("--shards=1", "--memory.budget=32MiB"));
    flags.add("--data-dir=" + data);
    flags.add("--listen=" + port());
    flags.add("--raft.listen=" + port());
    flags.addAll(Arrays.asList(more));
    return ConfigSource.read(flags.toArray(String[]::new), Map.of());
  }

  @Test
  void helpExplainsEveryKeyAndNamesItsDefault() throws IOException {
    ByteArrayOutputStream help = new ByteArrayOutputStream();
    ServerHelp.print(new PrintStream(help, true, StandardCharsets.UTF_8));
    assertThat(help.toString(StandardCharsets.UTF_8))
        .contains("--memory.budget", "TENSORHOLD_MEMORY_BUDGET", "(default: 1GiB)")
        .doesNotContain("null", "`", "](");
    List<String> stated =
        Pattern.compile("(?m)^\\| `(\\S+)` \\| `(\\S+)` \\|")
            .matcher(Files.readString(Path.of("../docs/configuration.md")))
            .results()
            .map(line -> "--" + line.group(1) + "=" + line.group(2))
            .toList();
    assertThat(stated).hasSizeGreaterThan(10);
    assertThat(ConfigSource.read(stated.toArray(String[]::new), Map.of()))
        .isEqualTo(ServerConfig.DEFAULTS);
  }

  @Test
  void dataDirectoryOfAnotherProcess() throws IOException {
    try (TensorholdServer first = start(folder)) {
      assertThat(first.clusterId()).isNotEmpty();
      assertThatThrownBy(() -> start(folder))
          .isInstanceOf(StartFailure.class)
          .hasMessageContaining("held by another process");
    }
  }

  /** As one that was killed while it unpacked RocksDB's library leaves them. */
  @Test
  void temporaryFilesOfAKilledServerAreRemoved() throws IOException {
    Path left = DataDirectory.temporary(folder.toString()).resolve("rocksdb1");
    Files.createFile(Files.createDirectory(left).resolve("librocksdbjni.so"));
    assertThat(DataDirectory.temporary(folder.toString())).isEmptyDirectory();
  }

  @Test
  void portInUse() throws IOException {
    try (ServerSocket taken = new ServerSocket(0)) {
      assertThatThrownBy(() -> start(folder, "--listen=127.0.0.1:" + taken.getLocalPort()))
          .isInstanceOf(StartFailure.class)
          .hasMessageContaining("listen")
          .hasMessageContaining("in use");
    }
  }

  @Test
  void formatThatCouldNotBeWrittenIsRaisedLater() throws IOException {
    try (DataDirectory data = DataDirectory.open(folder)) {
      data.identify(new DataDirectory.Identity("a", "b", 1, true, true, null));
      Path unwritable = Files.createDirectory(DataFiles.temporary(data.files().identity()));
      assertThatThrownBy(() -> data.raiseFormat(3)).isInstanceOf(UncheckedIOException.class);
      Files.delete(unwritable);

      data.raiseFormat(3);

      assertThat(data.files().identity()).content().contains("format=3");
    }
  }

  /** A server without logs that had replicas must ask the others for them before it starts. */
  @Test
  void serverHasNoShardsBeforeItsFirstReplica() throws IOException {
    try (DataDirectory data = DataDirectory.open(folder)) {
      assertThat(data.hasShards()).isFalse();
      Files.createDirectories(data.files().shard(0).directory());
      assertThat(data.hasShards()).isTrue();
    }
  }

  @Test
  void filesOfTheUserStayAsTheyAre() throws IOException {
    Path notes = Files.createFile(Files.createDirectory(folder.resolve("tmp")).resolve("notes"));
    Path photo =
        Files.createFile(Files.createDirectory(folder.resolve("uploads")).resolve("photo"));
    Path script = Files.createFile(folder.resolve("run.sh"));
    assertThat(script.toFile().setExecutable(true)).isTrue();
    assertThat(DataDirectory.temporary(folder.toString())).isEmptyDirectory();
    try (DataDirectory data = DataDirectory.open(folder)) {
      assertThat(photo.startsWith(data.files().uploads())).isFalse();
    }
    assertThat(notes).exists();
    assertThat(script.toFile().canExecute()).isTrue();
    assertThatThrownBy(() -> DataDirectory.temporary("")).hasMessageContaining("data-dir is empty");
    assertThatThrownBy(() -> DataDirectory.temporary(script.toString()))
        .hasMessageContaining("is a file");
    assertThatThrownBy(() -> DataDirectory.temporary(folder + "/" + Character.toString(0x1F600)))
        .hasMessageContaining("beyond U+FFFF");
  }

  /** A server deletes what it does not expect in its own folders. */
  @ParameterizedTest
  @ValueSource(strings = {"raft/tweets/train.csv", "shards/000/staging/a", "catalog/transfer/a"})
  void foldersOfTheUserWithTheNamesOfItsOwnAreRefused(String name) throws IOException {
    Path file = folder.resolve(name);
    Files.createDirectories(file.getParent());
    Files.createFile(file);
    assertThatThrownBy(() -> stop(start(folder)))
        .isInstanceOf(StartFailure.class)
        .hasMessageContainingAll("has no IDENTITY", name, "another --data-dir");
    assertThat(file).exists();
  }

  /** A new cluster gives its models the ids that the stored ones have. */
  @Test
  void noClusterIsCreatedOverTheDataOfAnother() throws IOException {
    stop(start(folder));
    DataFiles files = new DataFiles(folder);
    Files.delete(files.identity());
    FileUtil.delete(files.logs());
    assertThatThrownBy(() -> stop(start(folder)))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("has no IDENTITY");
  }

  /** As root it would close /tmp to everybody else. */
  @Test
  void folderThatUsersShareStaysOpen() throws IOException {
    Files.setAttribute(folder, "unix:mode", 01777);
    DataDirectory.open(folder).close();
    assertThat((int) Files.getAttribute(folder, "unix:mode") & 07777).isEqualTo(01777);
  }

  @Test
  void whatIsPutBesideTheLogsStays() throws IOException {
    stop(start(folder));
    Path copy = Files.createDirectory(new DataFiles(folder).logs().resolve("tweets"));
    Path file = Files.createFile(copy.resolve("train.csv"));
    stop(start(folder));
    assertThat(file).exists();
  }

  @Test
  void onePortIsNotTakenForTwo() {
    assertThatThrownBy(
            () -> start(folder, "--metrics.listen=127.0.0.1:1", "--http.listen=127.0.0.1:1"))
        .hasMessageContaining("metrics.listen and http.listen are both 127.0.0.1:1");
  }

  @Test
  void newerFormat() throws IOException {
    Files.writeString(
        folder.resolve("IDENTITY"),
        "format=%d\nserver-id=a\ncluster-id=b\nshards=1\n".formatted(FormatLevel.LATEST + 1));
    assertThatThrownBy(() -> start(folder))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining(
            "has format %d; this server knows up to %d",
            FormatLevel.LATEST + 1, FormatLevel.LATEST);
  }

  /** Earlier releases open earlier formats alone, and would misread what comes with later ones. */
  @Test
  void wayBackToEarlierReleasesIsOpenAsLongAsItIsAskedFor() throws Exception {
    Path identity = folder.resolve("IDENTITY");
    try (TensorholdServer first = start(folder, "--upgrade.reversible=true")) {
      assertThat(first.clusterId()).isNotEmpty();
      TimeUnit.SECONDS.sleep(2); // in which it would have ended
      assertThat(identity).content().contains("format=1");
    }
    try (TensorholdServer again = start(folder)) {
      assertThat(again.clusterId()).isNotEmpty();
      while (!Files.readString(identity).contains("format=" + FormatLevel.LATEST)) {
        TimeUnit.MILLISECONDS.sleep(50);
      }
    }
  }

  @Test
  void dataDirectoryOfAnotherCluster() throws IOException {
    try (TensorholdServer other = start(folder.resolve("other"))) {
      assertThat(other.me().getId()).isNotEmpty();
    }
    try (TensorholdServer here = start(folder.resolve("here"))) {
      assertThatThrownBy(() -> start(folder.resolve("other"), "--join=" + here.me().getAddress()))
          .isInstanceOf(StartFailure.class)
          .hasMessageContaining("another cluster");
    }
  }

  private static void stop(TensorholdServer server) {
    server.close();
  }

  /** Its first start ends because its identity can't be written. */
  @Test
  void joinerThatEndedEarlyJoinsAgainAndIsReadyWhileItsClusterAnswers() throws Exception {
    try (TensorholdServer first = start(folder.resolve("first"))) {
      String metrics = port();
      String[] flags = {
        "--join=" + first.me().getAddress(),
        "--listen=" + port(),
        "--raft.listen=" + port(),
        "--metrics.listen=" + metrics
      };
      Path data = folder.resolve("joiner");
      Path inTheWay = Files.createDirectories(data.resolve("IDENTITY.new"));
      assertThatThrownBy(() -> start(data, flags)).isInstanceOf(UncheckedIOException.class);

      Files.delete(inTheWay);
      try (TensorholdServer joiner = start(data, flags)) {
        assertThat(joiner.clusterId()).isEqualTo(first.clusterId());
        awaitReadiness(metrics, 200);
        stop(first); // which holds all shards
        awaitReadiness(metrics, 503);
      }
    }
  }

  private static void awaitReadiness(String metrics, int status) throws Exception {
    URL page = URI.create("http://" + metrics + "/readyz").toURL();
    long end = System.nanoTime() + Duration.ofMinutes(2).toNanos();
    while (((HttpURLConnection) page.openConnection()).getResponseCode() != status) {
      assertThat(System.nanoTime()).as("the time until /readyz is %d", status).isLessThan(end);
      Thread.sleep(200);
    }
  }

  @Test
  void unknownFsync() {
    assertThatThrownBy(() -> start(folder, "--raft.fsync=sometimes"))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("raft.fsync: value=\"sometimes\" allowed=always, interval, never");
    assertThatThrownBy(() -> start(folder, "--raft.fsync-interval=0"))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("raft.fsync-interval: value=0 allowed=1 or more milliseconds");
    assertThatThrownBy(() -> start(folder, "--raft.payloads=elsewhere"))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("raft.payloads: value=\"elsewhere\" allowed=beside, inside");
  }

  @Test
  void unknownKeysAreRefusedWhereverTheyStand() throws IOException {
    assertThatThrownBy(() -> ConfigSource.read(new String[] {"--budget=1GiB"}, Map.of()))
        .hasMessageContaining("flag --budget")
        .hasMessageContaining("memory.budget");
    assertThatThrownBy(() -> ConfigSource.read(new String[] {"--data-dri=x"}, Map.of()))
        .hasMessageEndingWith("did you mean --data-dir?");
    Path file = Files.writeString(folder.resolve("server.yaml"), "memory:\n  bugdet: 1GiB\n");
    assertThatThrownBy(() -> ConfigSource.read(new String[] {"--config=" + file}, Map.of()))
        .hasMessageContaining("memory.bugdet")
        .hasMessageContaining("server.yaml");
  }

  @ParameterizedTest
  @CsvSource({
    "--verbose --data-dir x, unknown flag --verbose",
    "--data-dir x --verbose, unknown flag --verbose",
    "--port 7070, did you mean --listen?",
    "--data-dir --shards 2, flag --data-dir has no value",
    "--data-dir --shards=2, flag --data-dir has no value"
  })
  void theFlagThatIsWrongIsNamed(String flags, String named) {
    assertThatThrownBy(() -> ConfigSource.read(flags.split(" ", -1), Map.of()))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining(named);
  }

  @Test
  void helpIsAskedForAfterOtherFlags() {
    assertThat(ServerMain.run(new String[] {"--shards", "2", "--help"})).isZero();
  }

  private ServerConfig config(String yaml) throws IOException {
    return config(yaml.getBytes(StandardCharsets.UTF_8));
  }

  private ServerConfig config(byte[] yaml) throws IOException {
    Path file = Files.write(folder.resolve("server.yaml"), yaml);
    return ConfigSource.read(new String[] {"--config=" + file}, Map.of("HOME", "/home/me"));
  }

  @Test
  void filesAreReadAsPeopleSaveThem() throws IOException {
    assertThat(config("")).isEqualTo(ServerConfig.DEFAULTS);
    assertThat(config("join: [db1:7070, '[::1]:7070']").joinAddresses())
        .containsExactly("db1:7070", "[::1]:7070");
    assertThat(config("join:\n  - db1:7070\n  - db2:7070\n").joinAddresses())
        .containsExactly("db1:7070", "db2:7070");
    assertThat(config("join: db1:7070, db2:7070,").joinAddresses())
        .containsExactly("db1:7070", "db2:7070");
    assertThat(config("raft:\n#  fsync: always\nshards: 4\njoin:\n").shards()).isEqualTo(4);
    assertThat(config("data-dir: ~/store\nlocal-socket: no\n"))
        .returns("/home/me/store", ServerConfig::dataDir)
        .returns(false, ServerConfig::localSocket);
    String umlaut = "# für Büro\nshards: 4\n";
    for (Charset charset :
        List.of(StandardCharsets.UTF_16, StandardCharsets.UTF_8, StandardCharsets.ISO_8859_1)) {
      assertThat(config(umlaut.getBytes(charset)).shards()).isEqualTo(4);
    }
    assertThat(config(("\ufeff" + umlaut).getBytes(StandardCharsets.UTF_16LE)).shards())
        .isEqualTo(4);
  }

  @Test
  void filesThatMayMeanSomethingElseAreRefused() {
    Map.of(
            "shards: 4\nmemory:\n  budget: 1GiB\nshards: 8\n", "shards",
            "memory:\n  budget: 1GiB\nmemory.budget: 2GiB\n", "memory.budget is set twice",
            "shards: 4\n---\nshards: 8\n", "---",
            "listen: [db1:7070]", "listen in",
            "memory: 2GiB", "memory.budget",
            "local-socket: maybe", "local-socket: value=\"maybe\"")
        .forEach(
            (yaml, named) ->
                assertThatThrownBy(() -> config(yaml))
                    .isInstanceOf(StartFailure.class)
                    .hasMessageContaining(named));
    assertThatThrownBy(() -> config("data-dir: /Büro".getBytes(StandardCharsets.ISO_8859_1)))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("UTF-8");
  }

  @Test
  void joiningWhatIsNoServerEndsAtOnce() throws IOException {
    try (TensorholdServer first = start(folder.resolve("first"))) {
      assertThatThrownBy(
              () -> start(folder.resolve("two"), "--join=" + first.me().getRaftAddress()))
          .isInstanceOf(StartFailure.class)
          .hasMessageContaining("raft.listen");
    }
    String own = port();
    assertThatThrownBy(() -> start(folder.resolve("two"), "--listen=" + own, "--join=" + own))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("its own address");
    assertThatThrownBy(() -> start(folder.resolve("two"), "--join=db1"))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("join: value=\"db1\" allowed=HOST:PORT");
    String unknown = "x".repeat(64) + ":7070"; // too long for a name server to be asked
    assertThatThrownBy(() -> start(folder.resolve("two"), "--join=" + unknown))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("can't be resolved");
  }

  /** Root runs the command in a directory that the service's user can write to. */
  @Test
  void createClusterFollowsNoLink() throws IOException {
    Path other = Files.writeString(folder.resolve("other"), "mine");
    Path data = Files.createDirectory(folder.resolve("data"));
    Files.createSymbolicLink(data.resolve("CREATE"), other);
    DataDirectory.createCluster(data, false);
    assertThat(other).hasContent("mine");
    assertThat(data.resolve("CREATE")).isEmptyFile();
  }

  /** All hosts can have the same file then, also when the disk of one is lost. */
  @Test
  void serverThatNamesServersToJoinCreatesAClusterOnlyWhenTold() throws IOException {
    String own = port();
    String[] flags = {"--listen=" + own, "--join=" + own};
    assertThatThrownBy(() -> start(folder, flags))
        .hasMessageContaining("create one: tensorhold create-cluster --data-dir " + folder);

    DataDirectory.createCluster(folder, true);
    String cluster;
    try (TensorholdServer first = start(folder, flags)) {
      cluster = first.clusterId();
    }
    assertThat(folder.resolve("CREATE")).doesNotExist();
    assertThatThrownBy(() -> DataDirectory.createCluster(folder, true))
        .hasMessageContaining("has the data of a server already");
    try (TensorholdServer again = start(folder, flags)) {
      assertThat(again.clusterId()).isEqualTo(cluster);
    }
  }

  /** As the package asks on each host, which may get the others' addresses before it starts. */
  @Test
  void aRequestForAClusterOfOneHostEndsWhenOthersAreNamed() throws IOException {
    String own = port();
    String[] alone = {"--data-dir=" + folder, "--listen=" + own, "--join=" + own};
    assertThat(ServerMain.createCluster(alone)).isZero();
    String other = "x".repeat(64) + ":7070"; // too long for a name server to be asked
    assertThatThrownBy(() -> start(folder, "--listen=" + own, "--join=" + own + "," + other))
        .hasMessageContaining("create one: tensorhold create-cluster");
    start(folder, "--listen=" + own, "--join=" + own).close();
  }

  /** Each folder stands for what is at the path of the data directory, with or without its disk. */
  @Test
  void whatAMountedDiskHasHiddenIsNotServedWithoutIt() throws IOException {
    Path file = folder.resolve("cluster");
    HostRecord host = HostRecord.of(Map.of(HostRecord.VARIABLE, file.toString()));
    DataDirectory.createCluster(folder.resolve("unstarted"), true);
    start(folder.resolve("unrecorded")).close();
    TensorholdServer.start(config(folder.resolve("hidden")), host).close();
    ServerConfig mounted = config(folder.resolve("mounted"));
    DataDirectory.createCluster(folder.resolve("mounted"), false);
    TensorholdServer.start(mounted, host).close();
    Path copy = Files.createDirectory(folder.resolve("copied"));
    for (String name : List.of("IDENTITY", HostRecord.START)) {
      Files.copy(folder.resolve("mounted").resolve(name), copy.resolve(name));
    }
    TensorholdServer.start(mounted, host).close();

    for (String uncovered : List.of("copied", "hidden", "unrecorded", "unstarted", "empty")) {
      assertThatThrownBy(() -> TensorholdServer.start(config(folder.resolve(uncovered)), host))
          .hasMessageContainingAll("this host serves cluster", "mount it");
    }
    TensorholdServer.start(mounted, host).close();

    Files.delete(file);
    TensorholdServer.start(mounted, host).close();
    assertThatThrownBy(() -> TensorholdServer.start(config(folder.resolve("hidden")), host))
        .hasMessageContaining("delete " + file);
  }

  @Test
  void aHostWithoutDataJoinsAnotherCluster() throws IOException {
    HostRecord host = new HostRecord(folder.resolve("cluster"));
    TensorholdServer.start(config(folder.resolve("former")), host).close();
    try (TensorholdServer other = start(folder.resolve("other"))) {
      ServerConfig emptied = config(folder.resolve("emptied"), "--join=" + other.me().getAddress());
      TensorholdServer.start(emptied, host).close();
      assertThat(folder.resolve("cluster")).content().startsWith(other.clusterId());
    }
  }

  @Test
  void flagsWinOverEnvironmentAndEnvironmentOverFile() throws IOException {
    Path file =
        Files.writeString(
            folder.resolve("server.yaml"),
            "shards: 2\nreplication: 1\nmemory:\n  budget: 1MiB\n  rocksdb-cache: 2MiB\n");
    ServerConfig config =
        ConfigSource.read(
            new String[] {"--config", file.toString(), "--shards", "4"},
            Map.of("TENSORHOLD_SHARDS", "3", "TENSORHOLD_MEMORY_BUDGET", "5MiB"));
    assertThat(config.shards()).isEqualTo(4);
    assertThat(config.memory()).isEqualTo(new ServerConfig.Memory("5MiB", "2MiB"));
    assertThat(config.replication()).isEqualTo(1);
    assertThat(config.raft()).isEqualTo(ServerConfig.DEFAULTS.raft());
  }

  /** A shell has them for clients, as docs/tls.md says. */
  @Test
  void variablesOfClientsDoNotChangeAServer() throws IOException {
    Path file = folder.resolve("server.yaml");
    Files.writeString(file, "tls: {certificate: own.pem, key: own.key, ca: servers.pem}");
    Map<String, String> client =
        Map.of(
            "TENSORHOLD_TLS_CERTIFICATE", "worker.pem",
            "TENSORHOLD_TLS_KEY", "worker.key",
            "TENSORHOLD_TLS_CA", "servers.pem");
    assertThat(ConfigSource.read(new String[] {"--config=" + file}, client).tls())
        .isEqualTo(new ServerConfig.Tls("own.pem", "own.key", "servers.pem", ""));
    assertThat(ConfigSource.read(new String[0], Map.of("TENSORHOLD_TLS_CA", "ca.pem")).tls().on())
        .isFalse();
    assertThat(ConfigSource.read(new String[0], client).tls().certificate())
        .as("as containers set it")
        .isEqualTo("worker.pem");
  }

  @Test
  void budgetBeyondTheMemoryOfTheHostIsRefused() {
    assertThatThrownBy(() -> start(folder, "--memory.budget=1000TiB"))
        .isInstanceOf(StartFailure.class)
        .hasMessageContaining("memory.budget: value=1000TiB allowed=up to ");
  }

  @Test
  void valuesAreChecked() {
    assertThatThrownBy(() -> ConfigSource.read(new String[] {"--shards=0"}, Map.of()))
        .hasMessageContaining("shards: value=0 allowed=1..256");
    assertThatThrownBy(() -> ConfigSource.read(new String[] {"--replication=2"}, Map.of()))
        .hasMessageContaining("replication: value=2 allowed=1, 3 or 5");
    assertThatThrownBy(() -> start(folder, "--memory.budget=lots"))
        .hasMessageContaining("memory.budget: value=\"lots\"");
    assertThatThrownBy(() -> start(folder, "--listen=0.0.0.0:7070"))
        .hasMessageContaining("advertise is missing");
  }

  @Test
  void slipsInTheEnvironmentLetNobodyInWithoutACertificate() throws IOException {
    Path file = folder.resolve("server.yaml");
    Files.writeString(
        file, "tls: {certificate: own.pem, key: own.key, ca: a.pem, client-ca: b.pem}");
    String[] flags = {"--config=" + file};
    assertThat(ConfigSource.read(flags, Map.of("TENSORHOLD_TLS_CLIENT_CA", "")).tls().clientCa())
        .isEqualTo("b.pem");
    for (String slip :
        List.of("TLS_CLIENTCA", "CLIENT_CA", "TLS_CLEINT_CA", "TLS_CLIENT_CA_FILE")) {
      Map<String, String> environment = Map.of("TENSORHOLD_" + slip, "c.pem");
      assertThatThrownBy(() -> ConfigSource.read(new String[0], environment))
          .hasMessageContaining("name it TENSORHOLD_TLS_CLIENT_CA");
      assertThat(ConfigSource.read(flags, environment).tls().clientCa()).isEqualTo("b.pem");
    }
    assertThat(ConfigSource.read(new String[0], Map.of("TENSORHOLD_CLIENT_ID", "7")))
        .isEqualTo(ServerConfig.DEFAULTS);
  }
}
