package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.EvictionSpec;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.io.IOException;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;

/** Servers that look through their tables all the time, and evict rows of them. */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class EvictionTest {
  private static final int DIM = 8;
  private static final String[] FLAGS = {
    "--shards=2", "--memory.budget=64MiB", "--training.evict-interval=100"
  };

  private LocalCluster processes;

  @BeforeAll
  void start() throws IOException {
    processes = Replicas.processes();
    processes.startServers(1, FLAGS);
  }

  @AfterAll
  void stop() {
    processes.close();
  }

  private static Table table(TensorholdClient client, String name, EvictionSpec.Builder eviction) {
    ModelSpec.Builder spec = RowsTest.spec(name, Durability.LOGGED);
    spec.getParametersBuilder(0).getTableBuilder().setEviction(eviction);
    return client.create(spec.build()).table("rows");
  }

  private static void push(Session session, Table table, Operation as, float value, long... keys) {
    float[] values = new float[keys.length * DIM];
    Arrays.fill(values, value);
    session.pushRows(table, as, keys, values).join();
  }

  private static long[] keys(long from, long to) {
    return LongStream.range(from, to).toArray();
  }

  private static Set<Long> rows(TensorholdClient client, Table table) {
    TreeSet<Long> rows = new TreeSet<>();
    client.scan(table).keys((shard, keys, updated) -> Arrays.stream(keys).forEach(rows::add));
    return rows;
  }

  private static long count(TensorholdClient client, Table table) {
    return client.scan(table).summary().getRows();
  }

  @Test
  void rowsGoByNormByNumberAndByAgeAndNeverBelowTheFloor() throws Exception {
    try (TensorholdClient client = Replicas.connect(processes);
        Session session = client.openSession("test")) {
      Table small = table(client, "small", EvictionSpec.newBuilder().setMinNorm(1));
      push(session, small, Operation.ASSIGN, 0.1f, keys(0, 100));
      push(session, small, Operation.ASSIGN, 1, keys(100, 200));
      Replicas.until("small rows to go", () -> count(client, small) == 100);
      assertThat(rows(client, small)).containsExactlyElementsOf(keysOf(100, 200));

      Table rare = table(client, "rare", EvictionSpec.newBuilder().setMaxRows(400));
      client.pauseEviction("rare", true);
      push(session, rare, Operation.GRADIENT, 1, keys(0, 1000));
      push(session, rare, Operation.GRADIENT, 1, keys(0, 100));
      client.pauseEviction("rare", false);
      Replicas.until("rare rows to go", () -> count(client, rare) <= 400);
      assertThat(rows(client, rare)).hasSize(400).containsAll(keysOf(0, 100));

      EvictionSpec.Builder soon =
          EvictionSpec.newBuilder().setTtlSeconds(1).setKeepRows(50).setTombstoneSeconds(2);
      Table old = table(client, "old", soon);
      push(session, old, Operation.ASSIGN, 1, keys(0, 500));
      TableScan scan = client.scan(old);
      scan.summary();
      TableVersion version = scan.version();
      Replicas.until("old rows to go", () -> count(client, old) <= 60);
      assertThat(count(client, old)).isGreaterThanOrEqualTo(50);
      Replicas.until("their tombstones to go", () -> gone(client, old, version));
    }
  }

  @Test
  void rowsThatGoAnywayDoNotCountTowardsTheMaximum() throws Exception {
    try (TensorholdClient client = Replicas.connect(processes);
        Session session = client.openSession("test")) {
      Table table = table(client, "both", EvictionSpec.newBuilder().setMinNorm(1).setMaxRows(400));
      client.pauseEviction("both", true);
      push(session, table, Operation.GRADIENT, 1, keys(0, 300));
      push(session, table, Operation.ASSIGN, 0.1f, keys(0, 300));
      push(session, table, Operation.ASSIGN, 1, keys(300, 900));
      client.pauseEviction("both", false);
      Replicas.until(
          "small rows to go", () -> rows(client, table).stream().allMatch(key -> key >= 300));
      assertThat(count(client, table)).isEqualTo(400);
    }
  }

  @Test
  void assigningWhatAForkInheritsRenewsTheRows() {
    try (TensorholdClient client = Replicas.connect(processes);
        Session session = client.openSession("test")) {
      Table base = table(client, "base", EvictionSpec.newBuilder().setTtlSeconds(3600));
      push(session, base, Operation.ASSIGN, 1, keys(0, 100));
      var versions = client.versions(client.model("base"));
      var _ = versions.seal("v");
      Table fork = versions.fork("v", "fork").table("rows");
      TableScan before = client.scan(fork);
      before.summary();
      push(session, fork, Operation.ASSIGN, 1, keys(50, 120));
      // Changes and ages both go by the log index of a row's last update.
      assertThat(client.changes(fork, before.version()).summary().getRows()).isEqualTo(70);
      assertThat(count(client, fork)).isEqualTo(120);
    }
  }

  @Test
  void assigningWhatAVersionHasRenewsOnlyRowsThatAge() {
    assertThat(renewedByTheirOwnValues("aging", EvictionSpec.newBuilder().setTtlSeconds(3600)))
        .isEqualTo(100);
    assertThat(renewedByTheirOwnValues("counted", EvictionSpec.newBuilder().setMaxRows(400)))
        .isZero();
  }

  private long renewedByTheirOwnValues(String name, EvictionSpec.Builder eviction) {
    try (TensorholdClient client = Replicas.connect(processes);
        Session session = client.openSession("test")) {
      Table table = table(client, name, eviction);
      push(session, table, Operation.ASSIGN, 1, keys(0, 100));
      var _ = client.versions(client.model(name)).seal("v");
      TableScan before = client.scan(table);
      before.summary();
      push(session, table, Operation.ASSIGN, 1, keys(0, 100));
      return client.changes(table, before.version()).summary().getRows();
    }
  }

  private static boolean gone(TensorholdClient client, Table table, TableVersion since) {
    try {
      client.changes(table, since).summary();
      return false;
    } catch (TensorholdException e) {
      assertThat(e.reason()).isEqualTo("CHANGES_GONE");
      return true;
    }
  }

  private static List<Long> keysOf(long from, long to) {
    return LongStream.range(from, to).boxed().toList();
  }

  @Test
  void pausedEvictionEvictsNothingAndOutlivesAKill() throws Exception {
    try (TensorholdClient client = Replicas.connect(processes);
        Session session = client.openSession("test")) {
      Table table = table(client, "m", EvictionSpec.newBuilder().setMinNorm(1));
      Table other = table(client, "other", EvictionSpec.newBuilder().setMinNorm(1));
      String at = processes.servers();
      assertThat(Main.run("eviction", "m", "--pause", "-s", at)).isZero();
      push(session, table, Operation.ASSIGN, 0.1f, keys(0, 100));
      processes.kill(0);
      processes.restart(0, FLAGS);
      push(session, other, Operation.ASSIGN, 0.1f, keys(0, 100));
      Replicas.until("rows of another table to go", () -> count(client, other) == 0);
      assertThat(count(client, table)).isEqualTo(100);
      assertThat(Main.run("eviction", "m", "--resume", "-s", at)).isZero();
      Replicas.until("the rows to go", () -> count(client, table) == 0);
      assertThat(Main.run("eviction", "none", "--pause", "-s", at)).isEqualTo(1);
      assertThat(Main.run("eviction", "m", "-s", at)).isEqualTo(2);
    }
  }
}
