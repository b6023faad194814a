package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.proto.v1.VersionState;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ShardStatus;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The control loop that brings the cluster to the state that the catalog describes: it places
 * replicas, and frees the blocks of deleted models and versions.
 *
 * <p>It compares the actual with the desired state periodically, and every action is idempotent. So
 * it keeps no state, and a new leader simply continues.
 */
public final class Controller implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(Controller.class);
  private static final long PERIOD_MILLIS = 500;

  /** Rounds between two polls of all servers: five seconds. */
  private static final int POLL_ROUNDS = 10;

  /** Time that a server may take to start before its silence is logged. */
  private static final Duration START = Duration.ofSeconds(10);

  /** Silence of a server that is longer than a restart. */
  private static final Duration GONE = Duration.ofMinutes(1);

  /** Rounds within which a server that joined should have been polled: thirty seconds. */
  private static final int REACHED_ROUNDS = 60;

  /** Rounds after which a problem is logged: in a normal join some last a few seconds. */
  private static final int LASTING_ROUNDS = 10;

  /** Rounds that take more than any sealing: a minute. */
  private static final int SEALING_ROUNDS = 120;

  private final ClusterNode node;
  private final ClusterSurvey survey;
  private final FullDisk disk;
  private final FormatUpgrade upgrade;
  private final ReplicaPlacer placer;
  private final CleanupJobs jobs;

  /** What the last round could not do, and how many rounds in a row could not. */
  private Map<String, Integer> lastProblems = new HashMap<>();

  /** Shards that this server led in the last round, and in the last log entry about them. */
  private List<Integer> led = List.of();

  private List<Integer> loggedLed = List.of();

  /** Versions that are being sealed, by id, with the number of rounds that have found them so. */
  private final Map<Long, Integer> sealing = new HashMap<>();

  /** What an unfinished upgrade of the cluster waits for; empty if there is none. */
  private Optional<String> waitsFor = Optional.empty();

  /** Servers whose disks lack space for replicas that are to be copied to them, for people. */
  private List<String> shortDisks = List.of();

  /**
   * Applied indexes of the replicas that their leaders did not count in the last round. They leave
   * in the second such round: one that has just caught up is about to get a vote.
   */
  private Map<Integer, Long> leaving = new HashMap<>();

  private int rounds;

  /** What the last look at the disks could not do. */
  private volatile List<String> diskProblems = List.of();

  private final ScheduledExecutorService loop = thread("controller");

  /** Disks fill up while a round waits for changes of members. */
  private final ScheduledExecutorService diskLoop = thread("full-disk");

  /** A controller of what this server leads. */
  public Controller(ClusterNode node, ClusterSurvey survey, FullDisk disk, ClusterSecret secret) {
    this.node = node;
    this.survey = survey;
    this.disk = disk;
    this.upgrade = new FormatUpgrade(node.catalog(), survey, secret);
    this.placer = new ReplicaPlacer(node.catalog(), survey, GONE);
    this.jobs = new CleanupJobs(node, disk);
  }

  private static ScheduledExecutorService thread(String name) {
    return Executors.newSingleThreadScheduledExecutor(
        Thread.ofPlatform().name(name).daemon().factory());
  }

  /** Starts the loop. */
  public void start() {
    var _ =
        diskLoop.scheduleWithFixedDelay(this::relieveDisk, 0, PERIOD_MILLIS, TimeUnit.MILLISECONDS);
    var _ = loop.scheduleWithFixedDelay(this::runRound, 0, PERIOD_MILLIS, TimeUnit.MILLISECONDS);
  }

  /** A part of a round; its failure does not keep the others from running. */
  interface Action {
    void run() throws IOException;
  }

  private void relieveDisk() {
    List<String> problems = new ArrayList<>();
    attempt(disk::relieve, problems);
    diskProblems = problems;
  }

  private void runRound() {
    List<String> problems = new ArrayList<>(diskProblems);
    attempt(() -> poll(problems), problems);
    attempt(() -> problems.addAll(placer.place()), problems);
    attempt(
        () ->
            node.align(survey::responds, id -> survey.withSpace().contains(id))
                .forEach((group, failure) -> problems.add(group + ": " + failure)),
        problems);
    attempt(() -> leaveShards(problems), problems);
    attempt(this::dropUnsealedVersions, problems);
    attempt(() -> cleanUp(problems), problems);
    survey.setProblems(
        Stream.concat(problems.stream(), waitsFor.stream()).toList()); // an upgrade is no problem
    logLeadership();
    Map<String, Integer> before = lastProblems;
    lastProblems = new HashMap<>();
    for (String problem : problems) {
      int lasted = before.getOrDefault(problem, 0) + 1;
      lastProblems.put(problem, lasted);
      if (lasted == LASTING_ROUNDS) {
        log.warn("the cluster is not as the catalog says yet: {}", problem);
      }
    }
  }

  /** Tells a server that is cut off from the catalog if a new Raft address is the reason. */
  private Optional<String> otherRaftAddress() {
    Server me = node.me();
    return node.knownRaftAddress()
        .filter(known -> !known.equals(me.getRaftAddress()))
        .filter(known -> node.catalog().leadership().leader() == null)
        .map(
            known ->
                "the others know this server at the Raft address %s, not %s: start it with the former one"
                    .formatted(known, me.getRaftAddress()));
  }

  /** Logs which shards this server leads when they have changed, and do so no more. */
  private void logLeadership() {
    List<Integer> now =
        node.held().stream().filter(ShardStatus::leads).map(ShardStatus::shard).toList();
    if (now.equals(led) && !now.equals(loggedLed)) {
      log.info("this server leads {} now", now.isEmpty() ? "no shard" : "shards " + now);
      loggedLed = now;
    }
    led = now;
  }

  static void attempt(Action action, List<String> problems) {
    try {
      action.run();
    } catch (IOException | Refusal | CompletionException e) {
      problems.add(Refusal.textOf(e));
    } catch (RuntimeException e) {
      log.error("the controller failed; it tries again", e);
    }
  }

  /**
   * Has the catalog's leader know who does not answer. All that follows goes on without them; what
   * is logged of them is the first cause, and each other one after it.
   */
  private void poll(List<String> problems) {
    rounds++;
    if (!node.isCatalogMember() && !survey.wasPolled() && rounds > REACHED_ROUNDS) {
      problems.add(
          "no other server has reached this one at %s yet: see whether that address is right (advertise), and whether a firewall lets them through"
              .formatted(node.me().getAddress()));
    }
    otherRaftAddress().ifPresent(problems::add);
    if (!node.catalog().leadership().leads()) {
      waitsFor = Optional.empty();
      shortDisks = List.of();
    } else {
      if (rounds % POLL_ROUNDS == 1) {
        waitsFor = upgrade.advance();
        shortDisks = survey.shortDisks();
        placer.abandonMoves();
      }
      problems.addAll(shortDisks);
      survey
          .unreachable(START)
          .forEach(
              (id, cause) -> problems.add("server %s: no answer from %s".formatted(id, cause)));
    }
  }

  /**
   * Drops replicas that the catalog places elsewhere, once they are served there. Stopped ones go
   * too: they may wait for the very space that they take.
   */
  private void leaveShards(List<String> problems) {
    Map<Integer, Long> before = leaving;
    leaving = new HashMap<>();
    List<Integer> away = node.notLed().stream().filter(one -> !node.isPlacedHere(one)).toList();
    if (!away.isEmpty()) {
      node.catalog().fence().join(); // the catalog may have placed them here since
    }
    for (int shard : away) {
      long applied = node.applied(shard);
      if (!node.isPlacedHere(shard) && survey.removedHere(shard)) {
        leaving.put(shard, applied);
        if (Objects.equals(before.get(shard), applied)) {
          attempt(() -> node.leave(shard, applied), problems);
        }
      }
    }
  }

  /**
   * Runs the catalog's tasks on the shards that this server leads. Forks are flattened in order;
   * one that can't be keeps nothing else from being freed.
   */
  private void cleanUp(List<String> problems) {
    List<CleanupTask> tasks = survey.tasks();
    List<ShardWork> work = new ArrayList<>(tasks);
    work.addAll(UnreadVersions.due(node.catalog().state()));
    problems.addAll(jobs.run(work));
    if (!tasks.isEmpty() && node.catalog().leadership().leads()) {
      completeTasks(tasks);
    }
  }

  /**
   * Removes tasks that all shards have done from the catalog. A shard's leader reports that: only
   * then has a majority fsynced the entries, whatever the policy.
   */
  private void completeTasks(List<CleanupTask> tasks) {
    Map<String, Set<Integer>> done = new HashMap<>();
    note(survey.ownShards(), done);
    if (node.held().stream().filter(ShardStatus::leads).count() < node.shardCount()) {
      survey.reports().values().forEach(answer -> note(answer.shards(), done));
    }
    for (CleanupTask task : tasks) {
      if (done.getOrDefault(task.name(), Set.of()).size() == node.shardCount()) {
        node.catalog().append(task.over()).join();
        log.info("done on all shards: {}", task.describe());
      }
    }
  }

  private static void note(List<ShardStatus> answer, Map<String, Set<Integer>> done) {
    for (ShardStatus held : answer) {
      for (String name : held.leads() ? held.done() : List.<String>of()) {
        done.computeIfAbsent(name, _ -> new HashSet<>()).add(held.shard());
      }
    }
  }

  /** Drops versions that a former leader of the catalog was sealing when it failed. */
  private void dropUnsealedVersions() {
    Set<Long> unsealed = new HashSet<>();
    for (Version version : node.catalog().state().versions(all -> all.in(VersionState.SEALING))) {
      unsealed.add(version.getId());
    }
    sealing.keySet().retainAll(unsealed);
    for (long version : unsealed) {
      if (sealing.merge(version, 1, Integer::sum) > SEALING_ROUNDS
          && node.catalog().leadership().leads()) {
        CatalogCommand.Builder command = CatalogCommand.newBuilder();
        command.getDropVersionBuilder().setUnsealed(version);
        node.catalog().append(command.build()).join();
      }
    }
  }

  @Override
  public void close() {
    jobs.close();
    loop.shutdownNow();
    diskLoop.shutdownNow();
    try {
      if (!loop.awaitTermination(5, TimeUnit.SECONDS)
          || !diskLoop.awaitTermination(5, TimeUnit.SECONDS)) {
        log.warn("the controller is still busy; the server stops without it");
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
  }
}
