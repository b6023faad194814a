package io.tensorhold.cli;

import static java.lang.foreign.ValueLayout.JAVA_FLOAT;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSnapshot;
import io.tensorhold.client.ServingCopy;
import io.tensorhold.client.Session;
import io.tensorhold.client.TableCopy;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.TableSpec;
import io.tensorhold.proto.v1.Version;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.HashSet;
import java.util.Set;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;

/** Whole models in a serving process, and models that go back under their name. */
@ExtendWith(SharedServer.class)
@Tag("long")
class ServingTest {
  private static final long[] KEYS = LongStream.range(0, 3000).toArray();

  private final TensorholdClient client = SharedServer.client();

  private ModelHandle create(String name) {
    return create(name, 1);
  }

  private ModelHandle create(String name, int usersDim) {
    ParameterSpec.Builder table =
        ParameterSpec.newBuilder().setDtype(DType.F32).setTable(TableSpec.newBuilder().setDim(1));
    return client.create(
        ModelSpec.newBuilder()
            .setName(name)
            .addParameters(ParameterSpec.newBuilder().setName("w").setDtype(DType.BF16).addDims(2))
            .addParameters(
                table.clone().setName("users").setTable(TableSpec.newBuilder().setDim(usersDim)))
            .addParameters(table.setName("items").build())
            .build());
  }

  /** Seals a version in which every value is the number. */
  private void seal(String name, int number) {
    ModelHandle model = client.model(name);
    float[] values = new float[KEYS.length];
    Arrays.fill(values, number);
    try (Session session = client.openSession("serving")) {
      MemorySegment two = MemorySegment.ofArray(values).asSlice(0, 8);
      session.push(model.parameter("w"), Operation.ASSIGN, Codec.F32, two).join();
      model.tables().forEach(one -> session.pushRows(one, Operation.ASSIGN, KEYS, values).join());
    }
    client.versions(model).seal("v" + number);
  }

  /** The number that all values are. */
  private static float number(ModelSnapshot snapshot) {
    Set<Float> all = new HashSet<>();
    float[] users = new float[KEYS.length];
    float[] items = new float[KEYS.length];
    assertThat(snapshot.lookup("users", KEYS, users).isEmpty()).isTrue();
    assertThat(snapshot.lookup("items", KEYS, items).isEmpty()).isTrue();
    for (float[] some : new float[][] {users, items, snapshot.tensor("w").toArray(JAVA_FLOAT)}) {
      for (float value : some) {
        all.add(value);
      }
    }
    assertThat(all).hasSize(1);
    return all.iterator().next();
  }

  @Test
  void weightsAndRowsSwitchTogetherAndFollowARollback() {
    ModelHandle model = create("served");
    seal("served", 1);
    try (ServingCopy served = client.serve("served")) {
      ModelSnapshot pinned = served.snapshot();
      seal("served", 2);
      seal("served", 3);
      Replicas.until("v3 is served", () -> number(served.snapshot()) == 3);
      client.versions(model).tag("v1", "old");
      client.versions(model).tag("v3", "live");
      try (ServingCopy tagged = client.serve("served", "live")) {
        RanCommand ran =
            RanCommand.of(
                "rollback", "served@v2", "--aside", "served bad", "-s", SharedServer.address());
        assertThat(ran.status()).as(ran.err()).isZero();
        assertThat(ran.err()).contains("tags of earlier versions stay with served bad: old");
        Replicas.until("v2 is served", () -> number(served.snapshot()) == 2);
        Replicas.until("the tag is at v2", () -> number(tagged.snapshot()) == 2);
      }
      seal("served", 4);
      Replicas.until("v4 is served", () -> number(served.snapshot()) == 4);
      assertThat(number(pinned)).isEqualTo(1);
      assertThat(served.failure()).isNull();
    }
    assertThat(client.versions(client.model("served")).tags()).containsOnlyKeys("live");
    assertThat(client.versions(client.model("served bad")).list())
        .extracting(Version::getName)
        .containsExactly("v1", "v2", "v3");
  }

