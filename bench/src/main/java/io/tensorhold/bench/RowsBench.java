package io.tensorhold.bench;

import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import java.time.Duration;
import java.util.Deque;
import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.SplittableRandom;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;

/**
 * Rows of 256 B under random keys, in batches of 1000, at 1, 4 and 8 batches in flight: pulls, and
 * gradients for Adagrad to a CHECKPOINTED and to a LOGGED model; beside them Redis' MGET and MSET
 * of values of the same size, driven by the same thread in the same way. Prints lines of a name and
 * million rows a second.
 */
public final class RowsBench {
  static final int DIM = 64;
  static final int BATCH = 1000;
  private static final int[] IN_FLIGHT = {1, 4, 8};
  private static final int[] IN_FLIGHT_LOGGED = {1, 4};

  private final int rows;
  private final double seconds;
  private final double warmup;
  private final int repetitions;
  private final Pattern only;
  private final SplittableRandom random = new SplittableRandom(1);

  /** Starts one batch; the future ends when its answer is there. */
  interface Work {
    CompletableFuture<?> start();
  }

  private RowsBench(int rows, double seconds, double warmup, int repetitions, String only) {
    this.rows = rows;
    this.seconds = seconds;
    this.warmup = warmup;
    this.repetitions = repetitions;
    this.only = Pattern.compile(only);
  }

  /**
   * Arguments: servers, port or socket of Redis without a log, and with fsync at every write, rows,
   * seconds of each measurement, after a warm-up as long; seconds of warm-up before the first of
   * each kind of work on a server of ours, which Java has to compile; repetitions; with an eighth,
   * a pattern, the others are left out.
   */
  public static void main(String[] args) throws Exception {
    RowsBench bench =
        new RowsBench(
            Integer.parseInt(args[3]),
            Double.parseDouble(args[4]),
            Double.parseDouble(args[5]),
            Integer.parseInt(args[6]),
            args.length > 7 ? args[7] : ".*");
    ClientOptions options =
        new ClientOptions(List.of(args[0].split(",", -1))).withDeadline(Duration.ofSeconds(60));
    try (TensorholdClient client = TensorholdClient.connect(options);
        Session session = client.openSession("rows bench")) {
      bench.tables(client, session, Durability.CHECKPOINTED, 0, "");
      bench.tables(client, session, Durability.LOGGED, 1, "-logged");
      bench.tables(client, session, Durability.LOGGED, 0, "-logged-all-shards");
    }
    bench.redis(args[1], "");
    bench.redis(args[2], "-always");
  }

  private void tables(
      TensorholdClient client, Session session, Durability durability, int shards, String suffix) {
    if (!wanted("push" + suffix) && !wanted("pull" + suffix)) {
      return;
    }
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName("rows" + suffix);
    spec.setDurability(durability).getOptimizerBuilder().setKind("adagrad");
    ParameterSpec.Builder parameter =
        spec.addParametersBuilder().setName("rows").setDtype(DType.F32);
    parameter.getTableBuilder().setDim(DIM).setShards(shards);
    Table table = client.create(spec.build()).table("rows");
    float[] values = new float[BATCH * DIM];
    for (int i = 0; i < values.length; i++) {
      values[i] = (float) random.nextGaussian();
    }
    for (int from = 0; from < rows; from += BATCH) {
      var _ = session.pushRows(table, Operation.GRADIENT, range(from), values);
    }
    session.flush();
    boolean logged = durability == Durability.LOGGED;
    for (int inFlight : logged ? new int[0] : IN_FLIGHT) {
      measure("pull", inFlight, pulls(target -> client.pullRows(table, keys(), target)));
    }
    for (int inFlight : logged ? IN_FLIGHT_LOGGED : IN_FLIGHT) {
      measure(
          "push" + suffix,
          inFlight,
          () -> session.pushRows(table, Operation.GRADIENT, keys(), values));
    }
    session.flush();
    client.delete("rows" + suffix, false);
  }

  private void redis(String address, String suffix) throws Exception {
    if (!wanted("redis-mset" + suffix) && !wanted("redis-mget" + suffix)) {
      return;
    }
    try (RedisRows redis = new RedisRows(address)) {
      float[] values = new float[BATCH * DIM];
      for (int from = 0; from < rows; from += BATCH) {
        redis.mset(range(from), values).join();
      }
      boolean logged = !suffix.isEmpty();
      for (int inFlight : logged ? new int[0] : IN_FLIGHT) {
        measure("redis-mget", inFlight, pulls(target -> redis.mget(keys(), target)));
      }
      for (int inFlight : logged ? IN_FLIGHT_LOGGED : IN_FLIGHT) {
        measure("redis-mset" + suffix, inFlight, () -> redis.mset(keys(), values));
      }
    }
  }

  /** Pulls into arrays that are used again, as the C program's is. */
  private static Work pulls(Function<float[], CompletableFuture<?>> pull) {
    Deque<float[]> free = new ConcurrentLinkedDeque<>();
    return () -> {
      float[] target = Objects.requireNonNullElseGet(free.poll(), () -> new float[BATCH * DIM]);
      return pull.apply(target).thenRun(() -> free.push(target));
    };
  }

  private static long[] range(long from) {
    return LongStream.range(from, from + BATCH).toArray();
  }

  private long[] keys() {
    long[] keys = new long[BATCH];
    for (int i = 0; i < BATCH; i++) {
      keys[i] = random.nextInt(rows);
    }
    return keys;
  }

  private boolean wanted(String what) {
    return IntStream.of(IN_FLIGHT).anyMatch(n -> only.matcher(what + "-" + n).matches());
  }

  private void measure(String what, int inFlight, Work work) {
    String name = what + "-" + inFlight;
    if (!only.matcher(name).matches()) {
      return;
    }
    if (repetitions == 0) {
      Turns.take(time -> run(time, inFlight, work));
      return;
    }
    run(inFlight == 1 && !what.startsWith("redis") ? warmup : seconds, inFlight, work);
    for (int i = 0; i < repetitions; i++) {
      long started = System.nanoTime();
      long batches = run(seconds, inFlight, work);
      double elapsed = (System.nanoTime() - started) / 1e9;
      System.out.printf(Locale.ROOT, "%s %.3f%n", name, batches * BATCH / elapsed / 1e6);
    }
  }

  private static long run(double time, int inFlight, Work work) {
    Semaphore window = new Semaphore(inFlight);
    AtomicReference<@Nullable Throwable> failed = new AtomicReference<>();
    long started = System.nanoTime();
    long batches = 0;
    while ((System.nanoTime() - started) / 1e9 < time && failed.get() == null) {
      window.acquireUninterruptibly();
      var _ =
          work.start()
              .whenComplete(
                  (done, failure) -> {
                    if (failure != null) {
                      failed.set(failure);
                    }
                    window.release();
                  });
      batches++;
    }
    window.acquireUninterruptibly(inFlight);
    Throwable failure = failed.get();
    if (failure != null) {
      throw new IllegalStateException(failure);
    }
    return batches;
  }
}
