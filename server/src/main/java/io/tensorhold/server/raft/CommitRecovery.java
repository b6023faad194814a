package io.tensorhold.server.raft;

import io.tensorhold.server.raft.snapshot.SnapshotFetcher;
import java.io.IOException;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.raftlog.RaftLog;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Lets a replica without a leader apply the entries that a damaged one needs in its snapshot.
 * Thread-safe.
 *
 * <p>The commit index is not stored: after a start, a replica stays at its last flush until there
 * is a leader. A damaged replica does not vote until it has a snapshot that reaches its log. Where
 * a majority needs that vote, each would wait for the other.
 *
 * <p>A log is only purged of committed entries. So if this replica's log has the entry that another
 * member's log begins with, all entries before it are committed, by Raft's Log Matching Property.
 * So is entry 0, which the group's founder committed alone.
 */
final class CommitRecovery {
  private static final Logger log = LoggerFactory.getLogger(CommitRecovery.class);

  private record Request(int shard, String member) {}

  private final RaftNode raft;
  private final SnapshotFetcher fetcher;
  private final Set<Request> running = ConcurrentHashMap.newKeySet();

  CommitRecovery(RaftNode raft, SnapshotFetcher fetcher) {
    this.raft = raft;
    this.fetcher = fetcher;
  }

  /** Asks the other members in the background, unless an index is known to be committed. */
  void advance(ShardReplica replica, long index) {
    RaftServer.Division own = raft.division(replica.group());
    if (own == null || own.getRaftLog().getLastCommittedIndex() >= index) {
      return;
    }
    for (String member : replica.members()) {
      Request request = new Request(replica.shard(), member);
      if (!member.equals(raft.self().toString()) && running.add(request)) {
        Thread.ofVirtual().name("commit-recovery").start(() -> run(request, own.getRaftLog()));
      }
    }
  }

  private void run(Request request, RaftLog own) {
    try {
      TermIndex first = fetcher.firstEntry(request.shard, request.member);
      if (first != null && first.equals(own.getTermIndex(first.getIndex()))) {
        var _ = own.updateCommitIndex(Math.max(0, first.getIndex() - 1), first.getTerm(), false);
      }
    } catch (IOException | RuntimeException e) { // the next request for a snapshot asks again
      log.debug(
          "the log of shard {} can't be compared with that of server {}: {}",
          request.shard,
          request.member,
          e.toString());
    } finally {
      running.remove(request);
    }
  }
}
