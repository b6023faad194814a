package io.tensorhold.server.raft;

import io.tensorhold.server.raft.ratis.Resignation;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import io.tensorhold.server.shard.ShardState;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.jspecify.annotations.Nullable;

/**
 * Has this server step down in shards whose replica hangs: a read of its disk holds its lock, or
 * committed entries wait for a flush that writes nothing.
 *
 * <p>Threads that all groups share wait for such a lock, be it a follower's. So the server then
 * steps down in all groups.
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
  private record Watch(
      Future<@Nullable Progress> probe, @Nullable Progress last, int stalls, int locked) {}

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
    if (own == null) {
      return;
    }
    Watch now;
    if (before != null && !before.probe.isDone()) {
      now = new Watch(before.probe, before.last, before.stalls + 1, before.locked + 1);
    } else {
      boolean answered = before != null && before.probe.state() == Future.State.SUCCESS;
      Progress seen = answered ? before.probe.resultNow() : null;
      boolean watched = replaceable || (before != null && before.stalls > 0);
      int stalls = watched && seen != null && seen.equals(before.last) ? before.stalls + 1 : 0;
      now = new Watch(probes.submit(() -> probe(shard.stateMachine(), own)), seen, stalls, 0);
    }
    watches.put(shard, now);
    if (replaceable && now.stalls >= PATIENCE * raft.noLeader().toSeconds()) {
      Resignation.submit(
          own, "shard " + shard.shard(), "its replica has hung for %d s".formatted(now.stalls));
    }
  }

  /** Steps down in a group if the lock of any replica has been held for long. */
  void checkBeside(RaftGroupId group, String name) {
    int locked = watches.values().stream().mapToInt(Watch::locked).max().orElse(0);
    if (locked >= PATIENCE * raft.noLeader().toSeconds() && raft.holds(group)) {
      RaftServer.Division own = raft.division(group);
      if (own != null && raft.groups().othersAreMajority(group)) {
        Resignation.submit(own, name, "one of its replicas has hung for %d s".formatted(locked));
      }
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
