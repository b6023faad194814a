package io.tensorhold.server.raft.ratis;

import java.time.Duration;
import org.apache.ratis.grpc.server.GrpcLogAppender;
import org.apache.ratis.server.leader.FollowerInfo;
import org.apache.ratis.server.leader.LogAppender;

/**
 * Recovers a follower's acknowledgement of the last entry. Used by the sender's thread.
 *
 * <p>Ratis learns what a follower has only from its replies to entries, not to heartbeats. If that
 * reply is lost with its stream, or a new member had all entries already, the leader waits for the
 * reply to the next entry. There is none in an idle group: a change of members would never end, and
 * a new leader never become ready.
 */
final class LostAcknowledgement {
  private static final long PATIENCE_NANOS = Duration.ofMillis(500).toNanos();

  /** The entry whose acknowledgement is missing; -1: none. */
  private long missing = -1;

  private long since;

  /** Called before each message of a sender. */
  void recover(GrpcLogAppender sender) {
    FollowerInfo follower = sender.getFollower();
    long last = sender.getRaftLog().getNextIndex() - 1;
    if (follower.getNextIndex() <= last
        || follower.getMatchIndex() >= last
        || sender.hasPendingDataRequests()) {
      missing = -1;
    } else if (missing != last) {
      missing = last;
      since = System.nanoTime();
    } else if (respondedLongAfter(follower)) {
      recover(sender, last);
      missing = -1;
    }
  }

  private static void recover(LogAppender sender, long last) {
    FollowerInfo follower = sender.getFollower();
    if (last > sender.getRaftLog().getLastCommittedIndex()) {
      follower.computeNextIndex(next -> Math.min(next, last));
    } else if (follower.getCommitIndex() >= last && follower.updateMatchIndex(last)) {
      // A follower refuses an entry that it has committed. No commit depends on this one any more.
      sender.getLeaderState().onFollowerSuccessAppendEntries(follower);
    }
  }

  private boolean respondedLongAfter(FollowerInfo follower) {
    long silence = Duration.ofMillis(follower.getLastRpcResponseTime().elapsedTimeMs()).toNanos();
    return System.nanoTime() - silence - since >= PATIENCE_NANOS;
  }
}
