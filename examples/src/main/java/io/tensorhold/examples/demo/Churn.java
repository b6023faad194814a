package io.tensorhold.examples.demo;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;

/**
 * The demo's job for a fixed time, with workers that are slow or killed: the loss of the stored
 * weights over time, and the goodput.
 *
 * <p>A step takes a fixed time, as on an accelerator, so that four workers need not have four
 * cores. Goodput is the time of the steps that were not lost, as a share of the time of all four
 * ranks: waiting, being dead, and steps that died with their worker or came too late are the rest.
 */
final class Churn {
  static final List<String> RUNS =
      List.of("bsp", "diloco", "diloco_proceed", "quorum_2", "quorum_3");

  private static final int STEP_MILLIS = 250;
  private static final int SLOWER = 5;
  private static final int SECONDS = 120;
  private static final int DEAD_SECONDS = 20;
  private static final int KILL_EVERY_SECONDS = 30;
  private static final int LOOK_EVERY_SECONDS = 2;

  /** How long both PROCEED and a quorum wait for a live worker that the others are ahead of. */
  private static final int GRACE_MILLIS = 1000;

  /** What happens to the workers. */
  enum Fate {
    /** Rank 3 is five times slower; rank 1 is killed after 30 s, and rank 2 after 40 s. */
    SLOW,
    /** All are equally fast; after 10 s, and then every 30 s, the next rank is killed. */
    KILLS;

    /** The rank that is killed in a second; −1: none. */
    int killed(int second) {
      return switch (this) {
        case SLOW -> second == 30 ? 1 : second == 40 ? 2 : -1;
        case KILLS ->
            second % KILL_EVERY_SECONDS == 10
                ? second / KILL_EVERY_SECONDS % DemoTraining.WORKERS
                : -1;
      };
    }
  }

  /**
   * What is trained.
   *
   * @param shares of the covariance, by rank
   */
  record Job(
      List<float[]> shares, Autoencoder whole, double optimum, int innerSteps, int overlap) {}

  private final Job job;
  private final Fate fate;
  private final ClientOptions options;

  Churn(Job job, Fate fate, ClientOptions options) {
    this.job = job;
    this.fate = fate;
    this.options = options;
  }

  private static ModelSpec.Builder spec(String run) {
    ModelSpec.Builder spec =
        ModelSpec.newBuilder().setConsistency(Consistency.BSP).setWorkers(DemoTraining.WORKERS);
    if (run.equals("bsp")) {
      spec.getOptimizerBuilder().setKind("adam").putHyper("lr", ComparedRun.LEARNING_RATE);
      return spec;
    }
    spec.setOptimizer(ComparedRun.outerOptimizer());
    if (run.equals("diloco_proceed")) {
      spec.setOnStraggler(StragglerPolicy.PROCEED).setStragglerTimeoutMs(GRACE_MILLIS);
    } else if (run.startsWith("quorum")) {
      spec.setConsistency(Consistency.QUORUM)
          .getQuorumBuilder()
          .setSize(run.equals("quorum_2") ? 2 : 3)
          .setGraceMs(GRACE_MILLIS);
    }
    return spec;
  }

  /** Makes one of {@link #RUNS}, and prints its line; returns its figures. */
  Map<String, Object> run(String run) {
    String name = "churn-%s-%d".formatted(run, ProcessHandle.current().pid());
    try (TensorholdClient client = TensorholdClient.connect(options)) {
      ModelHandle model = DemoTraining.create(client, spec(run).setName(name), Codec.F32);
      List<ChurnWorker> workers = new ArrayList<>();
      List<CompletableFuture<Void>> threads = new ArrayList<>();
      long begun = System.nanoTime();
      for (int rank = 0; rank < DemoTraining.WORKERS; rank++) {
        long millis = fate == Fate.SLOW && rank == 3 ? SLOWER * STEP_MILLIS : STEP_MILLIS;
        workers.add(
            new ChurnWorker(
                job,
                options,
                name,
                rank,
                TimeUnit.MILLISECONDS.toNanos(millis),
                !run.equals("bsp")));
        threads.add(
            CompletableFuture.runAsync(
                workers.getLast(), task -> Thread.ofPlatform().daemon().start(task)));
      }
      List<double[]> curve = watch(client, model, workers, begun);
      long useful = workers.stream().mapToLong(ChurnWorker::stop).sum();
      double goodput = (double) useful / DemoTraining.WORKERS / (System.nanoTime() - begun);
      threads.forEach(CompletableFuture::join);
      client.delete(name, false);
      return figures(run, curve, goodput);
    }
  }

  /** Kills workers at their times; returns seconds with the loss of the stored weights. */
  private List<double[]> watch(
      TensorholdClient client, ModelHandle model, List<ChurnWorker> workers, long begun) {
    List<double[]> curve = new ArrayList<>();
    for (int second = 0; second <= SECONDS; second++) {
      long due = begun + TimeUnit.SECONDS.toNanos(second);
      while (due - System.nanoTime() > 0) {
        LockSupport.parkNanos(due - System.nanoTime());
      }
      if (fate.killed(second) >= 0) {
        workers.get(fate.killed(second)).kill(TimeUnit.SECONDS.toNanos(DEAD_SECONDS));
      }
      if (second % LOOK_EVERY_SECONDS == 0) {
        double loss =
            job.whole()
                .loss(
                    client.pullFloats(model.parameter(DemoTraining.ENCODER)),
                    client.pullFloats(model.parameter(DemoTraining.DECODER)));
        curve.add(new double[] {second, Math.round(1e6 * loss) / 1e6});
      }
    }
    return curve;
  }

  private Map<String, Object> figures(String run, List<double[]> curve, double goodput) {
    double loss = curve.getLast()[1];
    System.out.printf(
        Locale.ROOT,
        "%-16s after %d s: loss %.6f, %+.2f%% over PCA; goodput %.0f%%%n",
        run,
        SECONDS,
        loss,
        100 * (loss / job.optimum() - 1),
        100 * goodput);
    Map<String, Object> figures = new LinkedHashMap<>();
    figures.put("name", run);
    figures.put("loss", loss);
    figures.put("goodput", Math.round(1e3 * goodput) / 1e3);
    figures.put("curve", curve);
    return figures;
  }
}
