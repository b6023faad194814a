package io.tensorhold.bench;

import io.tensorhold.client.BlockPayload;
import io.tensorhold.client.ClientOptions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Operation;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.Shard;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.IntPredicate;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/** Streams blocks between this process and servers, and pulls small tensors one after another. */
public final class BlocksBench {
  private static final long IN_FLIGHT_BYTES = 32L << 20;
  private static final long CALL_BYTES = 8L << 20;
  private static final int BSP_RANKS = 2;
  private static final float VALUE = 0.5f;
  private static final String SHARED_MODEL = "bench-hot";

  /**
   * Servers that have just started are slow, and the shards move the later the more they are asked.
   */
  private static final long POLL_NANOS = 1_000_000_000L;

  private final TensorholdClient client;
  private final Session session;
  private final Gauge gauge;
  private final long modelBytes;
  private final MemorySegment values;

  /**
   * Several processes may measure at once: each has a model, but for a hot block, which they share.
   */
  private final String modelName = "bench-" + ProcessHandle.current().pid();

  private BlocksBench(
      TensorholdClient client, Session session, Gauge gauge, long modelBytes, Arena arena) {
    this.client = client;
    this.session = session;
    this.gauge = gauge;
    this.modelBytes = modelBytes;
    this.values = arena.allocate(1 << 20);
    for (long i = 0; i < values.byteSize() / Float.BYTES; i++) {
      values.setAtIndex(ValueLayout.JAVA_FLOAT, i, VALUE);
    }
  }

  /**
   * Arguments: servers; their process ids; seconds of a repetition; seconds of warm-up;
   * repetitions; MiB of the model; then what is measured: {@code pull}, {@code state} the same into
   * memory of the caller, {@code push-state} all of it from there, {@code hot}, {@code push} with
   * one block in a call, {@code push-many} with as many as make 8 MiB, {@code gradient}, {@code
   * push-pull}, {@code bsp}, {@code checkpoint}, {@code mixed}, {@code small}, each with {@code :}
   * and the KiB of its blocks, and {@code :logged} behind that where every push shall be in the
   * log.
   */
  public static void main(String[] args) throws Exception {
    ClientOptions options =
        new ClientOptions(List.of(args[0].split(",", -1))).withDeadline(Duration.ofSeconds(60));
    try (Gauge gauge =
            new Gauge(
                args[1],
                Double.parseDouble(args[2]),
                Double.parseDouble(args[3]),
                Integer.parseInt(args[4]));
        Arena arena = Arena.ofShared();
        TensorholdClient client = TensorholdClient.connect(options);
        Session session = client.openSession("bench")) {
      awaitBalance(client, options.servers().size());
      BlocksBench bench =
          new BlocksBench(client, session, gauge, Long.parseLong(args[5]) << 20, arena);
      for (String what : List.of(args).subList(6, args.length)) {
        bench.run(what);
      }
    }
  }

  /** Waits until the servers lead the same number of shards each, give or take one. */
  private static void awaitBalance(TensorholdClient client, int servers) {
    long deadline = System.nanoTime() + Duration.ofMinutes(3).toNanos();
    while (true) {
      List<Shard> shards = client.map().getShardsList();
      Map<String, Long> led =
          shards.stream().collect(Collectors.groupingBy(Shard::getLeader, Collectors.counting()));
      int most = (shards.size() + servers - 1) / servers;
      if (led.size() == servers && led.values().stream().allMatch(count -> count <= most)) {
        return;
      }
      if (System.nanoTime() > deadline) {
        throw new IllegalStateException("the servers do not share the shards: " + led);
      }
      LockSupport.parkNanos(POLL_NANOS);
    }
  }

