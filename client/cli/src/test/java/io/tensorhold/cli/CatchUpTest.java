package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.ReplicaStatus;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.LongSummaryStatistics;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.TestMethodOrder;
import org.junit.jupiter.api.Timeout;

/**
 * Replicas that the log can't bring up to date: far behind, damaged, different, on a new disk. One
 * cluster goes through all of it, in this order; each scenario ends with equal replicas.
 */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@TestMethodOrder(MethodOrderer.OrderAnnotation.class)
@Tag("long")
class CatchUpTest {
  /** 256 KiB in 8 blocks. */
  private static final int ELEMENTS = 8 << 13;

  /** Pushes of so little stand in Ratis's log itself, whose segments they fill soon. */
  private static final int SMALL_ELEMENTS = 256;

  private final LocalCluster processes = SharedCluster.processes();
  private final TensorholdClient client = SharedCluster.client();
  private Parameter counter;
  private List<Parameter> small;
  private PushStream stream;
  private long expected;

  @BeforeAll
  void start() throws IOException, InterruptedException {
    SharedCluster.ready();
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setName("big").addParameters(tensor("c", ELEMENTS, 1 << 13));
    List<String> names = IntStream.range(0, 8).mapToObj(i -> "small" + i).toList();
    names.forEach(name -> spec.addParameters(tensor(name, SMALL_ELEMENTS, SMALL_ELEMENTS)));
    ModelHandle model = client.create(spec.build());
    counter = model.parameter("c");
    small = names.stream().map(model::parameter).toList(); // on both shards
  }

  private static ParameterSpec tensor(String name, int elements, int blockElements) {
    return ParameterSpec.newBuilder()
        .setName(name)
        .setDtype(DType.F32)
        .addDims(elements)
        .setBlockElements(blockElements)
        .build();
  }

  @AfterAll
  void stop() {
    SharedCluster.clear();
  }

  private void pushes(int count) {
    long before = stream.acked.get();
    Replicas.until("acknowledgements", () -> stream.acked.get() >= before + count);
  }

  private Path shard(int server, int shard) {
    return processes.directory().resolve("server-%d/shards/%03d".formatted(server, shard));
  }

