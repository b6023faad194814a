package io.tensorhold.server.raft;

import io.tensorhold.server.raft.ratis.Resignation;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;

/**
 * Has this server step down in groups whose log its disk neither writes nor refuses, as a stalled
 * network volume does.
 *
 * <p>Ratis commits nothing that the leader has not written, and its heartbeats keep the others from
 * electing another. Stepping down needs no disk; being elected again does. For one thread.
 */
final class HangingLogs {

  /** Counted in checks, so that a pause of this process is none. */
  private record Stall(long written, int checks) {}

  private final RaftNode raft;
  private final Map<RaftGroupId, Stall> stalls = new HashMap<>();

  HangingLogs(RaftNode raft) {
    this.raft = raft;
  }

  /** Checks a group; called every second. */
  void check(RaftGroupId group, String name) {
    Stall before = stalls.remove(group);
    RaftServer.Division own = raft.holds(group) ? raft.division(group) : null;
    long[] others = own == null ? null : own.getInfo().getFollowerMatchIndices();
    if (own == null || others == null) {
      return;
    }
    long written = own.getRaftLog().getFlushIndex();
    int voters = raft.groups().membersIfHeld(group).size();
    if (!raft.groups().othersAreMajority(group)
        || 2 * Arrays.stream(others).filter(one -> one > written).count() <= voters) {
      return; // the others would do no better
    }
    int checks = before != null && before.written == written ? before.checks + 1 : 1;
    if (checks <= raft.noLeader().toSeconds()) {
      stalls.put(group, new Stall(written, checks));
    } else {
      Resignation.submit(own, name, "its disk has written nothing for %d s".formatted(checks - 1));
    }
  }
}
