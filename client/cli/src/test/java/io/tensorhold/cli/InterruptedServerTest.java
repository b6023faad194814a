package io.tensorhold.cli;

import static io.tensorhold.cli.Logged.warnings;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.StragglerPolicy;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.LongConsumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** What a session does when its server stands still, or is started again. */
@Timeout(600)
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@Tag("long")
class InterruptedServerTest {
  private static final int ELEMENTS = 16 << 18;

  /** Over TCP, so that payloads do not go through shared memory. */
  private static final String[] FLAGS = {
    "--shards=2", "--memory.budget=64MiB", "--local-socket=false"
  };

  private LocalCluster processes;

  @BeforeAll
  void start() throws Exception {
    processes = Replicas.processes();
    processes.startServers(1, FLAGS);
  }

  @AfterAll
  void stop() {
    processes.close();
  }

  private static ModelHandle create(TensorholdClient client, String name, Durability durability) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name).setDurability(durability);
    spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(ELEMENTS);
    return client.create(spec.build());
  }

  private static MemorySegment full(Arena arena, float value) {
    MemorySegment values = arena.allocate(4L * ELEMENTS);
    fill(values, value);
    return values;
  }

  private static void fill(MemorySegment values, float value) {
    for (int i = 0; i < ELEMENTS; i++) {
      values.setAtIndex(ValueLayout.JAVA_FLOAT, i, value);
    }
  }

  private static String reason(Session session, Parameter w, MemorySegment values) {
    Throwable failure =
        catchThrowable(() -> session.push(w, Operation.ADD, Codec.F32, values).join());
    return failure == null ? "" : ((TensorholdException) failure.getCause()).reason();
  }

  /** A session that has pushed. A new server on a busy machine can miss a short deadline. */
  private static Session openStreams(
      TensorholdClient client, Table rows, Parameter w, MemorySegment zeros) {
    for (int attempt = 1; ; attempt++) {
      try {
        RowsTest.pull(client, rows, 1);
        Session session = client.openSession("still");
        session.push(w, Operation.ADD, Codec.F32, zeros).join();
        return session;
      } catch (TensorholdException | CompletionException e) {
        if (attempt == 5) {
          throw e;
        }
      }
    }
  }

  /** Native memory reaches the socket from where it lies; the server then reads nothing. */
  @Test
  void memoryOfAPushThatFailedIsTheCallersAgain() throws Exception {
    ClientOptions options = new ClientOptions(List.of(processes.address(0)));
    try (TensorholdClient other = Replicas.connect(processes);
        TensorholdClient client =
            TensorholdClient.connect(options.withDeadline(Duration.ofSeconds(5)));
        Arena arena = Arena.ofShared()) {
      Parameter w = create(other, "still", Durability.LOGGED).parameter("w");
      MemorySegment values = full(arena, 1);
      Table rows = other.create(RowsTest.spec("rows", Durability.LOGGED).build()).table("rows");
      Session session = openStreams(client, rows, w, full(arena, 0));
      processes.pause(0);
      var rowPull = client.pullRows(rows, new long[] {1}, new float[rows.dim()]);
      assertThat(reason(session, w, values)).isEqualTo("DEADLINE_EXCEEDED");
      assertThatThrownBy(() -> client.pullFloats(w))
          .hasMessageContaining("did not answer a pull in time");
      assertThatThrownBy(rowPull::join)
          .hasCauseInstanceOf(TensorholdException.class)
          .hasMessageContaining("did not answer a pull in time");
      fill(values, 1000);
      processes.resume(0);
      try (Session next = other.openSession("next")) {
        for (int i = 0; i < 5; i++) { // what the server has yet to read is read by then
          assertThat(reason(next, w, full(arena, 0))).isEmpty();
        }
      }
      float[] stored = other.pullFloats(w);
      assertThat(IntStream.range(0, ELEMENTS).filter(i -> stored[i] != 0 && stored[i] != 1).count())
          .isZero();
      session.close();
    }
  }

  /** A client that would wait for hours, with a worker and a session. */
  private List<AutoCloseable> patient(String model) {
    TensorholdClient client =
        TensorholdClient.connect(
            new ClientOptions(List.of(processes.address(0))).withDeadline(Duration.ofHours(3)));
    Worker worker = client.joinModel(model, new JoinOptions(0, 0));
    return List.of(worker, client.openSession("patient"), client);
  }

  @Test
  void lossOfWhatWasNotCheckpointedIsReportedOnce() throws Exception {
    try (TensorholdClient client = Replicas.connect(processes);
        Session session = client.openSession("restart");
        Arena arena = Arena.ofShared()) {
      ModelHandle model = create(client, "restart", Durability.CHECKPOINTED);
      Parameter w = model.parameter("w");
      MemorySegment ones = full(arena, 1);
      assertThat(reason(session, w, ones)).isEmpty();
      client.checkpoint(model);
      assertThat(reason(session, w, ones)).isEmpty();
      ModelSpec.Builder small =
          ModelSpec.newBuilder().setName("joined").setDurability(Durability.CHECKPOINTED);
      small.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
      Parameter joined = client.create(small.build()).parameter("w");
      assertThat(reason(session, joined, ones.asSlice(0, 4))).isEmpty();
      List<AutoCloseable> patient = patient("restart");
      processes.kill(0);
      for (AutoCloseable one : patient) {
        one.close(); // nobody answers the goodbyes
      }
      processes.restart(0, FLAGS);
      Runnable join = () -> client.joinModel("joined", 0, 0).close();
      assertThat(warnings(Worker.class, join)).isOne();
      assertThat(warnings(Worker.class, join)).isZero();
      assertThat(reason(session, w, ones)).isEqualTo("OVERLAY_LOST");
      assertThat(client.pullFloats(w)).containsOnly(1);
      assertThat(reason(session, w, ones)).isEmpty();
      assertThat(reason(session, w, ones)).isEmpty();
      assertThat(client.pullFloats(w)).containsOnly(3);
      processes.kill(0);
      processes.restart(0, FLAGS);
      assertThat(warningsOfSeal(client.versions(model), "lacking")).isOne();
      assertThatThrownBy(() -> client.checkpoint(model))
          .isInstanceOfSatisfying(
              TensorholdException.class, e -> assertThat(e.reason()).isEqualTo("OVERLAY_LOST"));
      assertThat(client.checkpoint(model).blocks()).isZero();
      assertThat(client.pullFloats(w)).containsOnly(1);
      assertThat(reason(client.openSession("later"), w, ones)).isEmpty();
      assertThat(warningsOfSeal(client.versions(model), "whole")).isZero();
    }
  }

  @ParameterizedTest
  @ValueSource(strings = {"checkpoint", "push", "push after a checkpoint"})
  void workerWhoseStepsAreReportedLostIsWaitedFor(String reporter) {
    String name = "reported by " + reporter;
    try (TensorholdClient client = Replicas.connect(processes)) {
      ModelSpec.Builder spec =
          ModelSpec.newBuilder()
              .setName(name)
              .setDurability(Durability.CHECKPOINTED)
              .setConsistency(Consistency.BSP)
              .setWorkers(2)
              .setOnStraggler(StragglerPolicy.FAIL)
              .setStragglerTimeoutMs(4000);
      spec.getOptimizerBuilder().setKind("sgd");
      spec.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(1);
      ModelHandle model = client.create(spec.build());
      Map<Parameter, MemorySegment> ones =
          Map.of(model.parameter("w"), MemorySegment.ofArray(new float[] {1}));
      Worker saving =
          client.joinModel(name, new JoinOptions(0, 2).withLease(Duration.ofMinutes(10)));
      Worker other = client.joinModel(name, 1, 2);
      CompletableFuture.allOf(saving.step(1, ones), other.step(1, ones)).join();
      spec.setName("beside " + name)
          .clearConsistency()
          .clearOnStraggler()
          .clearStragglerTimeoutMs();
      Parameter beside = client.create(spec.build()).parameter("w");
      MemorySegment one = MemorySegment.ofArray(new float[] {1});
      assertThat(reason(other.session(), beside, one)).isEmpty();
      Session pushing = client.openSession(name);
      assertThat(reason(pushing, model.parameter("w"), one)).isEmpty();
      boolean saved = reporter.endsWith("after a checkpoint");
      if (saved) {
        client.checkpoint(model);
      }
      restart();
      assertThat(reason(other.session(), beside, one)).isEqualTo("OVERLAY_LOST");
      assertThat(reason(other.session(), beside, one)).isEmpty();
      assertThatThrownBy(() -> other.step(2, ones).join()).hasMessageContaining("survived");
      if (reporter.startsWith("push")) {
        assertThat(reason(pushing, model.parameter("w"), one)).isEqualTo("OVERLAY_LOST");
      } else {
        assertThatThrownBy(() -> client.checkpoint(model)).hasMessageContaining("are lost");
      }
      try (Worker again = client.joinModel(name, 1, 2)) {
        saving.close();
        assertThatThrownBy(() -> again.step(saved ? 2 : 1, ones).join())
            .hasMessageContaining("lacks rank 0");
      }
      other.abandon();
    }
  }

  private static int warningsOfSeal(ModelVersions versions, String name) {
    return warnings(ModelVersions.class, () -> versions.seal(name));
  }

  @Test
  void versionWithoutAllThatWasLoadedIsNotSealed(@TempDir Path folder) throws Exception {
    Path file = folder.resolve("next.safetensors");
    TensorSpec spec = new TensorSpec("w", io.tensorhold.numerics.DType.F32, Shape.of(2));
    try (SafetensorsWriter writer = SafetensorsWriter.create(file, List.of(spec), Map.of())) {
      ByteBuffer values = ByteBuffer.allocate(8).order(ByteOrder.LITTLE_ENDIAN);
      writer.write("w", 0, values.putFloat(1).putFloat(2).flip());
      writer.finish();
    }
    try (TensorholdClient client = Replicas.connect(processes);
        Checkpoint checkpoint = Checkpoint.open(file)) {
      ModelSpec.Builder named =
          ModelSpec.newBuilder().setName("next").setDurability(Durability.CHECKPOINTED);
      named.addParametersBuilder().setName("w").setDtype(DType.F32).addDims(2);
      ModelHandle model = client.create(named.build());
      LongConsumer pushed = bytes -> restart();
      assertThatThrownBy(
              () -> new NextVersion(client, model, "v1").loadInPlace(client, checkpoint, pushed))
          .isInstanceOfSatisfying(
              TensorholdException.class, e -> assertThat(e.reason()).isEqualTo("OVERLAY_LOST"));
      ModelVersions versions = client.versions(model);
      assertThat(versions.tags().get("main").getName()).isEqualTo("before-v1");
      versions.deleteTag("main"); // as if the load had been killed before there was one
      new NextVersion(client, model, "v1").loadInPlace(client, checkpoint, bytes -> {});
      assertThat(versions.reader("main").pullFloats(model.parameter("w"))).containsExactly(1, 2);
    }
  }

  private void restart() {
    try {
      processes.kill(0);
      processes.restart(0, FLAGS);
    } catch (IOException | InterruptedException e) {
      throw new IllegalStateException(e);
    }
  }

  @Test
  void stepsBehindOneThatPullsWaitForTheWindow() throws Exception {
    ClientOptions options = new ClientOptions(List.of(processes.address(0)));
    try (TensorholdClient other = Replicas.connect(processes);
        TensorholdClient client =
            TensorholdClient.connect(
                options.withDeadline(Duration.ofSeconds(8)).withMaxInFlightBytes(1 << 20))) {
      var _ = other.create(new NewModel("queue").tensor("w", 1 << 18).optimizer("sgd", Map.of()));
      other.joinModel("queue", 0, 0).close(); // a new server can miss a short deadline
      Worker worker = client.joinModel("queue", 0, 0);
      var values = Map.of(worker.model().parameter("w"), MemorySegment.ofArray(new float[1 << 18]));
      processes.pause(0);
      var first = worker.step(1, values);
      var _ = worker.stepAndPull(2, values, Map.of());
      var _ = worker.step(3, values); // returns when the first has given up
      processes.resume(0);

      assertThatThrownBy(first::join).hasCauseInstanceOf(TensorholdException.class);
      worker.abandon();
    }
  }
}