  private void run(String what) {
    String[] words = what.split(":", -1);
    int kib = words.length > 1 ? Integer.parseInt(words[1]) : 1024;
    boolean logged = words.length > 2 && words[2].equals("logged");
    MemorySegment block = values.asSlice(0, (long) kib << 10);
    String name = what.replace(':', '-');
    if (words[0].equals("hot")) {
      hot(name, block);
      return;
    }
    Durability durability = logged ? Durability.LOGGED : Durability.CHECKPOINTED;
    int ranks = words[0].equals("bsp") ? BSP_RANKS : 0;
    Parameter parameter = model(modelName, durability, block.byteSize(), ranks);
    switch (words[0]) {
      case "pull" -> {
        pushAll(parameter, block); // so that there is something
        gauge.measure(name, time -> pull(parameter, time));
      }
      case "state" -> {
        pushAll(parameter, block);
        try (Arena arena = Arena.ofShared()) {
          MemorySegment target = arena.allocate(modelBytes);
          gauge.measure(name, time -> pullInto(parameter, target, time));
        }
      }
      case "push-state" -> {
        try (Arena arena = Arena.ofShared()) {
          MemorySegment source = arena.allocate(modelBytes);
          gauge.measure(name, time -> pushFrom(parameter, source, time));
        }
      }
      case "push" -> gauge.measure(name, time -> push(parameter, Operation.ASSIGN, block, time));
      case "push-many" ->
          gauge.measure(
              name,
              time -> {
                long started = System.nanoTime();
                int many = (int) (CALL_BYTES / block.byteSize());
                return push(
                    parameter, Operation.ASSIGN, block, many, sent -> elapsed(started) < time);
              });
      case "gradient" ->
          gauge.measure(name, time -> push(parameter, Operation.GRADIENT, block, time));
      case "push-pull" -> pushPull(name, parameter);
      case "bsp" -> bsp(name);
      case "checkpoint" -> checkpoint(name, parameter, block);
      case "mixed" -> mixed(parameter, block);
      case "small" -> small();
      default -> throw new IllegalArgumentException("no workload is named " + what);
    }
    client.delete(modelName, false);
  }

  private Parameter model(String name, Durability durability, long blockBytes, int bspRanks) {
    ModelSpec.Builder spec = ModelSpec.newBuilder().setName(name).setDurability(durability);
    if (bspRanks > 0) {
      spec.setConsistency(Consistency.BSP).setWorkers(bspRanks);
    }
    spec.getOptimizerBuilder().setKind("sgd").putHyper("lr", 1e-3);
    spec.addParameters(
        ParameterSpec.newBuilder()
            .setName("w")
            .setDtype(DType.F32)
            .setBlockElements((int) (blockBytes / Float.BYTES))
            .addDims(modelBytes / Float.BYTES));
    spec.addParameters(ParameterSpec.newBuilder().setName("small").setDtype(DType.F32).addDims(25));
    return client.create(spec.build()).parameter("w");
  }

  private long pull(Parameter parameter, double time) {
    return pull(parameter, parameter.blocks(), time);
  }

  /** Pulls the first blocks, all at once, again and again. */
  private long pull(Parameter parameter, int blocks, double time) {
    long[] bytes = {0};
    long started = System.nanoTime();
    while (elapsed(started) < time) {
      client.pullBlocks(
          parameter.model(),
          List.of(TensorholdClient.range(parameter, 0, blocks)),
          null,
          (header, payload) -> bytes[0] += payload.byteSize());
    }
    return bytes[0];
  }

  /** Pulls all blocks into memory of the caller, again and again. */
  private long pullInto(Parameter parameter, MemorySegment target, double time) {
    long bytes = 0;
    long started = System.nanoTime();
    while (elapsed(started) < time) {
      client.pull(parameter, null, target);
      bytes += target.byteSize();
    }
    return bytes;
  }

  /** Assigns all blocks from memory of the caller, again and again. */
  private long pushFrom(Parameter parameter, MemorySegment source, double time) {
    long bytes = 0;
    long started = System.nanoTime();
    while (elapsed(started) < time) {
      session.push(parameter, Operation.ASSIGN, Codec.F32, source).join();
      bytes += source.byteSize();
    }
    return bytes;
  }

  private long push(Parameter parameter, Operation operation, MemorySegment block, double time) {
    long started = System.nanoTime();
    return push(parameter, operation, block, 1, sent -> elapsed(started) < time);
  }

  private void pushAll(Parameter parameter, MemorySegment block) {
    push(parameter, Operation.ASSIGN, block, 1, sent -> sent < parameter.blocks());
  }

  /** Pushes the parameter's blocks again and again, {@code many} in a call. */
  private long push(
      Parameter parameter, Operation operation, MemorySegment block, int many, IntPredicate goOn) {
    Semaphore window = new Semaphore((int) (IN_FLIGHT_BYTES / block.byteSize() / many));
    AtomicReference<@Nullable Throwable> failed = new AtomicReference<>();
    long bytes = 0;
    for (int i = 0; goOn.test(i) && failed.get() == null; i += many) {
      window.acquireUninterruptibly();
      List<BlockPayload> blocks = new ArrayList<>();
      for (int number = i; number < i + many; number++) {
        blocks.add(new BlockPayload(parameter, number % parameter.blocks(), Codec.F32, block));
      }
      var _ =
          session
              .pushBlocks(parameter.model(), operation, blocks)
              .whenComplete(
                  (done, failure) -> {
                    if (failure != null) {
                      failed.set(failure);
                    }
                    window.release();
                  });
      bytes += many * block.byteSize();
    }
    session.flush();
    return bytes;
  }

