package io.tensorhold.cli.snippets;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * What a snippet takes as given: the names that the text around it explains. A snippet is compiled
 * as the method {@code run} of a subclass.
 */
public abstract class Given implements AutoCloseable {
  static final int ELEMENTS = 8;
  static final int DIM = 4;

  public final TensorholdClient client;
  public final int rank = 0;
  public final int workers = 1;

  Given(TensorholdClient client) {
    this.client = client;
  }

  /** The snippet. */
  public abstract void run() throws Exception;

  /** Fails unless the snippet has done what its text says. */
  public abstract void check();

  @Override
  public void close() {}

  static ModelHandle create(
      TensorholdClient client, String name, Consistency consistency, int ranks, String... tensors) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name);
    spec.setConsistency(consistency).setWorkers(ranks);
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
    for (String tensor : tensors) {
      spec.addParametersBuilder().setName(tensor).setDtype(DType.F32).addDims(ELEMENTS);
    }
    return client.create(spec.build());
  }

  static Map<Parameter, MemorySegment> segments(ModelHandle model, float value) {
    Map<Parameter, MemorySegment> all = new HashMap<>();
    for (Parameter parameter : model.parameters()) {
      MemorySegment segment = Arena.ofAuto().allocate(4 * parameter.elements(), 64);
      for (long i = 0; i < parameter.elements(); i++) {
        segment.setAtIndex(java.lang.foreign.ValueLayout.JAVA_FLOAT, i, value);
      }
      all.put(parameter, segment);
    }
    return all;
  }

  static void require(boolean holds, String what) {
    if (!holds) {
      throw new AssertionError(what);
    }
  }

  /** Nothing: the snippet creates a model. */
  public abstract static class Created extends Given {
    public Created(TensorholdClient client) {
      super(client);
    }

    @Override
    public void check() {
      ModelSpec spec = client.model("small").model().getSpec();
      require(spec.getConsistency() == Consistency.BSP && spec.getWorkers() == 4, "BSP of four");
      require(spec.getOptimizer().getKind().equals("adam"), "adam");
      require(client.pullFloats(client.model("small").parameter("w")).length == 2560, "a tensor");
    }
  }

  /** Nothing: the snippet creates a model, pushes and pulls. */
  public abstract static class Pushed extends Given {
    public Pushed(TensorholdClient client) {
      super(client);
    }

    @Override
    public void check() {
      float[] values = client.pullFloats(client.model("hello").parameter("w"));
      require(Arrays.equals(values, new float[] {0.9f, 0.9f, 0.9f, 0.9f, 0.9f, 0.9f}), "0.9");
    }
  }

  /** A worker's loop. */
  public abstract static class Steps extends Given {
    public final long steps = 3;
    public final Map<Parameter, MemorySegment> gradients;
    public final Map<Parameter, MemorySegment> updated;
    public final Map<Parameter, MemorySegment> values;
    private final ModelHandle model;

    Steps(TensorholdClient client, String name, Consistency consistency, int ranks) {
      super(client);
      this.model = create(client, name, consistency, ranks, "a", "b");
      this.gradients = segments(model, 1);
      this.updated = segments(model, 0);
      this.values = updated;
    }

    public void computeGradients(
        Map<Parameter, MemorySegment> from, Map<Parameter, MemorySegment> into) {
      require(from.keySet().equals(into.keySet()), "the same tensors");
    }

    @Override
    public void check() {
      for (Parameter parameter : model.parameters()) {
        require(client.pullFloats(parameter)[0] == -steps, "three steps of " + parameter);
      }
    }
  }

  /** Of the README. */
  public abstract static class ReadmeSteps extends Steps {
    public ReadmeSteps(TensorholdClient client) {
      super(client, "train", Consistency.ASP, 4);
    }
  }

  /** Of docs/training.md. */
  public abstract static class ManualSteps extends Steps {
    public ManualSteps(TensorholdClient client) {
      super(client, "bert", Consistency.BSP, 1);
    }
  }

  /** Streaming DiLoCo. */
  public abstract static class OuterSteps extends Given {
    public final int steps = 100;
    public final Worker worker;
    public final Parameter encoder;
    public final Parameter decoder;
    public final Map<Parameter, float[]> values;

    public OuterSteps(TensorholdClient client) {
      super(client);
      ModelHandle model = create(client, "diloco", Consistency.BSP, 1, "encoder", "decoder");
      this.worker = client.joinModel("diloco", rank, workers);
      this.encoder = model.parameter("encoder");
      this.decoder = model.parameter("decoder");
      this.values = Map.of(encoder, new float[ELEMENTS], decoder, new float[ELEMENTS]);
    }

    public void innerStep(Map<Parameter, float[]> all) {
      all.values().forEach(own -> own[0] += 1);
    }

    @Override
    public void check() {
      require(client.pullFloats(encoder)[0] > 0, "the outer steps follow the inner ones");
    }

    @Override
    public void close() {
      worker.close();
    }
  }

  /** Rows of a table. */
  public abstract static class Rows extends Given {
    public final long[] keys = {3, 7};
    public final float[] gradients = new float[keys.length * DIM];
    public final long n = 1;
    public final Map<Parameter, MemorySegment> tensorGradients;
    public final Worker worker;
    public final Session session;
    public final Table table;
    public final TableScan.Values sink = (_, _) -> true;

    public Rows(TensorholdClient client) {
      super(client);
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("words");
      spec.setConsistency(Consistency.ASP).setWorkers(1);
      spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1);
      spec.addParametersBuilder().setName("bias").setDtype(DType.F32).addDims(ELEMENTS);
      spec.addParametersBuilder().setName("rows").setDtype(DType.F32).getTableBuilder().setDim(DIM);
      ModelHandle model = client.create(spec.build());
      this.table = model.table("rows");
      this.worker = client.joinModel("words", rank, workers);
      this.session = client.openSession("snippet");
      Parameter bias = model.parameter("bias");
      this.tensorGradients = Map.of(bias, segments(model, 1).get(bias));
      Arrays.fill(gradients, 1);
    }

    @Override
    public void close() {
      session.close();
      worker.close();
    }
  }

  /** Pulls and pushes of rows. */
  public abstract static class RowSteps extends Rows {
    public RowSteps(TensorholdClient client) {
      super(client);
    }

    @Override
    public void check() {
      worker.session().flush(); // the snippet does not wait for its last step
      float[] now = new float[keys.length * DIM];
      client.pullRows(table, keys, now).join();
      require(now[0] == -2, "a step by the session and one by the worker");
    }
  }

  /** Copies of a table that follow it. */
  public abstract static class RowChanges extends Rows {
    public RowChanges(TensorholdClient client) {
      super(client);
    }

    @Override
    public void check() {}
  }

  /** Versions of a model with a table, between which rows were updated. */
  public abstract static class SealedRows extends Given {
    public final long[] keys = {3, 7};
    public final float[] values = new float[keys.length * DIM];
    private final List<Long> changed = new ArrayList<>();
    public final TableScan.Values sink =
        (some, _) -> {
          Arrays.stream(some).forEach(changed::add);
          return true;
        };

    public SealedRows(TensorholdClient client) {
      super(client);
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("clicks");
      spec.addParametersBuilder().setName("rows").setDtype(DType.F32).getTableBuilder().setDim(DIM);
      ModelHandle model = client.create(spec.build());
      try (Session session = client.openSession("snippet")) {
        float[] ones = new float[keys.length * DIM];
        Arrays.fill(ones, 1);
        session.pushRows(model.table("rows"), Operation.ASSIGN, keys, ones).join();
        client.versions(model).seal("day-1");
        session
            .pushRows(model.table("rows"), Operation.ASSIGN, new long[] {7}, new float[DIM])
            .join();
        client.versions(model).seal("day-2");
      }
    }

    @Override
    public void check() {
      require(values[0] == 1 && values[DIM] == 1, "both rows as of day-1");
      require(changed.equals(List.of(7L)), "the row that was updated since");
    }
  }

  /** A sealed model of a tensor and a table. */
  public abstract static class Served extends Given {
    public final long[] keys = {3};
    public final float[] rows = new float[DIM];

    public Served(TensorholdClient client) {
      super(client);
      ModelSpec.Builder spec = ModelSpec.newBuilder().setName("ranker");
      spec.addParametersBuilder().setName("top.weight").setDtype(DType.F32).addDims(ELEMENTS);
      spec.addParametersBuilder()
          .setName("users")
          .setDtype(DType.F32)
          .getTableBuilder()
          .setDim(DIM);
      ModelHandle model = client.create(spec.build());
      try (Session session = client.openSession("snippet")) {
        float[] values = {1, 2, 3, 4};
        session.pushRows(model.table("users"), Operation.ASSIGN, keys, values).join();
      }
      client.versions(model).seal("day-1");
    }

    @Override
    public void check() {
      require(rows[DIM - 1] == 4, "the row as of day-1");
    }
  }

  /** Versions of a model, of which another program seals the next. */
  public abstract static class Sealed extends Given {
    private final Thread other;

    public Sealed(TensorholdClient client) {
      super(client);
      ModelVersions versions = client.versions(create(client, "bert", Consistency.ASP, 0, "w"));
      this.other =
          Thread.startVirtualThread(
              () -> {
                versions.await(null, java.time.Duration.ofMinutes(1));
                versions.seal("epoch-4");
              });
    }

    @Override
    public void check() {
      require(client.versions(client.model("bert")).list().size() == 2, "two versions");
    }

    @Override
    public void close() {
      other.interrupt();
    }
  }
}
