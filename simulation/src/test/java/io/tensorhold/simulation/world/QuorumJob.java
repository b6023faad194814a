package io.tensorhold.simulation.world;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.NewModel;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.simulation.Host;
import io.tensorhold.simulation.Simulation;
import io.tensorhold.simulation.net.SimulatedNetwork;
import io.tensorhold.simulation.reference.Rounds;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.CompletionException;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * A workload: ranks of different speeds train a QUORUM model, whole or in two fragments.
 *
 * <p>Promise: each block is as its {@link Rounds} allow. The job ends without the straggler
 * timeout. Where no worker is killed and no gradient dropped, rounds have their quorum while all
 * ranks are there.
 */
final class QuorumJob implements Work {
  /** The value of {@code simulation.jobs} that asks for these. */
  static final String KIND = "quorum";

  private static final int STEPS = 24;
  private static final int BLOCKS = 3;
  private static final int ELEMENTS = 512;
  private static final int HEADER_BYTES = 40;
  private static final long SECOND = 1_000_000_000L;

  private final Clients clients;
  private final String name;
  private final SplittableRandom random;
  private final int ranks;
  private final int quorum;
  private final int graceMillis;
  private final int fragments;
  private final boolean dropsLate;
  private final boolean killed;

  /** Whether ranks sometimes have no gradient; rounds then count ranks that leave no trace. */
  private final boolean sparse;

  /** By fragment, then block. */
  private final List<Rounds> blocks = new ArrayList<>();

  /** Of each block, the rounds that were seen closed while all ranks were there. */
  private final long[] full;

  private final long[] acknowledged;
  private final long[] begun;
  private int elements;
  private int joins;
  private int ended;
  private boolean complete = true;

  QuorumJob(Clients clients, String name) {
    this.clients = clients;
    this.name = name;
    random = clients.simulation().random().split();
    ranks = 1 + random.nextInt(5);
    quorum = 1 + random.nextInt(ranks);
    graceMillis = random.nextBoolean() ? 0 : 300;
    fragments = 1 + random.nextInt(2);
    dropsLate = random.nextInt(4) == 0;
    killed = random.nextBoolean();
    sparse = random.nextInt(4) == 0;
    IntStream.range(0, fragments * BLOCKS).forEach(_ -> blocks.add(new Rounds(dropsLate)));
    full = new long[blocks.size()];
    acknowledged = new long[ranks];
    begun = new long[ranks];
  }

  @Override
  public void start() {
    clients.simulation().note(toString());
    clients.host(name).start("operator", this::create);
  }

  private void create() {
    NewModel model =
        new NewModel(name)
            .optimizer("sgd", Map.of("lr", 1.0, "momentum", 1.0))
            .quorum(quorum, Duration.ofMillis(graceMillis));
    for (int i = 0; i < fragments; i++) {
      model
          .tensor("f" + i, (long) BLOCKS * ELEMENTS)
          .spec()
          .getParametersBuilder(i)
          .setBlockElements(ELEMENTS);
    }
    model.spec().setStragglerTimeoutMs(86_400_000).getQuorumBuilder().setDropLate(dropsLate);
    try (TensorholdClient client = clients.connect()) {
      var _ = Clients.persist(() -> client.create(model));
    }
    IntStream.range(0, ranks).forEach(this::startRank);
  }

  private void startRank(int rank) {
    Host host = clients.host(name + "-" + rank);
    host.start("main", () -> run(host, rank));
  }

  private void run(Host host, int rank) {
    try (TensorholdClient client = clients.connect()) {
      while (true) {
        Worker worker = null;
        try {
          worker = client.joinModel(name, new JoinOptions(rank, 0));
          train(host, client, worker);
          complete = false;
          worker.close();
          ended++;
          return;
        } catch (TensorholdException | CompletionException e) {
          clients.simulation().note("%s rank %d fails: %s".formatted(name, rank, e.getMessage()));
          complete = false;
          Arrays.fill(full, 0); // its session may have ended a while ago
          if (worker != null) {
            worker.abandon();
          }
          clients.pause(300);
        }
      }
    }
  }

  private void train(Host host, TensorholdClient client, Worker worker) {
    int rank = worker.rank();
    if (worker.lastStep() < acknowledged[rank] || worker.lastStep() > begun[rank]) {
      find(
          "rank %d joins after step %d; right is %d to %d"
              .formatted(rank, worker.lastStep(), acknowledged[rank], begun[rank]));
    }
    joins++;
    while (!killed && joins < ranks) {
      clients.pause(300);
    }
    long[] anchors = new long[blocks.size()];
    IntStream.range(0, fragments).forEach(fragment -> pull(client, worker, fragment, anchors));
    for (long step = worker.lastStep() + 1; step <= STEPS; step++) {
      clients.pause(rank == 1 ? 3000 : 600);
      if (killed && step < STEPS - 4 && random.nextInt(12) == 0) {
        clients.simulation().after(host, random.nextLong(SECOND / 100), () -> kill(host, rank));
      }
      begun[rank] = Math.max(begun[rank], step);
      step(client, worker, step, anchors, !sparse || (step + rank) % 5 > 0);
    }
  }

