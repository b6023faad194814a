package io.tensorhold.server.raft;

import java.io.IOException;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.TransferLeadershipRequest;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Has this server step down in groups of whose voters no majority answers it.
 *
 * <p>Ratis 3.3.1 checks that only while a leader is idle, and never while a new member catches up.
 * Others may have elected a leader long since, and pushes to CHECKPOINTED models, which a leader
 * acknowledges alone, would be lost for as long as the copy takes. For one thread.
 */
final class LostMajorities {
  private static final Logger log = LoggerFactory.getLogger(LostMajorities.class);

  private final RaftNode raft;

  /** Groups without a majority at the last check: after a pause of this process, all look so. */
  private final Set<RaftGroupId> suspected = new HashSet<>();

  LostMajorities(RaftNode raft) {
    this.raft = raft;
  }

  /** Checks a group; called every second. */
  void check(RaftGroupId group, String name) {
    ReplicationStatus status = raft.holds(group) ? raft.groups().replication(group) : null;
    List<String> voters = status == null ? List.of() : raft.groups().membersIfHeld(group);
    if (status == null || 2 * status.live() > voters.size()) {
      suspected.remove(group);
    } else if (!suspected.add(group)) {
      suspected.remove(group);
      log.warn("{}: this server steps down, since no majority of {} answers it", name, voters);
      stepDown(group);
    }
  }

  private void stepDown(RaftGroupId group) {
    TransferLeadershipRequest toNobody =
        new TransferLeadershipRequest(
            raft.client(), raft.self(), group, raft.nextCall(), null, RaftNode.ADMIN_TIMEOUT_MS);
    try {
      var _ = raft.server().transferLeadershipAsync(toNobody);
    } catch (IOException | IllegalStateException e) {
      log.debug("the next check tries again: {}", e.toString());
    }
  }
}
