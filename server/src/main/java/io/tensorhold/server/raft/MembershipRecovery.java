package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.raft.log.GroupLogs;
import io.tensorhold.server.raft.log.MembershipFile;
import io.tensorhold.server.raft.statemachine.CatalogStateMachine;
import java.io.IOException;
import java.util.List;
import org.apache.ratis.protocol.RaftGroupId;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Recovery of groups that have lost their members, before they start.
 *
 * <p>Servers before 0.3 could leave the file with a group's members empty if their disk was full,
 * and purge the entry that names them. A disk can damage it, too. Ratis starts such a group without
 * members, so that the only replica of a shard would never lead it.
 *
 * <p>All servers that hold shards are members of the catalog's group. So if this server is its only
 * member, it is the only one of each group. Else a leader on another server names the members.
 */
record MembershipRecovery(GroupLogs logs, RaftGroupId catalog, Server me) {
  private static final Logger log = LoggerFactory.getLogger(MembershipRecovery.class);

  void run(CatalogStateMachine machine) throws IOException {
    List<GroupLog> lost = logs.withLostMembers();
    if (lost.isEmpty()) {
      return;
    }
    boolean alone = isAlone(machine);
    for (GroupLog group : lost) {
      if (alone) {
        MembershipFile.of(RaftGroups.peer(me)).write(group);
      }
      log.warn(
          "{} is damaged or gone, or empty as earlier releases left it on a full disk: {}",
          group.members(),
          alone
              ? "this server is the only member, since the cluster has no other"
              : "this replica can't lead until the next leader names the members: run `tensorhold move-leaders` for the present one");
    }
  }

  /**
   * Whether the cluster has no other server. If the catalog's members are lost, too, they have not
   * changed since its snapshot: the log would name them.
   */
  private boolean isAlone(CatalogStateMachine machine) throws IOException {
    MembershipFile members = MembershipFile.last(logs.of(catalog));
    return members == null
        ? machine.savedServers().equals(List.of(me.getId()))
        : members.hasOnly(me.getId());
  }
}
