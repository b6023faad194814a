package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.ShardStatus;
import java.time.Duration;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Whether this server can be used: the cluster answers it, and each of its shards has a leader that
 * confirms within some seconds that the replica here has caught up. After its start it must also
 * once have had no {@link MissingVotes}; later moves don't count, or all servers could be unready.
 *
 * <p>It is checked in the background, so that probes are cheap and never wait.
 */
public final class Readiness implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(Readiness.class);
  private static final Duration PERIOD = Duration.ofSeconds(2);
  private static final Duration STALENESS = Duration.ofSeconds(10);
  private static final Duration TIMEOUT = Duration.ofSeconds(3);

  /** Age of a result that is no longer worth anything. */
  private static final Duration LATE = Duration.ofSeconds(20);

  /**
   * The result of a check.
   *
   * @param own what is wrong with the server itself; empty: nothing
   * @param catalog what is wrong with the catalog
   * @param shards what is wrong with the shards of this server
   */
  public record State(List<String> own, List<String> catalog, List<String> shards, long nanos) {
    private static State of(String problem) {
      return new State(List.of(), List.of(problem), List.of(), System.nanoTime());
    }

    /** All that is wrong; empty: the server is ready. */
    public List<String> problems() {
      List<String> all = new ArrayList<>(own);
      all.addAll(catalog);
      all.addAll(shards);
      return all;
    }
  }

  private final ClusterLogs node;
  private final Supplier<ClusterMap> clusterMap;
  private final BooleanSupplier diskFull;
  private final List<String> lasting = new CopyOnWriteArrayList<>();
  private final ScheduledExecutorService checks =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("readiness").daemon().factory());
  private volatile State state;
  private volatile boolean stopping;
  private volatile boolean hasVoted;

  /**
   * Not ready until {@link #start}.
   *
   * @param clusterMap asks the cluster that this server has joined, while it has no replica of the
   *     catalog; has no servers if none answers
   * @param diskFull whether the disk is too full for writes
   */
  public Readiness(ClusterLogs node, Supplier<ClusterMap> clusterMap, BooleanSupplier diskFull) {
    this.node = node;
    this.clusterMap = clusterMap;
    this.diskFull = diskFull;
    this.state = State.of("the server is starting");
  }

  /** Checks now, and then periodically; {@code listener} gets each result. */
  public void start(Consumer<State> listener) {
    Runnable check =
        () -> {
          try {
            state = check();
          } catch (RuntimeException e) { // as the node closes
            state = State.of(String.valueOf(e));
          }
          listener.accept(state);
        };
    check.run();
    var _ =
        checks.scheduleWithFixedDelay(
            check, PERIOD.toMillis(), PERIOD.toMillis(), TimeUnit.MILLISECONDS);
  }

  /** Adds a problem that lasts until the process ends. */
  public void addProblem(String problem) {
    log.warn("{}", problem);
    lasting.add(problem);
  }

  /** What keeps the server from being ready; empty: it is ready. */
  public List<String> problems() {
    if (stopping) {
      return List.of("the server is stopping");
    }
    State last = state;
    return System.nanoTime() - last.nanos > LATE.toNanos()
        ? List.of("the server has been too busy to check itself")
        : last.problems();
  }

  private State check() {
    Map<String, CompletableFuture<?>> asked = new LinkedHashMap<>();
    for (ShardStatus held : node.held()) {
      asked.put("shard " + held.shard(), node.shard(held.shard()).within(STALENESS));
    }
    long deadline = System.nanoTime() + TIMEOUT.toNanos();
    List<String> catalog = new ArrayList<>();
    ClusterMap map;
    if (!node.catalog().members().isEmpty()) {
      await("the catalog", node.catalog().fence(), deadline, catalog);
      map = node.catalog().state().map();
    } else {
      map = clusterMap.get();
      if (map.getServersCount() == 0) {
        catalog.add("the cluster does not answer");
      }
    }
    List<String> shards = new ArrayList<>();
    asked.forEach((name, answer) -> await(name, answer, deadline, shards));
    node.stopped().forEach(one -> shards.add("shard %d: its replica is stopped".formatted(one)));
    List<String> own = new ArrayList<>(lasting);
    if (!hasVoted && catalog.isEmpty()) {
      List<String> missing =
          MissingVotes.of(node.me().getId(), map, node.catalog().members(), node.held());
      hasVoted = missing.isEmpty();
      own.addAll(missing);
    }
    if (diskFull.getAsBoolean()) {
      own.add("the disk is full: less than disk.reserve is free");
    }
    List<Integer> unflushed =
        node.held().stream()
            .map(ShardStatus::shard)
            .filter(shard -> node.shard(shard).flushKeepsFailing())
            .toList();
    if (!unflushed.isEmpty()) {
      own.add("shards %s can't be flushed: its log says why".formatted(unflushed));
    }
    return new State(own, catalog, shards, System.nanoTime());
  }

  private static void await(
      String name, CompletableFuture<?> answer, long deadline, List<String> problems) {
    try {
      answer.get(Math.max(0, deadline - System.nanoTime()), TimeUnit.NANOSECONDS);
    } catch (TimeoutException e) {
      problems.add(name + ": its leader does not answer");
    } catch (ExecutionException e) {
      Throwable why = e.getCause();
      problems.add(name + ": " + (why instanceof Refusal refusal ? refusal.text() : why));
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      problems.add(name + ": not checked");
    }
  }

  /** Not ready from now on. */
  public void stopping() {
    stopping = true;
  }

  @Override
  public void close() {
    stopping();
    checks.shutdownNow();
  }
}
