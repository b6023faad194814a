package io.tensorhold.simulation.world;

import io.tensorhold.client.JoinOptions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.simulation.Host;
import io.tensorhold.simulation.Simulation;
import io.tensorhold.simulation.net.SimulatedNetwork;
import io.tensorhold.simulation.reference.Contribution;
import io.tensorhold.simulation.reference.Reference;
import io.tensorhold.simulation.reference.Rules;
import java.util.BitSet;
import java.util.SplittableRandom;
import java.util.concurrent.CompletionException;
import org.jspecify.annotations.Nullable;

/** A rank of a training job: processes that train, are killed, and start again. */
final class TrainingRank {
  private static final long SECOND = 1_000_000_000L;
  private static final long LONGEST_STEP = SECOND / 100;

  private final Clients clients;
  private final TrainingJob job;
  private final JobPlan plan;
  private final Reference reference;
  private final int rank;
  private final SplittableRandom random;
  private Host host;
  private JobPlan.Phase phase;
  private long reached;
  private boolean joined;
  private boolean ended;

  TrainingRank(Clients clients, TrainingJob job, int rank) {
    this.clients = clients;
    this.job = job;
    this.plan = job.plan();
    this.reference = job.reference();
    this.rank = rank;
    this.random = clients.simulation().random().split();
    this.phase = plan.phases().getFirst();
    this.host = clients.host(job.name() + "-" + rank);
  }

  boolean ended() {
    return ended;
  }

  /** Whether a worker of it has joined in this phase. */
  boolean joined() {
    return joined;
  }

  /** The last step that it made, or that was made without it. */
  long reached() {
    return reached;
  }

  /** Starts a process for the steps of a phase. */
  void begin(JobPlan.Phase next) {
    phase = next;
    joined = false;
    ended = false;
    start();
  }

  private void start() {
    host = clients.host(job.name() + "-" + rank);
    host.start("main", this::run);
  }

  /** Kills its process; it is started again after a while. */
  void kill() {
    if (plan.killed() && !host.dead() && !ended) {
      end();
      int seldom =
          job.endedBut(this) ? 2 : 6; // when the lease of the last one ends, nobody is left
      long away = random.nextLong(random.nextInt(seldom) == 0 ? 25 * SECOND : 3 * SECOND);
      clients.simulation().after(clients.host("supervisor"), away, this::start);
    }
  }

  private void end() {
    Simulation simulation = clients.simulation();
    simulation.note(host + " is killed");
    host.kill();
    SimulatedNetwork.of(simulation).died(host);
    reference.left(rank, false, simulation.nanos());
  }

  private void run() {
    boolean sdk =
        switch (plan.workers()) {
          case JAVA -> true;
          case PYTHON -> false;
          case BOTH -> rank % 2 == 0;
          case RELEASED -> rank % 2 == 1;
          case ANY -> random.nextInt(3) == 0 && (plan.ample() || rank == 0);
        };
    try (TensorholdClient client = clients.connect();
        Servers servers = new Servers(clients.cluster().addresses())) {
      while (!ended) {
        try {
          train(join(client, sdk ? null : servers));
        } catch (TensorholdException | CompletionException again) {
          note("does not join", again);
          clients.pause(300);
        }
      }
    } catch (TensorholdException unseen) {
      if (phase.killed() != rank) { // its client reports the step that it was killed in
        throw unseen;
      }
    }
  }

  private void note(String what, RuntimeException why) {
    clients
        .simulation()
        .note("%s rank %d %s: %s".formatted(job.name(), rank, what, why.getMessage()));
  }

  /** Joins the model: with the SDK if there are no servers to talk to without it. */
  private StepSender join(TensorholdClient client, @Nullable Servers servers) {
    StepSender sender =
        servers == null
            ? new SdkSender(
                client,
                client.joinModel(job.model(), new JoinOptions(rank, plan.ranks())),
                plan,
                random)
            : new CutSender(servers, client.model(job.model()).model(), plan, rank, random);
    clients
        .simulation()
        .note("%s rank %d joins after step %d".formatted(job.name(), rank, sender.lastStep()));
    job.find(reference.joined(rank, sender.lastStep(), clients.simulation().nanos()));
    joined = true;
    return sender;
  }

