package io.tensorhold.examples.demo;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.SessionTraffic;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.examples.LocalCluster;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Option;

/** The demo's training job in several ways, side by side: what each sends and where it ends. */
@Command(
    name = "compare",
    mixinStandardHelpOptions = true,
    description =
        "Train the demo's job with four workers under each consistency and gradient codec and as"
            + " DiLoCo, or under each codec of the weights; print the bytes and the final loss of"
            + " each.",
    footer = {
      "",
      "Runs: bsp; ssp (staleness 4) and asp, at a rate that falls from a quarter of bsp's to 0.01"
          + " of",
      "itself; asp_aware (staleness-aware rate) and asp_delay (delay compensation), from the"
          + " whole;",
      "bf16, q8_linear, q4_0, topk and sign1, which are bsp;",
      "diloco, which is bsp with H local steps of Adam, q4_0 on the wire and outer Nesterov.",
      "With --weights: f32; each narrower codec that weights are stored in, and the same with",
      "-stochastic; f32-state-float8 and bf16-stochastic-state-float8. All are bsp, and the",
      "learning rate falls to 0.",
      "With --churn: bsp, diloco, diloco_proceed (late ranks are left out after 1 s),",
      "quorum_2 and quorum_3 (of 4, grace 1 s), each for 120 s in steps of 250 ms."
    })
public final class CompareCommand implements Callable<Integer> {
  private static final int CURVE_POINTS = 100;

  @Option(
      names = "--servers",
      description =
          "A cluster that runs already. Without it: a server of its own, on this machine.")
  private @Nullable String servers;

  @Option(
      names = "--runs",
      split = ",",
      description = "Which runs, with commas between (default: all).")
  private @Nullable List<String> runs;

  @Option(
      names = "--weights",
      description = "Compare codecs of the stored weights and of Adam's state.")
  private boolean weights;

  @Option(
      names = "--churn",
      description =
          "Compare loss over time and goodput. slow: one worker is 5 times slower, and two are"
              + " killed; kills: one is killed every 30 s. They come back after 20 s.")
  private Churn.@Nullable Fate churn;

  @Option(
      names = "--steps",
      defaultValue = "400",
      description = "Steps of each worker (default: ${DEFAULT-VALUE}).")
  private int steps;

  @Option(
      names = "--top",
      defaultValue = "0.01",
      description = "Share of the elements that topk sends (default: ${DEFAULT-VALUE}).")
  private double top;

  @Option(
      names = "--inner-steps",
      defaultValue = "50",
      description = "DiLoCo's H, an even number (default: ${DEFAULT-VALUE}).")
  private int innerSteps;

  @Option(
      names = "--overlap",
      defaultValue = "5",
      description =
          "Inner steps from a fragment's sending to its values' use (default: ${DEFAULT-VALUE}).")
  private int overlap;

  @Option(names = "--json", description = "Write the curves and figures to a file.")
  private @Nullable Path json;

  private final List<float[]> shares = new ArrayList<>();
  private float[] covariance = new float[0];

  @Override
  public Integer call() throws Exception {
    List<ComparedRun> all =
        weights ? ComparedRun.ofWeights(steps) : ComparedRun.ofGradients(top, innerSteps, steps);
    List<String> known = churn == null ? all.stream().map(ComparedRun::name).toList() : Churn.RUNS;
    List<String> names = runs == null ? known : runs;
    for (String name : names) {
      if (!known.contains(name)) {
        throw new IllegalArgumentException(
            "unknown run: value=\"%s\" known=%s".formatted(name, known));
      }
    }
    covariances(MiniLm.wordEmbeddings());
    double optimum = Autoencoder.optimum(covariance);
    Map<String, Object> report = new LinkedHashMap<>();
    report.put(churn == null ? "steps" : "churn", churn == null ? steps : churn);
    report.put("workers", DemoTraining.WORKERS);
    if (!weights) {
      report.put("inner_steps", innerSteps);
      report.put("overlap", overlap);
      report.put("topk", top);
    }
    report.put("optimum", optimum);
    List<Object> figures = new ArrayList<>();
    report.put("runs", figures);
    try (LocalCluster processes = new LocalCluster()) {
      String cluster = servers;
      if (cluster == null) {
        processes.startServers(1, "--memory.budget=128MiB");
        cluster = processes.servers();
      }
      if (churn == null) {
        figures.addAll(runAll(all, names, cluster, optimum));
      } else {
        Churn.Job job =
            new Churn.Job(shares, new Autoencoder(covariance), optimum, innerSteps, overlap);
        Churn timed = new Churn(job, churn, options(cluster));
        names.forEach(name -> figures.add(timed.run(name)));
      }
    }
    if (json != null) {
      new ObjectMapper().writerWithDefaultPrettyPrinter().writeValue(json.toFile(), report);
    }
    return 0;
  }

  private List<Object> runAll(
      List<ComparedRun> all, List<String> names, String cluster, double optimum) {
    List<Object> figures = new ArrayList<>();
    System.out.printf(
        Locale.ROOT,
        "%d steps × %d workers; PCA optimum %.6f%n%-28s %14s %8s %14s %10s %9s %8s%n",
        steps,
        DemoTraining.WORKERS,
        optimum,
        "run",
        "pushed bytes",
        "of f32",
        "pulled bytes",
        "loss",
        "over PCA",
        "seconds");
    for (ComparedRun run : all) {
      if (names.contains(run.name())) {
        figures.add(run(run, cluster, optimum));
      }
    }
    return figures;
  }

