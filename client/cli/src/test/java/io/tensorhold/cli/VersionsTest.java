package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowableOfType;
import static org.assertj.core.api.Assertions.within;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Session;
import io.tensorhold.client.SharedBytes;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Slice;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.MeasureModelResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.TableSpec;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.store.BlockLayout;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Versions of models, through the SDK and a server. */
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@ExtendWith(SharedServer.class)
class VersionsTest {
  private static final int ELEMENTS = 1000; // four blocks of 256
  private final TensorholdClient client = SharedServer.client();

  private static ModelSpec.Builder spec(String name) {
    return ModelSpec.newBuilder()
        .setName(name)
        .setOptimizer(OptimizerSpec.newBuilder().setKind("adam").putHyper("lr", 1))
        .addParameters(
            ParameterSpec.newBuilder()
                .setName("w")
                .setDtype(DType.F32)
                .setBlockElements(256)
                .addDims(ELEMENTS));
  }

  private void push(ModelHandle model, Operation operation, float value) {
    float[] values = new float[ELEMENTS];
    Arrays.fill(values, value);
    try (Session session = client.openSession("versions")) {
      session
          .push(model.parameter("w"), operation, Codec.F32, MemorySegment.ofArray(values))
          .join();
    }
  }

  @Test
  void versionKeepsWhatItsModelWas() {
    ModelHandle model = client.create(spec("kept").build());
    Parameter w = model.parameter("w");
    ModelVersions versions = client.versions(model);
    versions.seal("empty");
    push(model, Operation.ASSIGN, 1);
    versions.seal("one");
    push(model, Operation.ASSIGN, 2);
    push(model, Operation.ASSIGN, 3);
    versions.seal("three");
    push(model, Operation.ASSIGN, 4);
    assertThat(versions.list())
        .extracting(Version::getName)
        .containsExactly("empty", "one", "three");
    assertThat(versions.reader("empty").pullFloats(w)).containsOnly(0);
    assertThat(versions.reader("one").pullFloats(w)).containsOnly(1);
    assertThat(versions.reader("three").pullFloats(w)).containsOnly(3);
    assertThat(client.pullFloats(w)).containsOnly(4);
    versions.delete("three");
    assertThat(versions.reader("one").pullFloats(w)).containsOnly(1);
    versions.delete("one");
    assertThat(versions.reader("empty").pullFloats(w)).containsOnly(0);
    assertThat(versions.list()).extracting(Version::getName).containsExactly("empty");
  }

  @Test
  void storedBlocksOfVersionHoldOptimizerStateAndSteps() {
    ModelHandle model = client.create(spec("whole").build());
    push(model, Operation.GRADIENT, 1);
    client.versions(model).seal("first");
    push(model, Operation.GRADIENT, 1);
    List<Long> steps = new java.util.concurrent.CopyOnWriteArrayList<>();
    client
        .versions(model)
        .reader("first")
        .pullStored(
            model,
            List.of(TensorholdClient.range(model.parameter("w"), 0, 4)),
            (header, block) -> {
              assertThat(BlockLayout.fault(block)).isNull();
              assertThat(BlockLayout.stateBytes(block))
                  .isEqualTo(2 * BlockLayout.weightBytes(block));
              steps.add(BlockLayout.step(block));
            });
    assertThat(steps).containsExactly(1L, 1L, 1L, 1L);
  }

  private long storedWeights(ModelHandle model) {
    return client.measure(model).values().stream()
        .mapToLong(MeasureModelResponse::getWeightBytes)
        .sum();
  }

