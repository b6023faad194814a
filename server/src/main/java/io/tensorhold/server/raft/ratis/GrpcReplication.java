package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import java.io.IOException;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.LongSupplier;
import org.apache.ratis.conf.Parameters;
import org.apache.ratis.grpc.GrpcFactory;
import org.apache.ratis.grpc.server.GrpcLogAppender;
import org.apache.ratis.proto.RaftProtos.AppendEntriesRequestProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.rpc.RpcType;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.leader.FollowerInfo;
import org.apache.ratis.server.leader.LeaderState;
import org.apache.ratis.server.leader.LogAppender;
import org.apache.ratis.server.leader.LogAppenderBase;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.raftlog.RaftLogIOException;
import org.apache.ratis.util.DataQueue;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Ratis' gRPC transport, with senders that outlast faults of disks.
 *
 * <p>A leader that can't read its log for a follower goes on with heartbeats, and tries again. If
 * that lasts, the follower fetches the database instead. Ratis would make one sender after another,
 * without a pause, each of which fails at the same entry.
 *
 * <p>While a follower fetches the database, its leader asks whether it is done ten times in an
 * election timeout. Ratis would ask without a pause, and for each question the follower writes and
 * syncs the file with the group's members.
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
    private static final long REREAD_NANOS = Duration.ofMillis(500).toNanos();

    private static final int BELIEVED_REFUSALS = 5;
    private static final int NOTIFICATIONS_PER_TIMEOUT = 10;

    /** A disk that is away for some seconds is not worth a copy of the database. */
    private static final long LASTING_NANOS = Duration.ofSeconds(15).toNanos();

    /**
     * Failures to read the entries from an index on.
     *
     * @param first time of the first, in {@link System#nanoTime}
     * @param last time of the last one
     */
    private record Unreadable(long index, long first, long last) {}

    /** Null if the last read has succeeded. Only the sender's thread uses it. */
    private @Nullable Unreadable unreadable;

    private final AppendWindow window;
    private final LostAcknowledgement lost = new LostAcknowledgement();
    private final MatchSearch search = new MatchSearch();

    /** See {@link FirstCopy#index}. */
    private final long firstCopy;

    /** The follower's next index by its last refused heartbeats, and how many of them said so. */
    private long refusedAt;

    private int refusals;

    /** The first call whose answer confirms the latest read, and the last one that was made. */
    private final AtomicLong wantedCall = new AtomicLong(-1);

    private volatile long lastCall = -1;

    /** When the follower may next be told to fetch the database, in {@link System#nanoTime}. */
    private long nextNotification = System.nanoTime();

    Appender(RaftServer.Division server, LeaderState leader, FollowerInfo follower) {
      super(server, leader, follower);
      // The follower is taken to have as much heap as this server, and as many shards.
      LongSupplier limit =
          server.getStateMachine() instanceof ShardStateMachine shard
              ? shard.heap()::messageBytes
              : () -> Long.MAX_VALUE;
      window = new AppendWindow(limit, this::hasPendingDataRequests, System::nanoTime);
      firstCopy = isMember() ? -1 : FirstCopy.index(server, follower.getId());
    }

    /**
     * Believes a follower that keeps saying that it has less than it acknowledged, as after a
     * restore. Ratis does so only when it has a new entry. A single such answer may just be late.
     *
     * <p>Does not believe one that has more than this log, as a former leader may. It would count
     * as caught up, and never be told again to use the copy that it is fetching.
     */
    @Override
    protected long getNextIndexForInconsistency(long requestFirstIndex, long replyNextIndex) {
      if (requestFirstIndex < 0 && replyNextIndex <= getFollower().getMatchIndex()) {
        refusals = replyNextIndex == refusedAt ? refusals + 1 : 1;
        refusedAt = replyNextIndex;
        if (refusals % BELIEVED_REFUSALS == 0) {
          return replyNextIndex;
        }
      }
      long next = super.getNextIndexForInconsistency(requestFirstIndex, replyNextIndex);
      return search.next(
          requestFirstIndex,
          Math.min(next, getRaftLog().getNextIndex()),
          getFollower().getMatchIndex(),
          getRaftLog().getStartIndex());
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
     * Has Ratis count a member as caught up, as a new leader does with all. Ratis 3.3.1 omits that
     * for a listener that it adds, also once it votes, and for a member whose sender it replaces.
     * It ignores a later term of such a follower. It waits for it in each change of members, and
     * sends it nothing more if the change is given up. Either cuts the follower off until the next
     * election.
     */
    private void admitMember() {
      FollowerInfo follower = getFollower();
      if (isMember() && getLeaderState().isFollowerBootstrapping(follower)) {
        synchronized (getServer()) { // Ratis checks the progress of new members under this lock
          try {
            Method catchUp = follower.getClass().getDeclaredMethod("catchUp");
            catchUp.setAccessible(true);
            catchUp.invoke(follower);
          } catch (ReflectiveOperationException e) {
            throw otherRelease(e);
          }
        }
      }
    }

    private boolean isMember() {
      return getServer()
              .getRaftConf()
              .getPeer(getFollowerId(), RaftPeerRole.FOLLOWER, RaftPeerRole.LISTENER)
          != null;
    }

    private static LinkageError otherRelease(ReflectiveOperationException e) {
      return new LinkageError("Ratis is not of the release that this is written for", e);
    }

    /** Ratis forgets a heartbeat that is asked for while it makes an earlier call. */
    @Override
    public void triggerHeartbeat() {
      wantedCall.accumulateAndGet(getCallId(), Math::max);
      notifyLogAppender();
    }

    @Override
    public long getHeartbeatWaitTimeMs() {
      return lastCall < wantedCall.get() ? 0 : super.getHeartbeatWaitTimeMs();
    }

    @Override
    public @Nullable AppendEntriesRequestProto newAppendEntriesRequest(
        long callId, boolean heartbeat) throws RaftLogIOException {
      AppendEntriesRequestProto request = nextRequest(callId, heartbeat);
      if (request != null) {
        lastCall = callId;
      }
      return request;
    }

    private @Nullable AppendEntriesRequestProto nextRequest(long callId, boolean heartbeat)
        throws RaftLogIOException {
      long next = getFollower().getNextIndex();
      if (!heartbeat && !pausesAt(next)) {
        try {
          AppendEntriesRequestProto request = super.newAppendEntriesRequest(callId, false);
          if (request != null && request.getEntriesCount() > 0) {
            unreadable = null;
            window.add(request.getSerializedSize());
          }
          return request;
        } catch (RaftLogIOException e) {
          failedAt(next, e);
        }
      }
      return heartbeat || getHeartbeatWaitTimeMs() <= 0
          ? super.newAppendEntriesRequest(callId, true)
          : null;
    }

    @Override
    public long getWaitTimeMs() {
      return pausesAt(getFollower().getNextIndex())
          ? getHeartbeatWaitTimeMs()
          : super.getWaitTimeMs();
    }

    private @Nullable Unreadable failuresAt(long index) {
      return unreadable != null && unreadable.index == index ? unreadable : null;
    }

    private boolean pausesAt(long index) {
      Unreadable failures = failuresAt(index);
      return window.isFull()
          || (failures != null && System.nanoTime() - failures.last < REREAD_NANOS);
    }

    private void failedAt(long index, RaftLogIOException failure) {
      try { // Ratis expects that it is empty, and leaves the entries in it that were read
        Field buffer = LogAppenderBase.class.getDeclaredField("buffer");
        buffer.setAccessible(true);
        ((DataQueue<?>) buffer.get(this)).clear();
      } catch (ReflectiveOperationException e) {
        throw otherRelease(e);
      }
      long now = System.nanoTime();
      Unreadable before = failuresAt(index);
      unreadable = new Unreadable(index, before == null ? now : before.first, now);
      if (before == null && isRunning()) {
        log.warn(
            "{} can't read the log from index {} on; if that lasts, the follower fetches the database: {}",
            this,
            index,
            failure.toString());
      }
    }

    /** Whether reads from an index on have failed for long, and the database can stand in. */
    private boolean needsCopy(long index) {
      Unreadable failures = failuresAt(index);
      return failures != null
          && failures.last - failures.first >= LASTING_NANOS
          && System.nanoTime() - failures.last < LASTING_NANOS // then it is tried again
          && index <= getServer().getInfo().getLastAppliedIndex();
    }

    @Override
    public @Nullable TermIndex shouldNotifyToInstallSnapshot() {
      admitMember();
      lost.recover(this);
      if (firstAfterCopy() == null) {
        return null;
      }
      while (isRunning() && nextNotification - System.nanoTime() > 0) {
        LockSupport.parkNanos(nextNotification - System.nanoTime());
      }
      long timeout = TimeUnit.MILLISECONDS.toNanos(getServer().properties().minRpcTimeoutMs());
      nextNotification = System.nanoTime() + timeout / NOTIFICATIONS_PER_TIMEOUT;
      return firstAfterCopy(); // the log may have been purged meanwhile
    }

    /** The entry that has to follow the follower's copy of the database; null if it needs none. */
    private @Nullable TermIndex firstAfterCopy() {
      TermIndex first = super.shouldNotifyToInstallSnapshot();
      FollowerInfo follower = getFollower();
      if (follower.getMatchIndex() < firstCopy && getRaftLog().getStartIndex() <= firstCopy) {
        return TermIndex.valueOf(getServer().getInfo().getCurrentTerm(), firstCopy + 1);
      }
      long next = follower.getNextIndex();
      if (first != null) {
        return first;
      }
      // Until a follower has answered, its snapshot index is 0, which Ratis takes for a flush.
      if (next == 1 && !follower.hasAttemptedToInstallSnapshot() && getPrevious(next) == null) {
        return getRaftLog().getTermIndex(next);
      }
      // A new copy has all applied entries, so also later ones that can't be read.
      return needsCopy(next)
          ? TermIndex.valueOf(getServer().getInfo().getCurrentTerm(), next + 1)
          : null;
    }
  }
}
