package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.within;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.RowGradients;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** What is given to a step or a push counts once, or is refused and changes nothing. */
@Timeout(300)
class StepInputTest {
  private static final long[] KEYS = LongStream.range(0, 64).toArray();

  private static LocalServer server;
  private static TensorholdClient client;

  @BeforeAll
  static void start() throws Exception {
    server = LocalServer.shared();
    client = server.connect();
  }

  @AfterAll
  static void stop() throws Exception {
    client.close();
    server.close();
  }

  private static NewModel model(String name) {
    return new NewModel(name).tensor("w", 4).table("rows", 1).optimizer("sgd", Map.of("lr", 1.0));
  }

  private static float[] ones(int count) {
    float[] ones = new float[count];
    Arrays.fill(ones, 1);
    return ones;
  }

  @Test
  void gradientsOfATableThatComesTwiceInAStepAreAdded() {
    Table table = client.create(model("twice")).table("rows");
    try (Worker worker = client.joinModel("twice", Replicas.rank(0, 0))) {
      RowGradients first = new RowGradients(table, new long[] {1, 2}, ones(2));
      RowGradients second = new RowGradients(table, new long[] {2, 3}, ones(2));
      worker.step(1, Map.of(), List.of(first, second)).join();
    }
    assertThat(RowsTest.pull(client, table, new long[] {1, 2, 3})).containsExactly(-1, -2, -1);
  }

  @Test
  void gradientsOfRowsUnderTextsAreClipped() {
    NewModel clipped = model("texts");
    clipped.spec().getOptimizerBuilder().setClipNorm(1);
    Table table = client.create(clipped).table("rows");
    List<String> texts = List.of("ann", "bob");
    try (Session session = client.openSession("test")) {
      session.pushRows(table, Operation.GRADIENT, texts, new float[] {3000, 4000}).join();
    }
    assertThat(RowsTest.pull(client, table, Table.keys(texts)))
        .containsExactly(new float[] {-0.6f, -0.8f}, within(1e-6f));
  }

  @Test
  void rowsForSeveralShardsWithANanChangeNothing() {
    Table table = client.create(model("nan")).table("rows");
    float[] values = ones(KEYS.length);
    values[63] = Float.NaN;
    try (Session session = client.openSession("test")) {
      assertThatThrownBy(() -> session.pushRows(table, Operation.ADD, KEYS, values).join())
          .hasMessageContaining("key 63");
    }
    assertThat(RowsTest.pull(client, table, KEYS)).containsOnly(0);
  }

  @Test
  void stepWithATensorOfAnotherModelIsMadeOnNoShard() {
    Table table = client.create(model("own")).table("rows");
    Parameter foreign = client.create(model("foreign")).parameter("w");
    try (Worker worker = client.joinModel("own", Replicas.rank(0, 0))) {
      List<RowGradients> rows = List.of(new RowGradients(table, KEYS, ones(KEYS.length)));
      worker.step(1, Map.of(), rows).join(); // opens the streams
      Map<Parameter, MemorySegment> gradients = Map.of(foreign, MemorySegment.ofArray(ones(4)));
      assertThatThrownBy(() -> worker.step(2, gradients, rows).join())
          .hasMessageContaining("\"own\"");
      worker.step(3, Map.of(), rows).join();
    }
    assertThat(RowsTest.pull(client, table, KEYS)).containsOnly(-2);
  }

  @Test
  void stepZeroChangesNoRows() {
    ModelHandle model = client.create(model("zero"));
    try (Worker worker = client.joinModel("zero", Replicas.rank(0, 0))) {
      List<RowGradients> rows = List.of(new RowGradients(model.table("rows"), KEYS, ones(64)));
      Map<Parameter, MemorySegment> gradients =
          Map.of(model.parameter("w"), MemorySegment.ofArray(ones(4)));
      worker.step(1, gradients, rows).join(); // opens the streams
      assertThatThrownBy(() -> worker.step(0, gradients, rows).join())
          .hasMessageContaining("from 1");
      var one = List.of(new RowGradients(model.table("rows"), new long[] {KEYS[0]}, ones(1)));
      assertThatThrownBy(() -> worker.step(0, Map.of(), one).join()).hasMessageContaining("from 1");
      worker.step(2, gradients, rows).join();
    }
    assertThat(RowsTest.pull(client, model.table("rows"), KEYS)).containsOnly(-2);
  }

  @Test
  void stepWithTooLittleMemoryForItsValuesIsNotMade() {
    Parameter w = client.create(model("short")).parameter("w");
    try (Worker worker = client.joinModel("short", Replicas.rank(0, 0))) {
      Map<Parameter, MemorySegment> gradients = Map.of(w, MemorySegment.ofArray(ones(4)));
      Map<Parameter, MemorySegment> updated = Map.of(w, MemorySegment.ofArray(ones(3)));
      assertThatThrownBy(() -> worker.stepAndPull(1, gradients, updated).join())
          .hasMessageContaining("takes 16 bytes");
    }
    try (Worker worker = client.joinModel("short", Replicas.rank(0, 0))) {
      assertThat(worker.lastStep()).isZero();
    }
  }
}
