package io.tensorhold.simulation.world;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.simulation.Host;
import io.tensorhold.simulation.Simulation;
import io.tensorhold.simulation.raft.SimulatedRaft;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.SplittableRandom;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;

/** One schedule: a cluster, its workloads, and the faults. */
public final class World {
  private static final int JOBS = 3;
  private static final long SECOND = 1_000_000_000L;

  /** Longest time in which all workloads end after the last fault. */
  private static final long PATIENCE = 240 * SECOND;

  /**
   * Limit on entries after a flush: the catalog's log is purged after 256 entries, that of a shard
   * after a flush.
   */
  private static final int MOST_ENTRIES = 256 + 64 + 32;

  /** Time in which a server that has fetched a snapshot may need the log after it, and a bit. */
  private static final long SNAPSHOT_LEASE = 65 * SECOND;

  private World() {}

  /** Checks that the logs get only a few entries for each push. */
  private static void watchWrites(Simulation simulation, List<Work> all) {
    long allowed = 20L * all.stream().mapToInt(Work::size).sum() + 2000;
    SimulatedRaft raft = SimulatedRaft.of(simulation);
    Host watch = new Host(simulation, "watch");
    new Object() {
      void look() {
        if (raft.entries() > allowed) {
          simulation.find(
              "%d entries were written to the logs; %d would be many"
                  .formatted(raft.entries(), allowed));
        }
        simulation.after(watch, SECOND, this::look);
      }
    }.look();
  }

  /** Whether every server has a replica of each shard, and every log has all servers as voters. */
  private static BooleanSupplier placed(Simulation simulation, Clients clients, int size) {
    boolean[] placed = new boolean[1];
    new Host(simulation, "placement")
        .start(
            "main",
            () -> {
              try (TensorholdClient client = clients.connect()) {
                while (!placed[0]) {
                  Collection<ServerStatus> servers =
                      Clients.persist(() -> client.status(false)).values();
                  placed[0] =
                      servers.size() == size
                          && servers.stream()
                              .allMatch(
                                  server ->
                                      server.getReplicasCount() == Cluster.SHARDS
                                          && server.getCatalog().getMembersCount() == size
                                          && server.getReplicasList().stream()
                                              .allMatch(one -> one.getMembersCount() == size));
                  LockSupport.parkNanos(SECOND / 2);
                }
              }
            });
    return () -> placed[0];
  }

  /** Memory for waiting gradients: ample, or as little as one message of each rank takes. */
  private static String bspBuffer(List<JobPlan> plans, boolean ample, SplittableRandom random) {
    long all = plans.stream().mapToLong(JobPlan::stepBytes).sum();
    long least = plans.stream().mapToLong(JobPlan::messageBytes).max().orElse(0);
    long some = random.nextBoolean() ? least : Math.max(least, all / 2);
    return ample ? "256MiB" : some / 1024 + 1 + "KiB";
  }

  /** Runs a schedule; failures become findings of the simulation. */
  public static void run(Simulation simulation, Path folder) {
    SplittableRandom random = simulation.random();
    int size = random.nextInt(3) == 0 ? 1 : 3;
    boolean ranksAlone = // their steps wait for each other, and for all
        random.nextInt(3) == 0 || JobPlan.onlyKinds();
    int[] kinds = random.ints(JOBS, 0, ranksAlone ? 2 : 5).toArray();
    if (JobPlan.only(QuorumJob.KIND)) {
      Arrays.fill(kinds, 5);
    }
    boolean ample = random.nextBoolean();
    List<JobPlan> plans =
        Arrays.stream(kinds)
            .filter(kind -> kind < 2)
            .mapToObj(_ -> JobPlan.draw(ample, random))
            .toList();
    Cluster cluster =
        new Cluster(
            simulation, folder, size, random.nextBoolean(), bspBuffer(plans, ample, random));
    if (!cluster.start()) {
      return;
    }
    Clients clients =
        new Clients(
            simulation, cluster, Duration.ofSeconds(60), random.nextBoolean() ? 64 << 20 : 1 << 20);
    List<TrainingJob> jobs = new ArrayList<>();
    for (JobPlan plan : plans) {
      String name = "trained-" + jobs.size();
      jobs.add(new TrainingJob(clients, name, plan, folder.resolve(name)));
    }
    List<Work> all = new ArrayList<>();
    for (int i = 0; i < JOBS; i++) {
      switch (kinds[i]) {
        case 0, 1 -> {} // a training job
        case 2 -> all.add(new PushedInOrder(clients, "pushed-" + i, 100 + random.nextInt(200)));
        case 3 -> all.add(new CountedRows(clients, "rows-" + i, 50 + random.nextInt(200)));
        case 5 -> all.add(new QuorumJob(clients, "rounds-" + i));
        default -> all.add(new SealedVersions(clients, "sealed-" + i, 40, 1 + random.nextInt(10)));
      }
    }
    all.addAll(jobs);
    all.forEach(Work::start);
    Chaos chaos = new Chaos(simulation, cluster, jobs);
    watchWrites(simulation, all);
    chaos.start(simulation.random().nextLong(60 * SECOND));
    simulation.run(chaos::over, 600 * SECOND);
    long healed = simulation.nanos();
    boolean done = simulation.run(() -> all.stream().allMatch(Work::done), PATIENCE);
    if (!done) {
      if (simulation.findings().isEmpty()) {
        simulation.find(
            "%d s after the last fault there is no end: %s"
                .formatted(
                    (simulation.nanos() - healed) / SECOND,
                    all.stream().filter(w -> !w.done()).map(Work::progress).toList()));
      }
      return;
    }
    if (!simulation.run(placed(simulation, clients, size), PATIENCE)) {
      simulation.find(
          "replicas are not on all servers, long after the last fault: "
              + String.join("\n", SimulatedRaft.of(simulation).states()));
      return;
    }
    boolean[] checked = new boolean[1];
    new Host(simulation, "checker")
        .start(
            "main",
            () -> {
              all.forEach(Work::check);
              try (TensorholdClient client = clients.connect()) {
                var _ = client.status(true); // it has all state flushed
                LockSupport.parkNanos(5 * SECOND);
                var _ = client.status(true); // that of replicas which have come since, too
              }
              checked[0] = true;
            });
    if (!simulation.run(() -> checked[0], PATIENCE) && simulation.findings().isEmpty()) {
      simulation.find("the end can't be read");
    }
    simulation.run(() -> false, 5 * SECOND);
    for (Machine machine : cluster.machines()) {
      if (machine.host().disk().failed()) {
        simulation.find(machine + " writes no more, though its disk takes all again");
      }
    }
    SimulatedRaft raft = SimulatedRaft.of(simulation);
    if (!simulation.run(() -> raft.logsOver(MOST_ENTRIES).isEmpty(), SNAPSHOT_LEASE)) {
      simulation.find("all is flushed, and logs are not cut: " + raft.logsOver(MOST_ENTRIES));
    }
  }
}