  private void push(ModelHandle model, String slice, float value) {
    Parameter w = model.parameter("w");
    Slice part = Slice.parse(slice, w.shape());
    float[] values = new float[(int) part.elements()];
    Arrays.fill(values, value);
    try (Session session = client.openSession("versions")) {
      session.push(w, part, Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values)).join();
    }
  }

  @Test
  void forkGoesOnFromVersionAndStoresWhatItChanges() {
    ModelHandle model = client.create(spec("parent").build());
    push(model, Operation.GRADIENT, 1);
    ModelVersions versions = client.versions(model);
    versions.seal("v1");
    ModelHandle fork = versions.fork("v1", "child");
    assertThat(storedWeights(fork)).isZero();
    push(model, Operation.GRADIENT, 3);
    push(fork, Operation.GRADIENT, 3);
    float[] trained = client.pullFloats(model.parameter("w"));
    assertThat(client.pullFloats(fork.parameter("w"))).isEqualTo(trained);
    client.versions(fork).seal("v2");
    ModelHandle second = client.versions(fork).fork("v2", "grandchild");
    push(second, "300:301", 7);
    assertThat(storedWeights(second)).isEqualTo(4 * 256);
    trained[300] = 7;
    assertThat(client.pullFloats(second.parameter("w"))).isEqualTo(trained);
    refuses("VERSION_IN_USE", "\"child\", \"grandchild\" stand on it", () -> versions.delete("v1"));
    refuses("VERSION_IN_USE", "\"grandchild\" stands", () -> client.delete("child", false));
    client.delete("grandchild", false);
    client.delete("child", false);
    versions.delete("v1");
    assertThat(versions.list()).isEmpty();
  }

  /**
   * Has each rank join, and make one step more than the rank before it; returns their last ones.
   */
  private List<Long> train(String name, int ranks, int steps) {
    List<Long> last = new ArrayList<>();
    for (int rank = 0; rank < ranks; rank++) {
      try (Worker worker = client.joinModel(name, rank, ranks)) {
        last.add(worker.lastStep());
        MemorySegment gradient = MemorySegment.ofArray(new float[ELEMENTS]);
        for (int step = 1; steps > 0 && step <= steps + rank; step++) {
          worker
              .step(worker.lastStep() + step, Map.of(worker.model().parameter("w"), gradient))
              .join();
        }
      }
    }
    return last;
  }

  @ParameterizedTest
  @CsvSource({"BSP, LOGGED", "BSP, CHECKPOINTED", "SSP, LOGGED", "ASP, LOGGED"})
  void forkGoesOnAfterTheStepsOfItsVersion(Consistency consistency, Durability durability) {
    boolean together = consistency == Consistency.BSP;
    int ranks = together ? 1 : 2;
    String name = consistency + " " + durability;
    ModelSpec.Builder spec = spec(name).setConsistency(consistency).setDurability(durability);
    spec.setWorkers(ranks).setStaleness(consistency == Consistency.SSP ? 5 : 0);
    ModelVersions versions = client.versions(client.create(spec.build()));
    train(name, ranks, 2);
    versions.seal("v");
    train(name, ranks, 1);
    List<Long> made = together ? List.of(2L) : List.of(2L, 3L);
    ModelHandle fork = versions.fork("v", name + " fork");
    assertThat(client.versions(fork).seal("untrained").getStep()).isEqualTo(together ? 2 : 0);
    String second = client.versions(fork).fork("untrained", name + " second").name();
    ModelSpec weights = fork.model().getSpec().toBuilder().setName(name + " weights").build();
    client.publish(client.versions(fork).forkLoading("untrained", weights, false));
    assertThat(train(fork.name(), ranks, 0)).isEqualTo(made);
    client.delete(name, false, true);
    client.delete(fork.name(), false, true);
    assertThat(train(second, ranks, 1)).isEqualTo(made);
    assertThat(train(weights.getName(), ranks, 0)).containsOnly(0L);
  }

  @Test
  void tableOfForkIsImportedWithoutStepsOfItsBase(@TempDir Path folder) {
    ModelVersions versions = client.versions(client.create(withTable("with steps").build()));
    train("with steps", 1, 2);
    versions.seal("v");
    versions.fork("v", "its fork");
    String file = folder.resolve("t.safetensors").toString();
    String at = SharedServer.address();
    assertThat(RanCommand.of("export-table", "its fork", "t", file, "-s", at).status()).isZero();
    assertThat(RanCommand.of("import-table", file, "imported", "-s", at).status()).isZero();
    try (Worker worker = client.joinModel("imported", 0, 1)) {
      assertThat(worker.lastStep()).isZero();
    }
  }

  @Test
  void forkHasTheHyperParametersThatItsModelHasNow() {
    ModelVersions versions = client.versions(client.create(spec("slower").build()));
    versions.seal("v");
    client.setOptimizer("slower", Map.of("", Map.of("lr", 0.5)));
    ModelHandle fork = versions.fork("v", "as slow");
    push(fork, Operation.GRADIENT, 1);
    assertThat(client.pullFloats(fork.parameter("w"))[0]).isCloseTo(-0.5f, within(1e-4f));
  }

  @Test
  void blocksThatAreLoadedAsTheyAreInTheBaseTakeNoSpace() {
    ModelHandle model = client.create(spec("base").build());
    push(model, Operation.ASSIGN, 1);
    push(model, Operation.GRADIENT, 1);
    client.versions(model).seal("v1");
    float[] values = client.pullFloats(model.parameter("w"));
    values[999] += 1;
    ModelSpec spec = spec("tuned").setOptimizer(OptimizerSpec.newBuilder().setKind("sgd")).build();
    ModelHandle loading = client.versions(model).forkLoading("v1", spec, true);
    try (Session session = client.openSession("load")) {
      session
          .push(loading.parameter("w"), Operation.ASSIGN, Codec.F32, MemorySegment.ofArray(values))
          .join();
    }
    ModelHandle tuned = client.publish(loading);
    assertThat(client.pullFloats(tuned.parameter("w"))).isEqualTo(values);
    assertThat(storedWeights(tuned)).isEqualTo(4 * (ELEMENTS - 3 * 256));
    ModelSpec.Builder other = spec("other");
    other.getParametersBuilder(0).setDims(0, 1001);
    refuses(
        "SHAPE_INVALID",
        "\"w\" is F32[1001]",
        () -> client.versions(model).forkLoading("v1", other.build(), true));
    assertThat(client.list("other", true)).isEmpty();
  }

  private static void refuses(String reason, String text, Runnable call) {
    TensorholdException refused = catchThrowableOfType(TensorholdException.class, call::run);
    assertThat(refused).isNotNull().hasMessageContaining(text);
    assertThat(refused.reason()).isEqualTo(reason);
  }

  @Test
  void whatCannotBeSealedIsRefused() {
    ModelHandle model = client.create(spec("refused").build());
    ModelVersions versions = client.versions(model);
    versions.seal("v1");
    refuses("VERSION_EXISTS", "named \"v1\" already", () -> versions.seal("v1"));
    refuses("NAME_INVALID", "version", () -> versions.seal(""));
    refuses("VERSION_UNKNOWN", "no version \"v2\"; its latest: [v1]", () -> versions.reader("v2"));
    refuses("VERSION_UNKNOWN", "it has v1", () -> versions.delete("v2"));
    assertThat(versions.list()).hasSize(1);
  }

  private static ModelSpec.Builder withTable(String name) {
    return spec(name)
        .addParameters(
            ParameterSpec.newBuilder()
                .setName("t")
                .setDtype(DType.F32)
                .setTable(TableSpec.newBuilder().setDim(2)));
  }

  private void push(Table table, Operation operation, long[] keys, float value) {
    float[] values = new float[2 * keys.length];
    Arrays.fill(values, value);
    try (Session session = client.openSession("versions")) {
      var _ = session.pushRows(table, operation, keys, values);
      session.flush();
    }
  }

  /** What earlier tests deleted is freed in the background, and counts until then. */
  private void untilAllIsFreed() {
    Replicas.until("deleted models to be freed", () -> client.sharedBytes().unreached() == 0);
  }

  @Test
  void rowsThatAreLoadedAsTheyAreInTheBaseTakeNoSpace() {
    untilAllIsFreed();
    ModelHandle model = client.create(withTable("rows of a base").build());
    Table table = model.table("t");
    push(table, Operation.ASSIGN, new long[] {1, 2, 3}, 1);
    client.versions(model).seal("v1");
    ModelSpec.Builder spec = withTable("tuned rows");
    spec.getParametersBuilder(1).getTableBuilder().getInitializerBuilder().setSeed(table.id());
    long before = client.sharedBytes().stored();
    ModelHandle tuned =
        client.publish(client.versions(model).forkLoading("v1", spec.build(), true));
    push(tuned.table("t"), Operation.ASSIGN, new long[] {1, 2, 3}, 1);
    assertThat(client.sharedBytes().stored()).isEqualTo(before);
    push(tuned.table("t"), Operation.ASSIGN, new long[] {3}, 2);
    assertThat(client.sharedBytes().stored()).isGreaterThan(before);
    assertThat(rows(client.scan(tuned.table("t")))).isEqualTo(Map.of(1L, 1f, 2L, 1f, 3L, 2f));
    spec.setName("other rows").getParametersBuilder(1).getTableBuilder().setDim(3);
    refuses(
        "SHAPE_INVALID",
        "\"t\" is a table of F32",
        () -> client.versions(model).forkLoading("v1", spec.build(), true));
  }

  @Test
  void rowsAreCountedByWhoReachesThem() {
    untilAllIsFreed();
    long others = client.sharedBytes().stored();
    ModelHandle model = client.create(withTable("counted").build());
    Table table = model.table("t");
    long[] keys = LongStream.range(0, 100).toArray();
    push(table, Operation.ASSIGN, keys, 1);
    long row = (client.sharedBytes().stored() - others) / keys.length;
    assertThat(row).as("header, weights and the state of adam").isEqualTo(16 + 3 * 8);
    ModelVersions versions = client.versions(model);
    for (int i = 0; i < 3; i++) {
      versions.seal("v" + i);
      push(table, Operation.ASSIGN, new long[] {i, 50}, 2 + i);
    }
    SharedBytes shared = client.sharedBytes();
    assertThat(shared.stored()).isEqualTo(others + (100 + 6) * row);
    assertThat(shared.unreached()).isZero();
    long first = versions.get("v0").getId();
    assertThat(shared.states().get(new SharedBytes.State(model.id(), first)))
        .isEqualTo(new SharedBytes.Reached(100 * row, 2 * row));
    versions.delete("v0");
    versions.delete("v2");
    push(table, Operation.ASSIGN, new long[] {99}, 3);
    Replicas.until(
        "the space of two versions",
        () -> client.sharedBytes().unreached() == 0 && client.sharedBytes().stored() > others);
    assertThat(client.sharedBytes().stored()).isEqualTo(others + (100 + 4) * row);
    client.delete("counted", false);
  }

  @ParameterizedTest
  @CsvSource({"LOGGED, CODEC_F32", "CHECKPOINTED, CODEC_F32", "LOGGED, CODEC_Q8_0"})
  void pushOfWhatVersionHasStoresNothing(
      Durability durability, io.tensorhold.proto.v1.Codec codec) {
    ModelSpec.Builder spec = spec("nightly " + durability + codec).setDurability(durability);
    spec.getParametersBuilder(0).setCodec(codec);
    ModelHandle model = client.create(spec.build());
    ModelVersions versions = client.versions(model);
    for (int night = 0; night < 3; night++) {
      push(model, Operation.ASSIGN, 1.5f);
      versions.seal("night-" + night);
    }
    float[] then = client.pullFloats(model.parameter("w"));
    push(model, "300:310", 1.5f);
    push(model, "600:610", 2);
    versions.seal("changed");
    SharedBytes shared = client.sharedBytes();
    long version = versions.get("night-0").getId();
    long whole = shared.states().get(new SharedBytes.State(model.id(), version)).bytes();
    long stored = shared.models().get(model.id());
    assertThat(stored - whole).as("the one block that changed").isBetween(1L, whole / 3);
    assertThat(versions.reader("night-2").pullFloats(model.parameter("w"))).isEqualTo(then);
  }

  /** The first value of each row, by key; null of an evicted row. */
  static Map<Long, Float> rows(TableScan scan) {
    Map<Long, Float> rows = new TreeMap<>();
    scan.values(
        new TableScan.Values() {
          @Override
          public boolean rows(long[] keys, float[] values) {
            for (int i = 0; i < keys.length; i++) {
              rows.put(keys[i], values[values.length / keys.length * i]);
            }
            return true;
          }

          @Override
          public void evicted(long[] keys) {
            Arrays.stream(keys).forEach(key -> rows.put(key, null));
          }
        });
    return rows;
  }

  @Test
  @Tag("long")
  void forkHasTheRowsOfItsBaseUntilItChangesThem() {
    ModelHandle model = client.create(withTable("rows of a parent").build());
    Table table = model.table("t");
    push(table, Operation.GRADIENT, new long[] {1, 2, 3}, 1);
    client.versions(model).seal("v1");
    push(table, Operation.GRADIENT, new long[] {1, 2, 3, 4}, 1);
    ModelHandle fork = client.versions(model).fork("v1", "rows of a child");
    Table own = fork.table("t");
    push(own, Operation.GRADIENT, new long[] {1, 5}, 1);
    Map<Long, Float> parent = rows(client.scan(table));
    Map<Long, Float> child = rows(client.scan(own));
    assertThat(child.keySet()).containsExactly(1L, 2L, 3L, 5L);
    assertThat(child.get(1L)).as("the second step of adam").isEqualTo(parent.get(1L));
    assertThat(child.get(2L)).isNotEqualTo(parent.get(2L)).isEqualTo(child.get(5L));
    refuses("VERSION_IN_USE", "child", () -> client.versions(model).delete("v1"));
    client.delete("rows of a parent", false, true);
    Replicas.until(
        "the space of the parent",
        () -> client.scan(own).summary().getRows() == 4 && client.sharedBytes().unreached() == 0);
    assertThat(rows(client.scan(own))).isEqualTo(child);
  }

  @Test
  void versionHasTheRowsOfItsMoment() {
    ModelHandle model = client.create(withTable("rows").build());
    Table table = model.table("t");
    ModelVersions versions = client.versions(model);
    versions.seal("empty");
    push(table, Operation.ASSIGN, new long[] {1, 2, 3}, 1);
    versions.seal("one");
    push(table, Operation.ASSIGN, new long[] {2, 4}, 2);
    try (Session session = client.openSession("versions")) {
      var _ = session.evictRows(table, new long[] {3});
      session.flush();
    }
    versions.seal("two");
    push(table, Operation.ADD, new long[] {1, 2, 3, 4, 5}, 5);
    assertThat(rows(versions.reader("empty").scan(table))).isEmpty();
    assertThat(rows(versions.reader("one").scan(table))).isEqualTo(Map.of(1L, 1f, 2L, 1f, 3L, 1f));
    assertThat(rows(versions.reader("two").scan(table))).isEqualTo(Map.of(1L, 1f, 2L, 2f, 4L, 2f));
    Map<Long, Float> changes = new TreeMap<>(Map.of(2L, 2f, 4L, 2f));
    changes.put(3L, null);
    assertThat(rows(versions.changes(table, "one", "two"))).isEqualTo(changes);
    float[] values = new float[10];
    long[] keys = {5, 4, 3, 2, 1};
    versions.reader("two").pullRows(table, keys, values).join();
    assertThat(values).containsExactly(0, 0, 2, 2, 0, 0, 2, 2, 1, 1);
    assertThat(versions.reader("one").pullWrittenRows(table, keys, values).join())
        .isEqualTo(BitSet.valueOf(new long[] {0b11}));
    Reader two = versions.reader("two");
    versions.delete("two");
    Replicas.until(
        "the deletion",
        () ->
            two.pullRows(table, keys, values)
                .handle((done, e) -> e != null && e.getMessage().contains("it was deleted"))
                .join());
    assertThat(rows(versions.reader("one").scan(table))).isEqualTo(Map.of(1L, 1f, 2L, 1f, 3L, 1f));
    assertThat(rows(client.scan(table))).containsEntry(2L, 7f).hasSize(5);
  }
}
