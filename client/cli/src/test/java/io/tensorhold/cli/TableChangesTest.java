package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.Operation;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** What changes of a table goes to files and to copies that follow it. */
@Timeout(600)
@Tag("long")
class TableChangesTest {
  private static final int DIM = 8;

  @TempDir private Path folder;
  private LocalServer server;
  private TensorholdClient client;
  private Session session;
  private Table table;

  @BeforeEach
  void start() throws Exception {
    open();
    table = client.create(RowsTest.spec("m", Durability.LOGGED).build()).table("rows");
  }

  private void open() throws Exception {
    server = new LocalServer(folder.resolve("data"), "64MiB", "1MiB", 3);
    client = server.connect();
    session = client.openSession("test");
  }

  @AfterEach
  void stop() {
    session.close();
    client.close();
    server.close();
  }

  private void push(float value, long from, long to) {
    long[] keys = LongStream.range(from, to).toArray();
    float[] values = new float[keys.length * DIM];
    Arrays.fill(values, value);
    session.pushRows(table, Operation.ASSIGN, keys, values).join();
  }

  private void evict(long from, long to) {
    session.evictRows(table, LongStream.range(from, to).toArray()).join();
  }

  /** First values of the rows that there are. */
  private static Map<Long, Float> rows(TensorholdClient of, Table table) {
    TreeMap<Long, Float> rows = new TreeMap<>();
    of.scan(table)
        .values(
            (keys, values) -> {
              for (int i = 0; i < keys.length; i++) {
                rows.put(keys[i], values[i * DIM]);
              }
              return true;
            });
    return rows;
  }

  private static int run(LocalServer on, String... command) {
    return Main.run(
        Stream.concat(Arrays.stream(command), Stream.of("-s", on.address()))
            .toArray(String[]::new));
  }

  private String path(String name) {
    return folder.resolve(name).toString();
  }

  private int follow(String source) {
    return run(server, "follow", source, "rows", "--as", "copy", "--place", path("place"));
  }

  private Map<Long, Float> rowsOf(String model) {
    return rows(client, client.model(model).table("rows"));
  }

  @Test
  void copyThatWasDeletedGetsAllRowsAgain() {
    push(1, 0, 100);
    assertThat(follow("m")).isZero();
    client.delete("copy", false);
    push(2, 100, 101);

    assertThat(follow("m")).isZero();
    assertThat(rowsOf("copy")).hasSize(101).isEqualTo(rowsOf("m"));
  }

  @Test
  void placeOfAnEarlierReleaseRepairsItsCopy() throws Exception {
    push(1, 0, 100);
    TableScan scan = client.scan(table);
    scan.summary();
    Files.writeString(folder.resolve("place"), scan.version() + "\n");

    assertThat(follow("m")).isZero();
    assertThat(rowsOf("copy")).hasSize(100);
  }

  @Test
  void copiesFollowARollbackButNoOtherModel() {
    String file = path("copy.safetensors");
    push(1, 0, 100);
    assertThat(run(server, "seal", "m", "good")).isZero();
    push(2, 50, 150);
    assertThat(follow("m")).isZero();
    assertThat(run(server, "follow", "m", "rows", "--file", file)).isZero();
    assertThat(run(server, "rollback", "m@good", "--aside", "bad")).isZero();

    assertThat(follow("m")).isZero();
    assertThat(run(server, "follow", "m", "rows", "--file", file)).isZero();

    assertThat(follow("bad")).isEqualTo(1);
    assertThat(run(server, "follow", "bad", "rows", "--file", file)).isEqualTo(1);
    assertThat(run(server, "import-table", file, "read")).isZero();
    assertThat(rowsOf("m")).hasSize(100).isEqualTo(rowsOf("copy")).isEqualTo(rowsOf("read"));
  }

  @Test
  void copyThatIsAForkKeepsTheRowsThatItShares() {
    push(1, 0, 100);
    assertThat(run(server, "seal", "m", "first")).isZero();
    assertThat(run(server, "fork", "m@first", "copy")).isZero();
    evict(0, 10);

    assertThat(follow("m")).isZero();
    assertThat(rowsOf("copy")).hasSize(90).isEqualTo(rowsOf("m"));
  }