  private void kill(Host host, int rank) {
    Simulation simulation = clients.simulation();
    simulation.note(host + " is killed");
    host.kill();
    SimulatedNetwork.of(simulation).died(host);
    long away = random.nextLong(random.nextInt(6) == 0 ? 25 * SECOND : 3 * SECOND);
    simulation.after(clients.host("supervisor"), away, () -> startRank(rank));
  }

  /** Sends a fragment, and takes its new values over. */
  private void step(
      TensorholdClient client, Worker worker, long step, long[] anchors, boolean hasGradient) {
    int fragment = (int) ((step - 1) % fragments);
    int element = elements++;
    int steps = 1 + random.nextInt(3);
    int samples = 1 + random.nextInt(9);
    float[] gradient = new float[BLOCKS * ELEMENTS];
    Map<Integer, Rounds.Sent> sent = new HashMap<>();
    for (int i = 0; i < BLOCKS && hasGradient; i++) {
      int block = fragment * BLOCKS + i;
      double weight = (double) samples * samples / steps;
      gradient[i * ELEMENTS + element] = 1;
      sent.put(block, blocks.get(block).send(worker.rank(), step, element, weight, anchors[block]));
    }
    Map<Parameter, @Nullable MemorySegment> gradients = new HashMap<>();
    gradients.put(
        worker.model().parameter("f" + fragment),
        hasGradient ? MemorySegment.ofArray(gradient) : null);
    worker.setWork(steps, samples);
    var _ = worker.step(step, gradients).join();
    acknowledged[worker.rank()] = step;
    pull(client, worker, fragment, anchors);
    sent.forEach((block, one) -> one.acknowledged(anchors[block]));
    if (complete && !killed && !dropsLate && !sparse) {
      sent.keySet().forEach(block -> full[block] = Math.max(full[block], anchors[block]));
    }
  }

  private static void pull(TensorholdClient client, Worker worker, int fragment, long[] anchors) {
    Parameter tensor = worker.model().parameter("f" + fragment);
    client.pullBlocks(
        worker.model(),
        List.of(TensorholdClient.range(tensor, 0, BLOCKS)),
        null,
        (block, values) -> anchors[fragment * BLOCKS + block.getBlock()] = block.getStep());
  }

  private void find(@Nullable String violation) {
    if (violation != null) {
      clients.simulation().find("%s: %s".formatted(this, violation));
    }
  }

  @Override
  public int size() {
    return ranks * STEPS * BLOCKS;
  }

  @Override
  public boolean done() {
    return ended == ranks;
  }

  @Override
  public String progress() {
    return "%s has made steps %s".formatted(this, Arrays.toString(acknowledged));
  }

  @Override
  public void check() {
    try (TensorholdClient client = clients.connect()) {
      ModelHandle model = client.model(name);
      while (!client.training(model).sessions().isEmpty()) {
        clients.pause(1000);
      }
      try (Worker last = client.joinModel(name, new JoinOptions(0, 0))) { // closes what is open
        long[] anchors = new long[blocks.size()];
        for (int i = 0; i < fragments; i++) {
          pull(client, last, i, anchors);
          step(client, last, STEPS + 1L + i, anchors, true);
        }
      }
      for (int i = 0; i < fragments; i++) {
        int first = i * BLOCKS;
        client
            .reader(Duration.ZERO)
            .pullStored(
                model,
                List.of(TensorholdClient.range(model.parameter("f" + i), 0, BLOCKS)),
                (header, stored) -> find(check(first + header.getBlock(), header, stored)));
      }
    }
  }

  private @Nullable String check(int block, BlockHeader header, MemorySegment stored) {
    float[] weights = floats(stored, HEADER_BYTES);
    float[] momentum = floats(stored, HEADER_BYTES + 4L * ELEMENTS);
    String wrong =
        blocks.get(block).check(header.getStep(), weights, momentum, quorum, full[block]);
    return wrong == null ? null : "block %d: %s".formatted(block, wrong);
  }

  private static float[] floats(MemorySegment stored, long from) {
    return stored.asSlice(from, 4L * ELEMENTS).toArray(ValueLayout.JAVA_FLOAT_UNALIGNED);
  }

  @Override
  public String toString() {
    return "%s (%d of %d, grace %d ms, %d fragments%s%s%s)"
        .formatted(
            name,
            quorum,
            ranks,
            graceMillis,
            fragments,
            dropsLate ? ", drops late" : "",
            killed ? ", killed" : "",
            sparse ? ", sparse" : "");
  }
}
