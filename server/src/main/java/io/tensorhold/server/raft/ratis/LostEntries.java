package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import java.util.List;
import org.apache.ratis.proto.RaftProtos.AppendEntriesRequestProto;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.raftlog.RaftLog;
import org.jspecify.annotations.Nullable;

/**
 * Finds followers with entries that the others have lost. A leader has all committed entries, and a
 * shard's state no others: if the two differ, a loss of power took the end of the log from a
 * majority. Ratis would refuse what follows without end, or replace entries that rows contain.
 */
final class LostEntries {
  private LostEntries() {}

  /** How a message of its leader contradicts what a replica has applied; null if it does not. */
  static @Nullable String find(
      RaftServer.Division member, ShardStateMachine machine, AppendEntriesRequestProto append) {
    if (append.getLeaderTerm() < member.getInfo().getCurrentTerm()) {
      return null;
    }
    List<TermIndex> held = machine.lastEntries();
    RaftLog log = member.getRaftLog();
    String fault =
        append.hasPreviousLog()
            ? compare(TermIndex.valueOf(append.getPreviousLog()), held, log)
            : null;
    for (LogEntryProto entry : append.getEntriesList()) {
      fault = fault == null ? compare(TermIndex.valueOf(entry), held, log) : fault;
    }
    return fault;
  }

  private static @Nullable String compare(TermIndex leaders, List<TermIndex> held, RaftLog log) {
    long index = leaders.getIndex();
    TermIndex own = null;
    for (TermIndex last : held) {
      if (last.getIndex() == index) {
        own = last;
        break;
      } else if (last.getIndex() > index && own == null) {
        own = log.getTermIndex(index);
      }
    }
    return own == null || own.getTerm() == leaders.getTerm()
        ? null
        : "it has index %d of term %d, and the leader has index %d of term %d: a loss of power took entries from the others"
            .formatted(index, own.getTerm(), index, leaders.getTerm());
  }
}