  @Test
  void copyOfACheckpointedModelOutlivesARestart() throws Exception {
    table = client.create(RowsTest.spec("c", Durability.CHECKPOINTED).build()).table("rows");
    client.create(RowsTest.spec("former", Durability.CHECKPOINTED).build());
    push(1, 0, 100);
    client.checkpoint(table.model());
    assertThat(follow("c")).isZero();
    assertThat(run(server, "follow", "c", "rows", "--as", "former", "--place", path("p"))).isZero();

    stop();
    open();

    assertThat(rowsOf("copy")).hasSize(100);
    assertThat(rowsOf("former")).hasSize(100);
  }

  private String warnings(String... command) {
    RanCommand ran =
        RanCommand.of(
            Stream.concat(Stream.of(command), Stream.of("-s", server.address()))
                .toArray(String[]::new));
    assertThat(ran.status()).as(ran.err()).isZero();
    return ran.err();
  }

  @Test
  void copyOfFilesGetsNewTextsAndEvictsNothingByItself() throws Exception {
    String first = path("0.safetensors");
    String second = path("1.safetensors");
    warnings("create-table", "t", "--dim=1", "--texts", "--max-rows=100");
    warnings("export-table", "t", "rows", first);
    Files.writeString(folder.resolve("new.csv"), "ann,1\nbob,2\n");
    warnings("import-table", path("new.csv"), "t");
    warnings("changes", "t", "rows", second, "--since", first);
    warnings("import-table", first, "copy", "--copy");
    warnings("import-table", first, "evicting");

    assertThat(warnings("import-table", second, "evicting")).contains("evicts by itself");
    assertThat(warnings("import-table", second, "copy")).doesNotContain("evicts");
    Table copy = client.model("copy").table("rows");
    assertThat(copy.table().getEviction().getMaxRows()).isZero();
    assertThat(rows(client, KeyTexts.of(copy)))
        .containsOnlyKeys(Table.key("ann"), Table.key("bob"));
  }

  @Test
  void sourceThatHasSwappedNamesWithItsCopyKeepsItsRows() {
    assertThat(follow("m")).isZero();
    push(1, 0, 10);
    warnings("mv", "m", "between");
    warnings("mv", "copy", "m");
    warnings("mv", "between", "copy");

    assertThat(follow("m")).isEqualTo(1);
    assertThat(rowsOf("copy")).hasSize(10);
  }

  @Test
  void rowThatHasOverflowedIsFollowed() {
    push(Float.MAX_VALUE, 0, 100);
    session.pushRows(table, Operation.ADD, new long[] {7}, RowsTest.pull(client, table, 7)).join();

    assertThat(follow("m")).isZero();
    assertThat(rowsOf("copy")).hasSize(100).containsEntry(7L, Float.POSITIVE_INFINITY);
  }

  @Test
  void changesSinceAVersionAreThoseRowsAndNoOthers() {
    push(1, 0, 1000);
    TableScan scan = client.scan(table);
    assertThatThrownBy(scan::version).isInstanceOf(IllegalStateException.class);
    scan.values((keys, values) -> true);
    TableVersion version = TableVersion.parse(scan.version().toString());
    push(2, 500, 600);
    evict(100, 110);
    TreeMap<Long, Boolean> met = new TreeMap<>();
    TableScan.Keys sink =
        new TableScan.Keys() {
          @Override
          public void rows(int shard, long[] keys, long[] updated) {
            for (int i = 0; i < keys.length; i++) {
              assertThat(updated[i]).isGreaterThan(version.indexes().get(shard));
              met.put(keys[i], true);
            }
          }

          @Override
          public void evicted(long[] keys) {
            Arrays.stream(keys).forEach(key -> met.put(key, false));
          }
        };
    TableScan changes = client.changes(table, version);
    changes.keys(sink);
    assertThat(met).hasSize(110);
    assertThat(met.subMap(100L, 110L).values()).containsOnly(false);
    assertThat(met.subMap(500L, 600L).values()).hasSize(100).containsOnly(true);
    met.clear();
    client.changes(table, changes.version()).keys(sink);
    assertThat(met).isEmpty();

    TableVersion ahead =
        TableVersion.parse("%s:%d:9999,9999,9999".formatted(version.cluster(), table.id()));
    assertThatThrownBy(() -> client.changes(table, ahead).keys(sink))
        .isInstanceOfSatisfying(
            TensorholdException.class, e -> assertThat(e.reason()).isEqualTo("CHANGES_GONE"))
        .hasMessageContaining("value=9999 allowed=0..");
    assertThatThrownBy(() -> client.changes(table, TableVersion.parse("x:1:0")).keys(sink))
        .hasMessageContaining("another table");
    assertThatThrownBy(() -> TableVersion.parse("x:1:y")).hasMessageContaining("x:1:y");
  }

