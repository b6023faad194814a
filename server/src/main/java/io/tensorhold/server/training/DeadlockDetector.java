package io.tensorhold.server.training;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ShardSteps;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.training.quorum.Deadlock;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Ends the {@link Deadlock}s of QUORUM models on the shards that this server leads.
 *
 * <p>A shard can't tell a rank that computes from one that waits on another shard. So while a round
 * keeps a worker waiting here, this looks at the waits of all servers, less often as the wait grows
 * long. When all ranks wait, rounds that have their quorum close without the rest of their grace.
 * If that frees nobody, the rounds of the rank that is {@link Deadlock#behind} close without their
 * quorum.
 *
 * <p>Servers are not asked at one instant, so a round gives up its quorum only after several equal
 * looks. A wrong conclusion loses no gradient: it does what the straggler timeout does. That
 * timeout also remains for deadlocks on servers that can't be asked.
 */
public final class DeadlockDetector implements AutoCloseable {
  private static final Logger logger = LoggerFactory.getLogger(DeadlockDetector.class);
  private static final long PERIOD_MILLIS = 250;

  /** Most periods between two looks at a model that has a waiting worker. */
  private static final int MOST_PERIODS = 8;

  private static final int EQUAL_LOOKS = 3;

  /** Asks another server. */
  public interface Peers {
    /** The steps of a model on the shards that a server leads. */
    List<ShardSteps> steps(Server server, long modelId) throws IOException;
  }

  /** What was seen of one model. */
  private static final class Watch {
    @Nullable Deadlock seen;
    int equalLooks;
    int periodsSinceLook;
  }

  private final ClusterLogs node;
  private final WritePath writePath;
  private final Peers peers;
  private final Map<Long, Watch> watches = new HashMap<>();
  private final ExecutorService calls = Executors.newVirtualThreadPerTaskExecutor();
  private final ScheduledExecutorService timer =
      Executors.newSingleThreadScheduledExecutor(
          task -> {
            Thread thread = new Thread(task, "quorum-deadlocks");
            thread.setDaemon(true);
            return thread;
          });

  /** Begins to watch the rounds of this server. */
  public DeadlockDetector(ClusterLogs node, WritePath writePath, Peers peers) {
    this.node = node;
    this.writePath = writePath;
    this.peers = peers;
    var _ =
        timer.scheduleWithFixedDelay(
            this::sweep, PERIOD_MILLIS, PERIOD_MILLIS, TimeUnit.MILLISECONDS);
  }

  private void sweep() {
    try {
      Map<Long, Long> waits = writePath.longestRoundWaits();
      watches.keySet().retainAll(waits.keySet());
      waits.forEach(this::watch);
    } catch (Refusal replaced) {
      logger.debug("no look for deadlocks: {}", replaced.text());
    } catch (RuntimeException | Error e) { // or there is never another look
      if (!timer.isShutdown()) {
        logger.error("the look for workers that wait for each other failed", e);
      }
    }
  }

  private void watch(long model, long waitedNanos) {
    long periods = TimeUnit.NANOSECONDS.toMillis(waitedNanos) / PERIOD_MILLIS;
    if (periods == 0) {
      return;
    }
    Watch watch = watches.computeIfAbsent(model, _ -> new Watch());
    if (watch.seen == null && ++watch.periodsSinceLook < Math.min(periods / 4, MOST_PERIODS)) {
      return;
    }
    watch.periodsSinceLook = 0;
    List<ShardSteps> shards = allShards(model);
    Deadlock now = Deadlock.of(writePath.workers().of(model).keySet(), shards);
    watch.equalLooks = now != null && now.equals(watch.seen) ? watch.equalLooks + 1 : 1;
    watch.seen = now;
    if (now != null) {
      writePath.breakDeadlock(model, now, true);
      if (watch.equalLooks >= EQUAL_LOOKS) {
        writePath.breakDeadlock(model, now.behind(), false);
      }
    }
  }

  /** The steps of a model on all shards whose leaders answer. */
  private List<ShardSteps> allShards(long model) {
    List<CompletableFuture<List<ShardSteps>>> asked = new ArrayList<>();
    if (!IntStream.range(0, node.shardCount()).allMatch(i -> node.shard(i).leadership().leads())) {
      for (Server server : node.catalog().state().map().getServersList()) {
        if (!server.getId().equals(node.me().getId())) {
          asked.add(CompletableFuture.supplyAsync(() -> ask(server, model), calls));
        }
      }
    }
    List<ShardSteps> shards = new ArrayList<>();
    asked.forEach(answer -> shards.addAll(answer.join()));
    shards.addAll(writePath.status(model, false).getShardsList());
    return shards;
  }

  private List<ShardSteps> ask(Server server, long model) {
    try {
      return peers.steps(server, model);
    } catch (IOException silent) {
      return List.of();
    }
  }

  @Override
  public void close() {
    timer.shutdownNow();
    calls.shutdownNow();
  }
}