  /** Steps of the whole model: gradients there, updated values back, in one round trip. */
  private void pushPull(String name, Parameter parameter) {
    try (Arena arena = Arena.ofShared()) {
      MemorySegment gradient = arena.allocate(modelBytes);
      MemorySegment updated = arena.allocate(modelBytes);
      long[] step = {0};
      gauge.measure(
          name,
          time -> {
            long started = System.nanoTime();
            long bytes = 0;
            while (elapsed(started) < time) {
              session
                  .stepAndPull(
                      parameter.model(),
                      ++step[0],
                      0,
                      Map.of(parameter, gradient),
                      Map.of(parameter, updated))
                  .join();
              bytes += 2 * modelBytes;
            }
            return bytes;
          });
    }
  }

  /** The same with ranks that wait for each other. */
  private void bsp(String name) {
    try (Arena arena = Arena.ofShared()) {
      MemorySegment gradient = arena.allocate(modelBytes);
      Map<Worker, MemorySegment> updated = new LinkedHashMap<>();
      for (int rank = 0; rank < BSP_RANKS; rank++) {
        updated.put(client.joinModel(modelName, rank, BSP_RANKS), arena.allocate(modelBytes));
      }
      long[] step = {0};
      gauge.measure(
          name,
          time -> {
            long started = System.nanoTime();
            long first = step[0];
            while (elapsed(started) < time) {
              step[0]++;
              List<CompletableFuture<?>> made = new ArrayList<>();
              updated.forEach(
                  (worker, values) -> {
                    Parameter own = worker.model().parameter("w");
                    made.add(
                        worker.stepAndPull(step[0], Map.of(own, gradient), Map.of(own, values)));
                  });
              made.forEach(CompletableFuture::join);
            }
            return (step[0] - first) * BSP_RANKS * 2 * modelBytes;
          });
      updated.keySet().forEach(Worker::close);
    }
  }

  /** One block of one shard, for every process that measures now; its model stays. */
  private void hot(String name, MemorySegment block) {
    Parameter parameter;
    try {
      parameter = model(SHARED_MODEL, Durability.CHECKPOINTED, block.byteSize(), 0);
    } catch (TensorholdException e) {
      if (!e.reason().equals("MODEL_EXISTS")) {
        throw e;
      }
      parameter = client.model(SHARED_MODEL).parameter("w");
    }
    Parameter hot = parameter;
    session
        .pushBlocks(
            hot.model(), Operation.ASSIGN, List.of(new BlockPayload(hot, 0, Codec.F32, block)))
        .join();
    gauge.measure(name, time -> pull(hot, 1, time));
  }

  /** Every block is changed, then all of them are logged whole. */
  private void checkpoint(String name, Parameter parameter, MemorySegment block) {
    for (int i = 0; i <= gauge.repetitions(); i++) {
      pushAll(parameter, block);
      long started = System.nanoTime();
      long bytes = client.checkpoint(parameter.model()).bytes();
      if (i > 0) {
        Gauge.print(name + "-gbs", bytes / 1e9 / elapsed(started));
      }
    }
  }

  private void small() {
    Parameter small = client.model(modelName).parameter("small");
    MemorySegment target = MemorySegment.ofArray(new float[25]);
    gauge.latency("small-pull", () -> client.pull(small, null, target));
    gauge.latency(
        "small-push",
        () -> session.push(small, Operation.ASSIGN, Codec.F32, values.asSlice(0, 100)).join());
  }

  /** Readers beside writers: each would take all there is. */
  private void mixed(Parameter parameter, MemorySegment block) {
    AtomicBoolean ended = new AtomicBoolean();
    long started = System.nanoTime();
    CompletableFuture<Long> pushed =
        CompletableFuture.supplyAsync(
            () -> push(parameter, Operation.ASSIGN, block, 1, sent -> !ended.get()),
            Thread::startVirtualThread);
    CompletableFuture<Long> pulled =
        CompletableFuture.supplyAsync(
            () -> {
              long bytes = 0;
              while (!ended.get()) {
                bytes += pull(parameter, 0.1);
              }
              return bytes;
            },
            Thread::startVirtualThread);
    Parameter small = parameter.model().parameter("small");
    MemorySegment target = MemorySegment.ofArray(new float[25]);
    gauge.latency("mixed-small-pull", () -> client.pull(small, null, target));
    ended.set(true);
    Gauge.print("mixed-push-gbs", pushed.join() / 1e9 / elapsed(started));
    Gauge.print("mixed-pull-gbs", pulled.join() / 1e9 / elapsed(started));
  }

  private static double elapsed(long started) {
    return (System.nanoTime() - started) / 1e9;
  }
}
