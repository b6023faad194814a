package io.tensorhold.server.raft.ratis;

import java.io.IOException;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.concurrent.locks.LockSupport;
import org.apache.ratis.conf.Parameters;
import org.apache.ratis.grpc.GrpcFactory;
import org.apache.ratis.grpc.server.GrpcLogAppender;
import org.apache.ratis.rpc.RpcType;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.leader.FollowerInfo;
import org.apache.ratis.server.leader.LeaderState;
import org.apache.ratis.server.leader.LogAppender;
import org.apache.ratis.server.protocol.TermIndex;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Ratis' gRPC transport, which also continues a follower whose last flush ends just before the
 * leader's log.
 *
 * <p>Ratis 3.3.0 tells every follower to install a snapshot if the entry before its next one is
 * purged. One whose last flush holds that very entry answers that it is installed already, and is
 * told again, without end: it gets no entry until another server leads or more of the log is
 * purged. With another server down the group commits nothing in that time. The follower's flush
 * vouches for the entry that is missing, so the next one can be sent without it.
 *
 * <p>A leader sends nothing before its vote for itself is durable ({@link VoteSync}). While its
 * disk refuses that, each sender tries again: Ratis would not replace one that could not be made.
 */
public final class GrpcReplication implements RpcType {
  /** For Ratis, which makes it by its name. */
  public GrpcReplication() {}

  @Override
  public String name() {
    return GrpcReplication.class.getName();
  }

  @Override
  public GrpcFactory newFactory(Parameters parameters) {
    return new GrpcFactory(parameters) {
      @Override
      public LogAppender newLogAppender(
          RaftServer.Division server, LeaderState leader, FollowerInfo follower) {
        return new Appender(server, leader, follower);
      }
    };
  }

  private static final class Appender extends GrpcLogAppender {
    private static final Logger log = LoggerFactory.getLogger(GrpcReplication.class);
    private static final long RETRY_NANOS = Duration.ofMillis(100).toNanos();

    Appender(RaftServer.Division server, LeaderState leader, FollowerInfo follower) {
      super(server, leader, follower);
    }

    @Override
    public void run() throws IOException {
      for (boolean first = true; isRunning() && !syncVote(first); first = false) {
        LockSupport.parkNanos(RETRY_NANOS);
      }
      super.run();
    }

    private boolean syncVote(boolean first) {
      try {
        VoteSync.sync(getServer());
        return true;
      } catch (IOException e) {
        if (first) {
          log.warn("{} waits until the leader's vote is durable: {}", this, e.toString());
        }
        return false;
      }
    }

    /**
     * Ratis 3.3.0 ignores a later term of a follower that it does not count as caught up, even if
     * that is a voter. Such a follower refuses all entries and wins no pre-vote, so it would be cut
     * off until another server leads.
     */
    @Override
    public boolean onFollowerTerm(long term) {
      FollowerInfo follower = getFollower();
      if (term > getServer().getInfo().getCurrentTerm()
          && getServer().getRaftConf().getPeer(follower.getId()) != null) { // a voter
        try {
          Method catchUp = follower.getClass().getDeclaredMethod("catchUp");
          catchUp.setAccessible(true);
          catchUp.invoke(follower);
        } catch (ReflectiveOperationException e) {
          throw new LinkageError("Ratis is not of the release that this is written for", e);
        }
      }
      return super.onFollowerTerm(term);
    }

    @Override
    public @Nullable TermIndex shouldNotifyToInstallSnapshot() {
      TermIndex first = super.shouldNotifyToInstallSnapshot();
      FollowerInfo follower = getFollower();
      long next = follower.getNextIndex();
      // Before a follower has answered once, its snapshot index is 0, which says nothing of it.
      boolean continues =
          first != null
              && follower.hasAttemptedToInstallSnapshot()
              && next == first.getIndex()
              && next == getRaftLog().getStartIndex()
              && next == follower.getSnapshotIndex() + 1;
      return continues ? null : first;
    }
  }
}