  @Test
  void filesOfChangesBringAnImportedTableUpToDate() throws Exception {
    push(1, 0, 1000);
    assertThat(run(server, "export-table", "m", "rows", path("0.safetensors"))).isZero();
    assertThat(run(server, "import-table", path("0.safetensors"), "copy")).isZero();
    push(2, 900, 1100);
    evict(0, 50);
    String[] changes = {"changes", "m", "rows", path("1.safetensors"), "--since"};
    assertThat(run(server, with(changes, path("0.safetensors")))).isZero();
    push(3, 10, 20);
    changes[3] = path("2.safetensors");
    assertThat(run(server, with(changes, path("1.safetensors")))).isZero();
    assertThat(Files.size(folder.resolve("2.safetensors"))).isLessThan(1000);
    assertThat(run(server, "import-table", path("1.safetensors"), "copy")).isZero();
    assertThat(run(server, "import-table", path("2.safetensors"), "copy")).isZero();
    Table copy = client.model("copy").table("rows");
    assertThat(rows(client, copy)).hasSize(1060).isEqualTo(rows(client, table));
    assertThat(run(server, "import-table", path("1.safetensors"), "none")).isEqualTo(1);
  }

  private static String[] with(String[] command, String last) {
    String[] whole = Arrays.copyOf(command, command.length + 1);
    whole[command.length] = last;
    return whole;
  }

  @Test
  void aCopyInAnotherStoreAndAFileFollow() throws Exception {
    Path place = folder.resolve("place");
    Path file = folder.resolve("serving.safetensors");
    String[] toFile = {"follow", "m", "rows", "--file", file.toString()};
    try (LocalServer far = new LocalServer(folder.resolve("far"), "64MiB", "1MiB", 2);
        TensorholdClient there = far.connect()) {
      String[] toStore = {
        "follow", "m", "rows", "--to", far.address(), "--place", place.toString()
      };
      push(1, 0, 1000);
      assertThat(run(server, toStore)).isZero();
      Table copy = there.model("m").table("rows");
      assertThat(rows(there, copy)).hasSize(1000);
      push(2, 990, 1010);
      evict(5, 10);
      assertThat(run(server, toStore)).isZero();
      assertThat(rows(there, copy)).hasSize(1005).isEqualTo(rows(client, table));

      String kept = Files.readString(place);
      evict(20, 40);
      // As if the copy had come too late: it is of no version that the source knows any more.
      Files.writeString(place, kept.replaceAll("\\d+$", "999999"));
      assertThat(run(server, toStore)).isZero();
      assertThat(rows(there, copy)).hasSize(985).isEqualTo(rows(client, table));
      assertThat(RowsTest.pull(there, copy, 25)).isEqualTo(RowsTest.pull(client, table, 25));
    }
    assertThat(run(server, toFile)).isZero();
    byte[] first = Files.readAllBytes(file);
    assertThat(run(server, toFile)).isZero();
    assertThat(Files.readAllBytes(file)).isEqualTo(first);
    evict(50, 51);
    assertThat(run(server, toFile)).isZero();
    assertThat(Files.size(file)).isLessThan(first.length);
    assertThat(run(server, "follow", "m", "rows", "--place", place.toString())).isEqualTo(1);
    assertThat(run(server, "follow", "m", "rows")).isEqualTo(1);
  }
}