  /** Makes steps until all are made or the rank has to join again. */
  private void train(StepSender sender) {
    reached = sender.lastStep();
    while (reached < phase.lastSteps()[rank]) {
      clients.pause(plan.pauseMillis());
      if (plan.killed()
          && random.nextInt(16) == 0) { // some of the step's messages have been sent then
        Host now = host;
        long soon = random.nextLong(LONGEST_STEP);
        clients.simulation().after(now, soon, this::kill);
      }
      boolean save = plan.rules().checkpointed() && random.nextInt(10) == 0;
      if (!step(sender) || (save && !saved(sender))) {
        abandon(sender);
        return;
      }
    }
    if (plan.rules().checkpointed() && !saved(sender)) { // only then it may leave
      abandon(sender);
      return;
    }
    if (phase.killed() == rank) {
      sender.beginStep(
          reference.begin(rank, reached + 1, places(reached + 1), clients.simulation().nanos()));
      clients.pause(4000);
      ended = true;
      end();
      return;
    }
    while (!job.begun()) { // if it was the last to leave, the others would wait for it again
      clients.pause(500);
    }
    reference.left(rank, true, clients.simulation().nanos());
    sender.leave();
    ended = true;
  }

  private void abandon(StepSender sender) {
    sender.abandon();
    reference.left(rank, false, clients.simulation().nanos());
  }

  /** Saves a CHECKPOINTED model; false if the rank has to join again. */
  private boolean saved(StepSender sender) {
    try {
      sender.checkpoint();
      return true;
    } catch (TensorholdException lost) {
      note("can't save", lost);
      return false;
    }
  }

  /** Makes the next step; false if the rank has to join again. */
  private boolean step(StepSender sender) {
    long step = reached + 1;
    Contribution own = reference.begin(rank, step, places(step), clients.simulation().nanos());
    while (true) {
      try {
        sender.step(own);
        job.find(reference.acknowledged(own, clients.simulation().nanos()));
        reached = step;
        if (plan.rules().consistency() == Rules.Consistency.ASP && random.nextInt(16) == 0) {
          sendAgain(sender);
        }
        return true;
      } catch (TensorholdException | CompletionException e) {
        String reason = reason(e);
        note("fails in step " + step, e);
        job.find(reference.refused(own, reason, clients.simulation().nanos()));
        if (reason.equals("STEP_CLOSED")) {
          reached = step;
          return true;
        }
        boolean over = reason.startsWith("SESSION") || reason.equals("OVERLAY_LOST");
        if (over || (!reason.equals("STEP_FAILED") && random.nextBoolean())) {
          return false;
        }
        clients.pause(300);
      }
    }
  }

  /** Sends the last step again, with all tensors; it may be taken or refused. */
  private void sendAgain(StepSender sender) {
    BitSet all = new BitSet();
    all.set(0, plan.shape().places());
    try {
      sender.step(reference.begin(rank, reached, all, clients.simulation().nanos()));
    } catch (TensorholdException | CompletionException e) {
      note("may not send step %d again".formatted(reached), e);
    }
  }

  private static String reason(RuntimeException failure) {
    Throwable why = failure.getCause() != null ? failure.getCause() : failure;
    return why instanceof TensorholdException known ? known.reason() : why.toString();
  }

  /** Those that it has gradients of: of most tensors, and of half the rows. */
  private BitSet places(long step) {
    Shape shape = plan.shape();
    BitSet places = new BitSet();
    SplittableRandom ofTensors = // the same when a step is made again that has to be cut alike
        plan.workers() == JobPlan.Workers.RELEASED
            ? new SplittableRandom(31 * step + rank)
            : random;
    for (int i = 0; i < shape.blocks().length; i++) {
      places.set(shape.first(i), shape.first(i) + shape.blocks()[i], ofTensors.nextInt(8) > 0);
    }
    for (int i = 0; i < shape.rows(); i++) {
      places.set(shape.first(shape.blocks().length) + i, random.nextBoolean());
    }
    return places;
  }
}