  private int count(int server, String text) {
    try {
      return processes.log(server).split(Pattern.quote(text), -1).length - 1;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /** Ends the stream; whatever was sent is there once, and everywhere. */
  private void endsEqual() {
    stream.close();
    expected += stream.sent.get();
    untilEqual();
    assertThat(client.pullFloats(counter)).containsOnly((float) expected);
  }

  private void untilEqual() {
    Replicas.until("all servers", () -> client.status(false).size() == 3);
    Replicas.until("the log to be applied everywhere", () -> Replicas.caughtUp(client));
    Replicas.until("equal checksums", () -> Replicas.checksumsAgree(client));
  }

  /**
   * Waits until a server's shards have cut their logs after what was written so far. They are cut
   * in whole segments: it takes 64 MiB of large pushes to fill one, or some hundred small ones.
   */
  private void untilCut(int server) {
    Path logs = processes.directory().resolve("server-%d/raft".formatted(server));
    Map<Path, LongSummaryStatistics> before = segments(logs);
    MemorySegment values = MemorySegment.ofArray(new float[SMALL_ELEMENTS]);
    try (Session session = client.openSession("small pushes")) {
      Replicas.until(
          "two logs to be cut",
          () -> {
            for (int i = 0; i < 100; i++) { // one after another: the server would join them
              Parameter next = small.get(i % small.size());
              session.push(next, Operation.ADD, Codec.F32, values).join();
            }
            return segments(logs).entrySet().stream()
                    .filter(log -> log.getValue().getMin() > end(before, log.getKey()))
                    .count()
                == 2;
          });
    }
  }

  private static long end(Map<Path, LongSummaryStatistics> logs, Path group) {
    return logs.getOrDefault(group, new LongSummaryStatistics(1, 0, 0, 0)).getMax();
  }

  /** The first indexes of the segments of each group's log. */
  static Map<Path, LongSummaryStatistics> segments(Path logs) {
    Pattern segment = Pattern.compile("log_(?:inprogress_)?(\\d+).*");
    Map<Path, LongSummaryStatistics> all = new HashMap<>();
    try (Stream<Path> groups = Files.list(logs)) {
      for (Path group :
          groups.filter(Files::isDirectory).map(group -> group.resolve("current")).toList()) {
        try (Stream<Path> files = Files.list(group)) {
          LongSummaryStatistics first =
              files
                  .map(file -> segment.matcher(String.valueOf(file.getFileName())))
                  .filter(Matcher::matches)
                  .mapToLong(name -> Long.parseLong(name.group(1)))
                  .summaryStatistics();
          if (first.getCount() > 0) { // a segment that is being closed can be missed
            all.put(group, first);
          }
        }
      }
      return all;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  @Test
  @Order(1)
  void followerThatMissedMoreThanTheLogHoldsFetchesTheDatabase() throws Exception {
    stream = new PushStream(client, counter);
    pushes(2);
    processes.kill(2);
    int fetches = count(2, "fetching shard");
    untilCut(0);
    untilCut(1);
    SharedCluster.restart(2);
    Replicas.until("a fetch to begin", () -> count(2, "fetching shard") > fetches);
    processes.kill(2);
    pushes(10);
    SharedCluster.restart(2);
    endsEqual();
    assertThat(shard(2, 0).resolve("received")).doesNotExist();
  }

  @Test
  @Order(2)
  void damagedReplicasAreReportedAndRepaired() throws Exception {
    stream = new PushStream(client, counter);
    pushes(10);
    processes.kill(1);
    int repairs = count(1, "is repaired");
    flipBytes(shard(1, 0).resolve("db"));
    delete(shard(1, 1).resolve("db"));
    SharedCluster.restart(1);
    Replicas.until("all servers", () -> client.status(true).size() == 3);
    Replicas.until(
        "two repaired shards",
        () -> {
          client.status(true);
          return count(1, "is repaired") >= repairs + 2;
        });
    assertThat(processes.log(1))
        .containsPattern("shard 0 is damaged.*server-1/shards/000/db/\\d+\\.sst")
        .containsPattern("shard 1 is damaged.*server-1/shards/001/db ends at index -1");
    endsEqual();
  }

  private static void flipBytes(Path database) throws IOException {
    try (Stream<Path> files = Files.list(database)) {
      for (Path file : files.filter(f -> f.toString().endsWith(".sst")).toList()) {
        try (FileChannel channel =
            FileChannel.open(file, StandardOpenOption.READ, StandardOpenOption.WRITE)) {
          for (long at = 1000; at < channel.size() - 10_000; at += 10_000) {
            ByteBuffer one = ByteBuffer.allocate(1);
            channel.read(one, at);
            one.put(0, (byte) (one.get(0) ^ 0x10)).rewind();
            channel.write(one, at);
          }
        }
      }
    }
  }

  private static void delete(Path tree) throws IOException {
    try (Stream<Path> all = Files.walk(tree)) {
      for (Path path : all.sorted(Comparator.reverseOrder()).toList()) {
        Files.delete(path);
      }
    }
  }

  @Test
  @Order(3)
  void replicaWithOtherBytesIsFoundAndFetchedAgain() throws Exception {
    stream = new PushStream(client, counter);
    pushes(10);
    endsEqual();
    processes.kill(1);
    String repaired =
        "shard %d is repaired"
            .formatted(
                StoredBlocks.change(
                    processes.directory().resolve("server-1"), counter.id(), 0, 1 << 13, 2));
    int before = count(1, repaired);
    int differences = count(1, "that of most replicas");
    SharedCluster.restart(1);
    Replicas.until(
        "the difference to be found", () -> count(1, "that of most replicas") > differences);
    Replicas.until("the replica to be fetched again", () -> count(1, repaired) > before);
    assertThat(client.status(false).get(idOf(processes.address(1))).getReplicasRefetched())
        .isEqualTo(1);
    untilEqual();
    assertThat(client.pullFloats(counter)).containsOnly((float) expected);
  }

  /** Releases before 0.3 emptied these files if the disk was full during an election. */
  @Test
  @Order(4)
  void replicasWhoseVotesAndMembersWereEmptiedGoOn() throws Exception {
    stream = new PushStream(client, counter);
    pushes(2);
    processes.kill(1);
    Path logs = processes.directory().resolve("server-1/raft");
    for (Path group : segments(logs).keySet()) {
      Files.write(group.resolve("raft-meta"), new byte[0]);
      Files.write(group.resolve("raft-meta.conf"), new byte[0]);
    }
    SharedCluster.restart(1);
    endsEqual();
    assertThat(count(1, "can't know its last vote")).isEqualTo(3);
  }

  @Test
  @Order(5)
  void leaderThatIsStoppedHandsOver() throws Exception {
    int leader = serverThatLeads(0);
    stream = new PushStream(client, counter);
    pushes(2);
    processes.stop(leader);
    assertThat(processes.log(leader)).containsPattern("is handed over to server");
    pushes(20);
    SharedCluster.restart(leader);
    endsEqual();
  }

  private int serverThatLeads(int shard) {
    String leader = client.map().getShards(shard).getLeader();
    return List.of(0, 1, 2).stream()
        .filter(server -> idOf(processes.address(server)).equals(leader))
        .findFirst()
        .orElseThrow();
  }

  @Test
  @Order(6)
  void serversThatLostTheirDiskComeBackAsNewMembers() throws Exception {
    stream = new PushStream(client, counter);
    pushes(10);
    String founder = idOf(processes.address(0));
    processes.kill(0);
    delete(processes.directory().resolve("server-0/raft"));
    delete(processes.directory().resolve("server-0/shards"));
    SharedCluster.restart(0);
    Replicas.until("the refusal", () -> !processes.alive(0));
    assertThat(processes.log(0)).contains("it must not vote without them");
    SharedCluster.restart(0, "--join=" + processes.address(1));
    Replicas.until("three replicas again", () -> settledWithout(client, founder));
    assertThat(idOf(processes.address(0))).isNotEqualTo(founder);

    String lost = idOf(processes.address(2));
    processes.kill(2);
    delete(processes.directory().resolve("server-2"));
    String needed = idOf(processes.address(1));
    assertThat(RanCommand.of("remove-server", needed, "--servers", processes.servers()).err())
        .contains("it is needed for a majority", lost);
    assertThat(Main.run("remove-server", lost, "--servers", processes.servers())).isZero();
    pushes(5);
    SharedCluster.restart(2);
    Replicas.until("a third member", () -> settledWithout(client, lost));
    assertThat(idOf(processes.address(2))).isNotEqualTo(lost);
    endsEqual();
  }

  /** Whether every log, the catalog's too, has three voters, and the server is none of them. */
  private static boolean settledWithout(TensorholdClient client, String server) {
    return Replicas.placed(client)
        && client.status(false).values().stream()
            .flatMap(s -> Stream.concat(s.getReplicasList().stream(), Stream.of(s.getCatalog())))
            .map(ReplicaStatus::getMembersList)
            .allMatch(members -> members.size() == 3 && !members.contains(server));
  }

  private String idOf(String address) {
    return client.map().getServersList().stream()
        .filter(server -> server.getAddress().equals(address))
        .map(io.tensorhold.proto.v1.Server::getId)
        .findFirst()
        .orElseThrow();
  }
}
