package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.tensorhold.client.PushResult;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.function.LongConsumer;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.ExtendWith;

/** Hyper-parameters that change after a model was created: by the step, and for good. */
@Timeout(600)
@ExtendWith(SharedServer.class)
class HyperTest {
  private static final int STEPS = 6;
  private static final Map<String, Double> CHANGED =
      Map.of("lr", 0.03, "beta1", 0.8, "eps", 1e-4, "weight_decay", 0.1);

  /** Hyper-parameters of a step. */
  interface Rates {
    Map<String, Map<String, Double>> at(long step);
  }

  /**
   * Has all ranks make {@link #STEPS} steps.
   *
   * @param made called by each rank after each step
   */
  static void train(TensorholdClient client, String name, Rates rates, LongConsumer made) {
    try (var threads = Executors.newVirtualThreadPerTaskExecutor()) {
      CompletableFuture<?>[] ranks = new CompletableFuture<?>[TrainedModel.WORKERS];
      for (int i = 0; i < ranks.length; i++) {
        int rank = i;
        ranks[i] =
            CompletableFuture.runAsync(
                () -> {
                  try (Worker worker =
                      client.joinModel(name, Replicas.rank(rank, TrainedModel.WORKERS))) {
                    for (long step = 1; step <= STEPS; step++) {
                      worker.setHyper(rates.at(step));
                      worker.step(step, TrainedModel.gradients(worker.model(), step, rank)).join();
                      made.accept(step);
                    }
                  }
                },
                threads);
      }
      CompletableFuture.allOf(ranks).join();
    }
  }

  static ModelSpec.Builder spec(String name, String kind, Durability durability) {
    ModelSpec.Builder spec = TrainedModel.spec(name, Consistency.BSP).setDurability(durability);
    spec.getOptimizerBuilder().setKind(kind).setClipNorm(kind.equals("lamb") ? 5 : 0);
    return spec;
  }

  @Test
  void aStepStoresWhatAModelStoresThatWasCreatedWithItsHyperParameters() {
    TensorholdClient client = SharedServer.client();
    for (Durability durability : new Durability[] {Durability.LOGGED, Durability.CHECKPOINTED}) {
      for (String kind : new String[] {"adam", "lamb"}) {
        String name = kind + durability;
        client.create(spec(name, kind, durability).build());
        train(client, name, step -> Map.of("", CHANGED), step -> {});
        ModelSpec.Builder created = spec(name + " created", kind, durability);
        created.getOptimizerBuilder().putAllHyper(CHANGED);
        client.create(created.build());
        train(client, name + " created", step -> Map.of(), step -> {});
        assertThat(TrainedModel.stored(client, name))
            .as(name)
            .isEqualTo(TrainedModel.stored(client, name + " created"));
      }
    }
  }

  @Test
  void anEmptyEntryKeepsTheValuesOfTheModel() {
    TensorholdClient client = SharedServer.client();
    Map<String, Map<String, Double>> empty = Map.of("", Map.of("lr", 0.5), "half", Map.of());
    Map<String, Map<String, Double>> spelled =
        Map.of("", Map.of("lr", 0.5), "half", Map.of("lr", 0.01));
    for (String name : List.of("spelled", "empty in steps", "empty for good")) {
      client.create(spec(name, "adam", Durability.LOGGED).build());
    }
    train(client, "spelled", _ -> spelled, _ -> {});
    train(client, "empty in steps", _ -> empty, _ -> {});
    client.setOptimizer("empty for good", empty);
    train(client, "empty for good", _ -> Map.of(), _ -> {});
    assertThat(TrainedModel.stored(client, "spelled"))
        .isEqualTo(TrainedModel.stored(client, "empty in steps"))
        .isEqualTo(TrainedModel.stored(client, "empty for good"));
  }

  @Test
  void ranksThatDisagreeAreAllRefusedAndMayTryAgain() {
    TensorholdClient client = SharedServer.client();
    client.create(spec("disagreeing", "adam", Durability.LOGGED).build());
    Map<String, ByteBuffer> before = TrainedModel.stored(client, "disagreeing");
    try (Worker zero = client.joinModel("disagreeing", 0, 2);
        Worker one = client.joinModel("disagreeing", 1, 2)) {
      zero.setHyper(Map.of("", Map.of("lr", 0.5)));
      one.setHyper(Map.of("half", Map.of("lr", 0.5)));
      List<CompletableFuture<PushResult>> refused = List.of(step(zero), step(one));
      for (CompletableFuture<PushResult> of : refused) {
        assertThat(catchThrowable(of::join).getCause())
            .hasMessageContaining("lr of \"w\" is 0.5 on rank 0 and 0.01 on rank 1");
      }
      assertThat(TrainedModel.stored(client, "disagreeing")).isEqualTo(before);
      zero.setHyper(Map.of("half", Map.of("lr", 0.5)));
      List.of(step(zero), step(one)).forEach(CompletableFuture::join);
      assertThat(TrainedModel.stored(client, "disagreeing")).isNotEqualTo(before);
    }
  }

  private static CompletableFuture<PushResult> step(Worker worker) {
    return worker.step(1, TrainedModel.gradients(worker.model(), 1, worker.rank()));
  }

  @Test
  void aCommandChangesThemAndDescribeShowsThem() throws Exception {
    TensorholdClient client = SharedServer.client();
    client.create(spec("m", "adam", Durability.LOGGED).build());
    String at = SharedServer.address();
    assertThat(Main.run("set-optimizer", "m", "--hyper", "lr=0.5", "-s", at)).isZero();
    String[] half = {"set-optimizer", "m", "--hyper", "eps=1e-3", "--only", "ha*", "-s", at};
    assertThat(Main.run(half)).isZero();
    ModelSpec changed = client.model("m").model().getSpec();
    assertThat(changed.getOptimizer().getHyperMap()).containsEntry("lr", 0.5);
    OptimizerSpec ofHalf = changed.getParameters(1).getOptimizer();
    assertThat(ofHalf.getHyperMap()).containsEntry("lr", 0.5).containsEntry("eps", 1e-3);
    RanCommand described = RanCommand.of("describe", "m", "-s", at);
    assertThat(described.out()).contains("lr=0.5").contains("half: adam");
    assertThat(Main.run("set-optimizer", "m", "--hyper", "lr=-1", "-s", at)).isEqualTo(1);
    assertThat(Main.run("set-optimizer", "m", "--hyper", "lr=1", "--only", "x", "-s", at))
        .isEqualTo(1);
    assertThat(client.model("m").model().getSpec()).isEqualTo(changed);
  }
}
