package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.raft.log.GroupLogs;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftConfiguration;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.impl.ServerImplUtils;
import org.apache.ratis.server.raftlog.RaftLog;

/**
 * Decides whether a new member begins with a copy of the database although the log would do.
 *
 * <p>A server that has been a member before must not replay the entries that say so. Restarted in
 * the middle, it would take those members for the present ones: a founder would elect itself alone,
 * and serve the past.
 *
 * <p>Nor is a large log replayed. Ratis gives a member its vote when it lacks fewer than 1,000
 * entries, whatever their size, and commits may then wait until it has all of them.
 */
public final class FirstCopy {
  private static final long REPLAYED_BYTES = 64L << 20;

  private FirstCopy() {}

  /** The index that the copy has to reach; negative if the joiner needs none. */
  public static long index(RaftServer.Division leader, RaftPeerId joiner) {
    if (!leader.getClass().getPackageName().equals(ServerImplUtils.class.getPackageName())) {
      return RaftLog.INVALID_LOG_INDEX; // a simulated group does not send through GrpcReplication
    }
    long index = hasLargeLog(leader) ? 1 : RaftLog.INVALID_LOG_INDEX;
    boolean wasMember = false;
    for (RaftConfiguration members : history(leader)) {
      if (wasMember) {
        index = members.getLogEntryIndex();
      }
      wasMember = members.getPeer(joiner) != null;
    }
    return index;
  }

  private static boolean hasLargeLog(RaftServer.Division leader) {
    try {
      GroupLog log = new GroupLog(leader.getRaftStorage().getStorageDir().getRoot().toPath());
      return GroupLogs.bytes(log) > REPLAYED_BYTES;
    } catch (IOException unknown) {
      return true;
    }
  }

  /** The members as of each entry in the log that names them, in order. */
  private static List<RaftConfiguration> history(RaftServer.Division leader) {
    try {
      Object state = NewMemberVotes.field(leader, "state");
      Object manager = NewMemberVotes.field(state, "configurationManager");
      synchronized (manager) {
        Map<?, ?> byIndex = (Map<?, ?>) NewMemberVotes.field(manager, "configurations");
        return byIndex.values().stream().map(RaftConfiguration.class::cast).toList();
      }
    } catch (ReflectiveOperationException e) {
      throw new LinkageError("Ratis is not of the release that this is written for", e);
    }
  }
}