  private static ClientOptions options(String cluster) {
    return new ClientOptions(List.of(cluster.split(",", -1))).withDeadline(Duration.ofSeconds(60));
  }

  private void covariances(float[] rows) {
    int count = rows.length / Autoencoder.WIDTH;
    int workers = DemoTraining.WORKERS;
    for (int rank = 0; rank < workers; rank++) {
      int from = (int) ((long) rank * count / workers) * Autoencoder.WIDTH;
      int to = (int) ((rank + 1L) * count / workers) * Autoencoder.WIDTH;
      shares.add(
          Autoencoder.covariance(Arrays.copyOfRange(rows, from, to), (double) workers / count));
    }
    covariance = Autoencoder.covariance(rows, 1.0 / count);
  }

  private Map<String, Object> run(ComparedRun run, String cluster, double optimum) {
    ClientOptions options = options(cluster);
    String name = "compare-%s-%d".formatted(run.name(), ProcessHandle.current().pid());
    try (TensorholdClient client = TensorholdClient.connect(options)) {
      ModelHandle model =
          DemoTraining.create(client, run.spec().setName(name), run.stored().weights());
      long started = System.nanoTime();
      List<ComparedWorker.Seen> seen = train(run, options, name);
      double seconds = (System.nanoTime() - started) / 1e9;
      float[] encoder = client.pullFloats(model.parameter(DemoTraining.ENCODER));
      float[] decoder = client.pullFloats(model.parameter(DemoTraining.DECODER));
      client.delete(name, false);
      double loss = new Autoencoder(covariance).loss(encoder, decoder);
      Map<String, Object> figures = figures(run, seen, loss, optimum, seconds);
      if (weights && run.stored().equals(ComparedRun.Stored.PLAIN)) {
        figures.put("rounded_once", roundedOnce(encoder, decoder, optimum));
      }
      return figures;
    }
  }

  /** The losses of trained weights that are rounded to each codec, to nearest. */
  private Map<String, Double> roundedOnce(float[] encoder, float[] decoder, double optimum) {
    Map<String, Double> losses = new LinkedHashMap<>();
    for (Codec codec : Codec.values()) {
      if (codec.stochastic()) {
        double loss =
            new Autoencoder(covariance).loss(rounded(codec, encoder), rounded(codec, decoder));
        losses.put(codec.label(), loss);
        System.out.printf(
            Locale.ROOT,
            "  its weights rounded once to %-10s %44.6f %+8.2f%%%n",
            codec.label(),
            loss,
            100 * (loss / optimum - 1));
      }
    }
    return losses;
  }

  private static float[] rounded(Codec codec, float[] values) {
    int n = values.length;
    MemorySegment coded = MemorySegment.ofArray(new byte[(int) codec.bytes(DType.F32, n)]);
    float[] rounded = new float[n];
    codec.encode(Kernels.best(), MemorySegment.ofArray(values), 0, coded, 0, n);
    codec.decode(Kernels.best(), coded, 0, MemorySegment.ofArray(rounded), 0, n);
    return rounded;
  }

  private List<ComparedWorker.Seen> train(ComparedRun run, ClientOptions options, String model) {
    try (ExecutorService threads = Executors.newFixedThreadPool(DemoTraining.WORKERS)) {
      List<CompletableFuture<ComparedWorker.Seen>> workers = new ArrayList<>();
      for (int rank = 0; rank < DemoTraining.WORKERS; rank++) {
        int own = rank;
        workers.add(
            CompletableFuture.supplyAsync(
                () -> {
                  try (TensorholdClient client = TensorholdClient.connect(options)) {
                    return ComparedWorker.run(
                        client, model, run, own, shares.get(own), steps, overlap);
                  }
                },
                threads));
      }
      return workers.stream().map(CompletableFuture::join).toList();
    }
  }

  private Map<String, Object> figures(
      ComparedRun run,
      List<ComparedWorker.Seen> seen,
      double loss,
      double optimum,
      double seconds) {
    SessionTraffic sum = new SessionTraffic(0, 0, 0);
    double[] mean = new double[steps];
    for (ComparedWorker.Seen worker : seen) {
      sum =
          new SessionTraffic(
              sum.pushed() + worker.traffic().pushed(),
              sum.pushedAsF32() + worker.traffic().pushedAsF32(),
              sum.pulled() + worker.traffic().pulled());
      for (int i = 0; i < steps; i++) {
        mean[i] += worker.losses().get(i) / seen.size();
      }
    }
    System.out.printf(
        Locale.ROOT,
        "%-28s %,14d %8.4f %,14d %10.6f %+8.2f%% %8.1f%n",
        run.name(),
        sum.pushed(),
        (double) sum.pushed() / sum.pushedAsF32(),
        sum.pulled(),
        loss,
        100 * (loss / optimum - 1),
        seconds);
    Map<String, Object> figures = new LinkedHashMap<>();
    figures.put("name", run.name());
    figures.put("pushed_bytes", sum.pushed());
    figures.put("pushed_as_f32_bytes", sum.pushedAsF32());
    figures.put("pulled_bytes", sum.pulled());
    figures.put("loss", loss);
    figures.put("seconds", Math.round(10 * seconds) / 10.0);
    List<double[]> curve = new ArrayList<>();
    int each = Math.max(1, steps / CURVE_POINTS);
    for (int i = 0; i < steps; i += each) {
      curve.add(new double[] {i, Math.round(1e6 * mean[i]) / 1e6});
    }
    figures.put("curve", curve);
    return figures;
  }
}
