package io.tensorhold.server.raft;

import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import java.io.IOException;
import java.nio.file.Files;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.protocol.TermIndex;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** Ends this server's part in shards that go on without it, and deletes their files. */
record ReplicaRemoval(RaftNode raft, GroupLogs logs, LeftReplicas left, ReplicaRepair repair) {
  private static final Logger log = LoggerFactory.getLogger(ReplicaRemoval.class);

  /** Whether a shard has files here, and this server does not lead it. */
  boolean isCandidate(ShardReplica replica) {
    return raft.holds(replica.group()) ? !replica.leadership().leads() : isOutOfGroup(replica);
  }

  /** Whether it waits for a repair or for space, or is a database whose log was lost. */
  private boolean isOutOfGroup(ShardReplica replica) {
    RaftGroupId group = replica.group();
    return repair.keepsOut(replica)
        || (!raft.holds(group)
            && !logs.exists(group)
            && !logs.isQuarantined(group)
            && Files.exists(logs.files().shard(replica.shard()).directory()));
  }

  /** Index of the last entry that a replica has applied, also if it is stopped. */
  static long applied(ShardReplica replica) {
    TermIndex last = replica.stateMachine().getLastAppliedTermIndex();
    return last == null ? -1 : last.getIndex();
  }

  /**
   * Removes a replica.
   *
   * @param applied its {@link #applied} index when the leader did not count it. A replica that gets
   *     further may have been given a vote since, by a change of members that was under way
   * @throws IOException if it can't now, for example because the replica is being repaired
   */
  void run(ShardReplica replica, long applied) throws IOException {
    int shard = replica.shard();
    if (!replica.replacing.tryLock()) {
      throw new IOException("shard %d is being repaired, and leaves after that".formatted(shard));
    }
    try {
      boolean runs = !isOutOfGroup(replica);
      if (runs && !raft.holds(replica.group())) {
        throw new IOException("shard %d is stopped, and leaves once it runs".formatted(shard));
      }
      var _ = raft.division(replica.group()); // a start that is under way ends first
      ShardStateMachine closing = replica.stateMachine();
      left.add(
          replica.group(),
          closing.files().directory(),
          () -> {
            stop(replica, runs, applied);
            repair.forget(replica);
            replica.replace(replica.newStateMachine());
            closing.close();
          });
    } finally {
      replica.replacing.unlock();
    }
    left.delete();
    log.info("shard {} has left this server", shard);
  }

  private void stop(ShardReplica replica, boolean runs, long applied) throws IOException {
    int shard = replica.shard();
    if (runs) {
      raft.groups().stop(replica.group());
    } else if (raft.holds(replica.group())) {
      throw new IOException("shard %d is being given to this server".formatted(shard));
    }
    if (applied(replica) != applied) {
      repair.restartSoon(replica);
      throw new IOException("shard %d still gets entries, and leaves after that".formatted(shard));
    }
  }
}
