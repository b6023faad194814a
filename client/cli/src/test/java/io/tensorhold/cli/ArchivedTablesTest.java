package io.tensorhold.cli;

import static io.tensorhold.cli.AccessTest.connect;
import static io.tensorhold.cli.AccessTest.grant;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.proto.v1.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Permission;
import io.tensorhold.wire.BearerToken;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** Checkpoints of models with tables to archives, and what comes back from them. */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class ArchivedTablesTest {
  private static final int DIM = 16;

  /** Bytes of a row with the state of Adagrad. */
  private static final int ROW = 4 + 2 * 4 * DIM;

  @TempDir private Path folder;
  private LocalServer other;
  private TensorholdClient there;
  private TensorholdClient client;

  @BeforeAll
  void start(@TempDir Path data) throws IOException {
    client = SharedServer.connect();
    other = new LocalServer(data, "32MiB", "1MiB", 7);
    there = other.connect();
  }

  @AfterAll
  void stop() {
    there.close();
    other.close();
    client.close();
    SharedServer.clear();
  }

  /** Two tables, one of them quantized and with admission and eviction, and a tensor. */
  private static ModelSpec spec(String name) {
    ModelSpec.Builder model = ModelSpec.newBuilder().setName(name);
    model.getOptimizerBuilder().setKind("adagrad").putHyper("lr", 0.5);
    ParameterSpec.Builder rows = model.addParametersBuilder().setName("rows").setDtype(DType.F32);
    rows.getTableBuilder().setDim(DIM).getInitializerBuilder().setKind("normal");
    model.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(100);
    ParameterSpec.Builder ads = model.addParametersBuilder().setName("ads").setDtype(DType.F32);
    ads.setCodec(Codec.CODEC_Q8_0).getTableBuilder().setDim(32).setShards(2);
    ads.getTableBuilder().getAdmissionBuilder().setCount(2);
    ads.getTableBuilder().getEvictionBuilder().setTtlSeconds(3600).setKeepRows(7);
    return model.build();
  }

  static Map<Long, ByteBuffer> stored(TensorholdClient client, Table table) {
    Map<Long, ByteBuffer> stored = new TreeMap<>();
    TableScan.Whole sink =
        (keys, rows) -> {
          long bytes = rows.byteSize() / keys.length;
          for (int i = 0; i < keys.length; i++) {
            byte[] row = rows.asSlice(i * bytes, bytes).toArray(ValueLayout.JAVA_BYTE);
            stored.put(keys[i], ByteBuffer.wrap(row));
          }
        };
    client.scan(table).whole(sink);
    return stored;
  }

  private static void push(Session session, Table table, Operation as, long... keys) {
    float[] values = new float[keys.length * table.dim()];
    Random random = new Random(keys[0]);
    for (int i = 0; i < values.length; i++) {
      values[i] = (float) random.nextGaussian();
    }
    session.pushRows(table, as, keys, values).join();
  }

  private static long[] keys(int seed, int count) {
    return new Random(seed).longs(count).toArray();
  }

  private static void same(TensorholdClient to, String restored, Map<Long, ByteBuffer> expected) {
    assertThat(stored(to, to.model(restored).table("rows"))).isEqualTo(expected);
  }

  @Test
  void everyCheckpointHasTheRowsOfItsMomentAndFewThatDidNotChange() throws Exception {
    ModelHandle model = client.create(spec("m"));
    Table rows = model.table("rows");
    long[] keys = keys(1, 6000);
    List<Map<Long, ByteBuffer>> expected = new ArrayList<>();
    Map<Long, ByteBuffer> ads;
    try (Session session = client.openSession("test");
        Archive archive = Archive.open(folder.resolve("m").toString())) {
      push(session, rows, Operation.GRADIENT, keys);
      push(session, model.table("ads"), Operation.ASSIGN, keys(2, 300));
      ads = stored(client, model.table("ads"));
      for (int i = 0; i < 8; i++) {
        Archive.Saved saved = archive.save(client, "c" + i, List.of("m"), 3, bytes -> {});
        long changed = 190 * (Long.BYTES + 1 + ROW);
        assertThat(saved.newBytes()).isBetween(changed, i == 0 ? 200 * changed : 5 * changed);
        expected.add(stored(client, rows));
        push(session, rows, Operation.GRADIENT, Arrays.copyOfRange(keys, 150 * i, 150 * i + 200));
        push(session, rows, Operation.GRADIENT, keys(100 + i, 20));
        session.evictRows(rows, Arrays.copyOfRange(keys, 90 * i, 90 * i + 30)).join();
      }
      client.versions(model).seal("last");
      Map<Long, ByteBuffer> last = stored(client, rows);
      push(session, rows, Operation.GRADIENT, keys);
      archive.save(client, "now", List.of("m"), 3, bytes -> {});
      archive.save(client, "last", List.of("m@last"), 3, bytes -> {}); // before the latest one
      archive.restore(there, "last", "m", "last", 3, bytes -> {});
      same(there, "last", last);
      archive.verify("c7", 2, bytes -> {});
      for (int i = 0; i < 8; i++) {
        archive.restore(there, "c" + i, "m", "c" + i, 3, bytes -> {});
        same(there, "c" + i, expected.get(i));
      }
      assertThat(archive.prune(List.of("c0", "c1", "c2", "c4", "c5"), false, 1).freedBytes())
          .isPositive();
      archive.restore(client, "c3", "m", "again", 3, bytes -> {});
      same(client, "again", expected.get(3));
    }
    ModelHandle restored = there.model("c7");
    assertThat(stored(there, restored.table("ads"))).isEqualTo(ads);
    assertThat(restored.table("ads").table().getAdmission())
        .isEqualTo(model.table("ads").table().getAdmission());
    assertThat(restored.table("ads").table().getEviction())
        .isEqualTo(model.table("ads").table().getEviction());
    long unseen = 12345;
    assertThat(RowsTest.pull(there, restored.table("rows"), unseen))
        .isEqualTo(RowsTest.pull(client, rows, unseen));
  }

  @Test
  void rowsOfAForkThatNobodyHasWrittenStayTheSame() throws Exception {
    ModelHandle model = client.create(spec("base"));
    client.versions(model).seal("v");
    ModelHandle fork = client.versions(model).fork("v", "fork");
    try (Archive archive = Archive.open(folder.resolve("fork").toString())) {
      archive.save(client, "c", List.of("fork"), 1, bytes -> {});
      archive.restore(there, "c", "fork", "fork", 1, bytes -> {});
      long unseen = 12345;
      assertThat(RowsTest.pull(there, there.model("fork").table("rows"), unseen))
          .isEqualTo(RowsTest.pull(client, fork.table("rows"), unseen));
      assertThatThrownBy(() -> archive.restore(client, "c", "fork", "fork", 1, bytes -> {}))
          .hasMessageContaining("a model named \"fork\" exists")
          .hasMessageNotContaining("asked for");
    }
  }

  private static RanCommand run(Object... args) {
    return RanCommand.of(
        Stream.concat(
                Arrays.stream(args).map(Object::toString), Stream.of("-s", SharedServer.address()))
            .toArray(String[]::new));
  }

  private static String done(Object... args) {
    RanCommand ran = run(args);
    assertThat(ran.status()).as(ran.err() + ran.out()).isZero();
    return ran.out();
  }

  @Test
  void damageIsNamedAndNothingIsHalfRestored() throws Exception {
    ModelHandle model = client.create(spec("torn"));
    Path archive = folder.resolve("torn");
    try (Session session = client.openSession("test")) {
      push(session, model.table("rows"), Operation.GRADIENT, keys(1, 500));
    }
    done("checkpoint", "torn", archive, "--name", "a");
    assertThat(run("restore", archive, "torn").err())
        .contains("a model named \"torn\" exists")
        .doesNotContain("asked for");
    ModelSpec.Builder other = spec("other").toBuilder();
    other.getParametersBuilder(0).getTableBuilder().setDim(DIM + 1);
    client.create(other.build());
    assertThat(run("restore", archive, "torn", "--as", "other").err())
        .contains("\"rows\" has dim 17", "asked for dim 16");
    List<Path> packs;
    try (Stream<Path> files = Files.walk(archive.resolve("packs"))) {
      packs = files.filter(Files::isRegularFile).toList();
    }
    for (Path pack : packs) {
      byte[] bytes = Files.readAllBytes(pack);
      Files.write(pack, Arrays.copyOf(bytes, bytes.length - 1));
    }
    assertThat(run("verify", archive).err()).contains("rows of \"rows\" of model \"torn\" is lost");
    assertThat(run("restore", archive, "torn", "--as", "half").err()).contains("is lost");
    assertThat(client.list("half", true)).isEmpty();
    for (Path pack : packs) {
      byte[] bytes = Files.readAllBytes(pack);
      Files.write(pack, Arrays.copyOf(bytes, bytes.length + 1));
    }
    assertThat(run("restore", archive, "torn", "--as", "half").err()).contains("is damaged");
  }

  /** Leaves a hidden model with a row that no other load has. */
  private void interruptLoad(String name) {
    try (TensorholdClient killed = SharedServer.connect();
        Session session = killed.openSession("killed")) {
      ModelHandle loading = killed.createLoading(spec(name), true);
      push(session, loading.table("rows"), Operation.ASSIGN, 99);
    }
  }

  @Test
  void aFolderHasTheTensorsAndEachTable() throws Exception {
    ModelSpec.Builder spec = spec("whole").toBuilder();
    spec.getParametersBuilder(2).setName("../ads 1");
    ModelHandle model = client.create(spec.build());
    try (Session session = client.openSession("test")) {
      push(session, model.table("rows"), Operation.GRADIENT, keys(1, 500));
      push(session, model.table("../ads 1"), Operation.ASSIGN, keys(2, 30));
      MemorySegment w = MemorySegment.ofArray(new float[100]).fill((byte) 1);
      session
          .push(model.parameter("w"), Operation.ASSIGN, io.tensorhold.numerics.Codec.F32, w)
          .join();
    }
    assertThat(run("export", "whole", folder.resolve("one.safetensors")).err())
        .contains("has tables (rows, ../ads 1)", "name a folder");
    for (String format : List.of("safetensors", "parquet")) {
      Path exported = folder.resolve("whole-" + format);
      done("export", "whole", exported, "--tables", format);
      assertThat(exported.resolve("tables/___ads_1." + format)).exists();
      assertThat(done("verify", exported, "--model", "whole")).contains("3 of 3");
      interruptLoad(format);
      done("load", exported, "--name", format, "--optimizer", "sgd", "--hyper", "lr=1");
      assertThat(done("verify", exported, "--model", format)).contains("3 of 3");
      ModelHandle loaded = client.model(format);
      assertThat(loaded.model().getSpec().getMetadataMap()).isEmpty();
      assertThat(RowsTest.pull(client, loaded.table("rows"), 5))
          .isEqualTo(RowsTest.pull(client, model.table("rows"), 5));
    }
    try (Session session = client.openSession("test")) {
      push(session, model.table("rows"), Operation.GRADIENT, 5);
    }
    Table alone = client.create(RowsTest.spec("alone", Durability.LOGGED).build()).table("rows");
    try (Session session = client.openSession("test")) {
      push(session, alone, Operation.ASSIGN, 1, 2, 3);
    }
    done("export", "alone", folder.resolve("alone"));
    done("load", folder.resolve("alone"), "--name", "alone too");
    assertThat(done("verify", folder.resolve("alone"), "--model", "alone too")).contains("1 of 1");
    Path exported = folder.resolve("whole-safetensors");
    RanCommand differs = run("verify", exported, "--model", "whole");
    assertThat(differs.status()).isOne();
    assertThat(differs.out()).contains("2 of 3", "DIFFERS  rows");
    Files.delete(exported.resolve("tables/rows.safetensors"));
    assertThat(run("load", exported, "--name", "none").err())
        .contains("has the rows of its table \"rows\"", "not there");
    done("load", exported, "--name", "tensors", "--only", "*");
    assertThat(client.model("tensors").tables()).isEmpty();
    assertThat(client.model("tensors").model().getSpec().getMetadataMap()).isEmpty();
  }

  /** Of other moments than the model's, and with rows that the file's has and the other lacks. */
  @Test
  void aFolderIsLoadedOntoAVersionAndBroughtToAnother() throws Exception {
    ModelHandle model = client.create(spec("moved"));
    Table rows = model.table("rows");
    Path old = folder.resolve("moved");
    try (Session session = client.openSession("test")) {
      push(session, rows, Operation.GRADIENT, keys(1, 500));
      client.versions(model).seal("v1");
      done("export", "moved@v1", old);
      push(session, rows, Operation.GRADIENT, keys(1, 10));
      push(session, rows, Operation.GRADIENT, keys(2, 20));
      session.evictRows(rows, new long[] {keys(1, 100)[99]}).join();
      client.versions(model).seal("v2");
    }
    assertThat(done("verify", old, "--model", "moved@v1")).contains("3 of 3");
    assertThat(done("load", old, "--name", "then", "--base", "moved@v2"))
        .contains("1 tensor, 2 tables");
    assertThat(done("verify", old, "--model", "then")).contains("3 of 3");

    Path watched = Files.createDirectory(folder.resolve("watched"));
    done("watch", "moved", "--out", watched, "--count", 1);
    assertThat(done("verify", watched, "--model", "moved@v2")).contains("3 of 3");
    try (Session session = client.openSession("test")) {
      push(session, rows, Operation.GRADIENT, keys(3, 5));
    }
    client.versions(model).seal("v3");
    done("watch", "moved", "--out", watched, "--count", 1, "--since", "v2");
    assertThat(done("verify", watched, "--model", "moved@v3")).contains("3 of 3");
    Path file = watched.resolve("model.safetensors");
    done("pull", "moved@v1", "--since", "v3", "--out", file);
    assertThat(done("verify", watched, "--model", "moved@v1")).contains("3 of 3");

    ModelSpec.Builder stranger = spec("stranger").toBuilder();
    stranger.getParametersBuilder(1).setDims(0, 99);
    client.versions(client.create(stranger.build())).seal("v1");
    assertThat(run("pull", "stranger@v1", "--since", "v1", "--out", file).err()).contains("[100]");
    assertThat(done("verify", watched, "--model", "moved@v1")).contains("3 of 3");
  }

  @Test
  void aLoadThatFailsLeavesNothingBehind() throws Exception {
    ModelSpec.Builder spec = spec("unfit").toBuilder().setAllowNonfinite(true);
    ModelHandle model = client.create(spec.build());
    try (Session session = client.openSession("test")) {
      float[] values = new float[DIM];
      values[3] = Float.NaN;
      session.pushRows(model.table("rows"), Operation.ASSIGN, new long[] {7}, values).join();
    }
    Path exported = folder.resolve("unfit");
    done("export", "unfit", exported);
    assertThat(run("load", exported, "--name", "unfit too").err()).contains("NaN", "key 7");
    Path table = exported.resolve("tables/rows.safetensors");
    byte[] bytes = Files.readAllBytes(table);
    Files.write(table, Arrays.copyOf(bytes, bytes.length - 1));
    assertThat(run("load", exported, "--name", "unfit too").err()).contains("truncated");
    assertThat(client.list("unfit too", true)).isEmpty();
  }

  @Test
  void anOverflowedRowAndTheLongestNameAreRestoredBesideAModelThatIsRefused() throws Exception {
    String name = "n".repeat(512);
    Table rows = client.create(spec(name)).table("rows");
    float[] large = new float[DIM];
    Arrays.fill(large, 3e38f);
    try (Session session = client.openSession("test")) {
      for (int i = 0; i < 2; i++) {
        session.pushRows(rows, Operation.ADD, new long[] {7}, large).join();
      }
    }
    String archive = folder.resolve("overflowed").toString();
    try (Archive opened = Archive.open(archive)) {
      client.create(spec("forbidden"));
      var _ = opened.save(client, "one", List.of("forbidden", name), 1, _ -> {});
    }
    try (LocalServer closed = new LocalServer(folder.resolve("data"), "32MiB", "1MiB", 1);
        TensorholdClient open = closed.connect();
        TensorholdClient admin = connect(closed, BearerToken.of(open.access().init(false)))) {
      String token = admin.access().createToken("n", null, List.of(grant(Permission.MANAGE, "n*")));
      Path file = Files.writeString(folder.resolve("token"), token);
      RanCommand restore =
          RanCommand.of(
              "restore", archive, "--servers=" + closed.address(), "--token-file=" + file);
      assertThat(restore.status()).isOne();
      assertThat(restore.err()).contains("1 of 2 models were restored, all but: forbidden");
      same(admin, name, stored(client, rows));
    }
  }
}
