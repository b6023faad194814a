package io.tensorhold.server.raft;

import io.tensorhold.server.raft.ratis.Resignation;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import io.tensorhold.server.shard.ShardState;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.ratis.server.RaftServer;
import org.jspecify.annotations.Nullable;

/**
 * Has this server step down in shards whose replica hangs: a read of its disk holds its lock, or
 * committed entries wait for a flush that writes nothing.
 *
 * <p>Its log may work, so it can be elected again. It then steps down at once, until it has made
 * progress. Probes may hang too, and so run on threads of their own. For one thread.
 */
final class HangingReplicas implements AutoCloseable {

  /** Times the patience of {@link HangingLogs}: the others may be no better off. */
  private static final int PATIENCE = 3;

  /** How far a replica has come with its entries, and with its flush. */
  private record Progress(long applied, long unwritten) {}

  /** Counted in checks, so that a pause of this process is none. */
  private record Watch(Future<@Nullable Progress> probe, @Nullable Progress last, int stalls) {}

  private final RaftNode raft;
  private final Map<ShardReplica, Watch> watches = new HashMap<>();
  private final ExecutorService probes =
      Executors.newCachedThreadPool(Thread.ofPlatform().name("probe-", 0).daemon().factory());

  HangingReplicas(RaftNode raft) {
    this.raft = raft;
  }

  /** Checks a shard; called every second. */
  void check(ShardReplica shard) {
    Watch before = watches.remove(shard);
    RaftServer.Division own = raft.holds(shard.group()) ? raft.division(shard.group()) : null;
    boolean replaceable = own != null && raft.groups().othersAreMajority(shard.group());
    if (own == null || !(replaceable || (before != null && before.stalls > 0))) {
      return;
    }
    Watch now;
    if (before != null && !before.probe.isDone()) {
      now = new Watch(before.probe, before.last, before.stalls + 1);
    } else {
      boolean answered = before != null && before.probe.state() == Future.State.SUCCESS;
      Progress seen = answered ? before.probe.resultNow() : null;
      int stalls = seen != null && seen.equals(before.last) ? before.stalls + 1 : 0;
      now = new Watch(probes.submit(() -> probe(shard.stateMachine(), own)), seen, stalls);
    }
    watches.put(shard, now);
    if (replaceable && now.stalls >= PATIENCE * raft.noLeader().toSeconds()) {
      Resignation.submit(
          own, "shard " + shard.shard(), "its replica has hung for %d s".formatted(now.stalls));
    }
  }

  /** Takes the replica's lock; null if no committed entry waits. */
  private static @Nullable Progress probe(ShardStateMachine machine, RaftServer.Division own) {
    ShardState state = machine.state();
    long applied = state == null ? Long.MAX_VALUE : state.appliedIndex();
    return applied < own.getRaftLog().getLastCommittedIndex()
        ? new Progress(applied, machine.unwrittenBytes())
        : null;
  }

  @Override
  public void close() {
    probes.shutdown();
  }
}