  @Test
  void copyGoesBackWhenTheLatestVersionIsDeleted() {
    ModelHandle model = create("withdrawn");
    seal("withdrawn", 1);
    seal("withdrawn", 2);
    try (ServingCopy served = client.serve("withdrawn")) {
      assertThat(number(served.snapshot())).isEqualTo(2);
      client.versions(model).delete("v2");
      Replicas.until("v1 is served", () -> number(served.snapshot()) == 1);
    }
  }

  @Test
  void copiesOfTablesHaveOneVersionAfterTheirsWasDeleted() {
    ModelHandle model = create("together");
    seal("together", 1);
    seal("together", 2);
    try (TableCopy users = client.versions(model).follow(model.table("users"))) {
      client.versions(model).delete("v2");
      Replicas.until(
          "the shards have freed v2",
          () -> {
            try (TableCopy items = client.versions(model).follow(model.table("items"))) {
              return items.version().getName().equals("v1");
            }
          });
      assertThat(users.version().getName()).isEqualTo("v1");
    }
  }

  @Test
  void tableOfAnotherDimIsFollowedAnewBesideItsFormerCopy() {
    ModelHandle model = create("widened");
    seal("widened", 1);
    try (TableCopy same = client.versions(model).follow(model.table("items"));
        TableCopy narrow = client.versions(model).follow(model.table("users"))) {
      client.delete("widened", false);
      ModelHandle next = create("widened", 2);
      client.versions(next).seal("v2");
      Replicas.until("it says so", () -> String.valueOf(narrow.failure()).contains("anew"));
      try (TableCopy wide = client.versions(next).follow(next.table("users"))) {
        client.versions(next).seal("v3");
        Replicas.until("v3 is served", () -> wide.version().getName().equals("v3"));
        assertThat(wide.failure()).isNull();
        assertThat(same.version()).isEqualTo(narrow.version());
        assertThat(same.failure()).hasMessageContaining("follow it anew");
      }
    }
  }

  @Test
  void snapshotNamesWhatItLacks() {
    ModelHandle model = create("snapshot");
    seal("snapshot", 1);
    seal("snapshot", 2);
    ModelSnapshot first = client.versions(model).snapshot("v1");
    assertThat(number(first)).isEqualTo(1);
    assertThat(first.tensor("w").isReadOnly()).isTrue();
    assertThatThrownBy(() -> first.tensor("users")).hasMessageContaining("users is a table");
    assertThatThrownBy(() -> first.lookup("w", KEYS, new float[KEYS.length]))
        .hasMessageContaining("snapshot@v1 has no table \"w\"");
  }

  @Test
  void evictionStaysAsItWasAfterARollback() {
    ModelHandle model = create("paused");
    seal("paused", 1);
    ModelHandle back = client.rollBack(model, "v1", "paused first");
    assertThat(back.model().getEvictionPaused()).isFalse();
    client.pauseEviction("paused", true);
    assertThat(client.rollBack(back, "v1", "paused second").model().getEvictionPaused()).isTrue();
  }

  @Test
  void copySaysThatItsTagStayedBehind() {
    ModelHandle model = create("behind");
    seal("behind", 1);
    seal("behind", 2);
    client.versions(model).tag("v1", "live");
    try (ServingCopy served = client.serve("behind", "live")) {
      ModelHandle back = client.rollBack(model, "v2", "behind bad");
      Replicas.until("it says so", () -> served.failure() != null);
      assertThat(served.failure()).hasMessageContaining("no tag \"live\"");
      assertThat(number(served.snapshot())).isEqualTo(1);
      client.versions(back).tag("v2", "live");
      Replicas.until("v2 is served", () -> number(served.snapshot()) == 2);
    }
  }

  @Test
  void refusedRollbackLeavesNothing() {
    ModelHandle model = create("stays");
    create("stays too");
    seal("stays", 1);
    assertThatThrownBy(() -> client.rollBack(model, "v1", "stays too"))
        .hasMessageContaining("a model named \"stays too\" exists");
    assertThat(client.model("stays").id()).isEqualTo(model.id());
    assertThat(client.list("stays too-", false)).isEmpty();
  }
}
