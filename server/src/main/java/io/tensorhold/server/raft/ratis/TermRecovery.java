package io.tensorhold.server.raft.ratis;

import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.apache.ratis.proto.RaftProtos.RaftRpcRequestProto;
import org.apache.ratis.proto.RaftProtos.RequestVoteRequestProto;
import org.apache.ratis.proto.RaftProtos.TermIndexProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.storage.RaftStorageMetadata;
import org.apache.ratis.util.ProtoUtils;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Writes terms that Ratis could not write, for example because the disk was full.
 *
 * <p>Ratis 3.3.1 tries once, and goes on with the term that it has in memory. A follower would then
 * acknowledge entries of a term that it forgets in a restart, after which it would take entries of
 * an earlier leader in their place: {@link VoteSync} has the term written first. A candidate ends
 * its election and begins no other, so that a group whose members all had full disks would never
 * have a leader again: it is made a follower once there is space, and stands again.
 */
public final class TermRecovery implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(TermRecovery.class);
  private static final long PERIOD_MILLIS = 1000;

  private final Supplier<@Nullable RaftServer> server;

  /** Terms that candidates had not written at the last check: they may have been about to. */
  private final Map<RaftGroupId, Long> unwritten = new HashMap<>();

  private final ScheduledExecutorService loop =
      Executors.newSingleThreadScheduledExecutor(
          Thread.ofPlatform().name("term-recovery").daemon().factory());

  /**
   * Recovery that is not started.
   *
   * @param server of Ratis; null before it has started
   */
  public TermRecovery(Supplier<@Nullable RaftServer> server) {
    this.server = server;
  }

  /** Starts to look for candidates without an election periodically. */
  public void start() {
    var _ =
        loop.scheduleWithFixedDelay(
            this::check, PERIOD_MILLIS, PERIOD_MILLIS, TimeUnit.MILLISECONDS);
  }

  private void check() {
    RaftServer started = server.get();
    if (started != null) {
      for (RaftGroupId group : started.getGroupIds()) {
        try {
          check(group, started.getDivision(group));
        } catch (IOException | RuntimeException e) {
          log.debug("{} has no election yet: {}", group, e.toString());
        }
      }
    }
  }

  private void check(RaftGroupId group, RaftServer.Division member) throws IOException {
    long term = member.getInfo().getCurrentTerm();
    if (!member.getInfo().isCandidate() || isWritten(member)) {
      unwritten.remove(group);
    } else if (Long.valueOf(term).equals(unwritten.put(group, term))) {
      synchronized (member) {
        if (!member.getInfo().isCandidate() || member.getInfo().getCurrentTerm() != term) {
          return;
        }
        persist(member);
      }
      endTerm(member);
    }
  }

  private static boolean isWritten(RaftServer.Division member) throws IOException {
    return member.getRaftStorage().getMetadataFile().getMetadata().getTerm()
        >= member.getInfo().getCurrentTerm();
  }

  /** Writes the term of a member, unless it is on disk, or is a candidate's, which writes it. */
  static void write(RaftServer.Division member) throws IOException {
    if (!isWritten(member)) {
      synchronized (member) { // Ratis needs the lock to make a candidate of it
        if (!member.getInfo().isCandidate()) {
          persist(member);
        }
      }
    }
  }

  /**
   * Writes a member's term, with the member locked. The vote in that term is given to the member
   * itself: no other server has got it, since Ratis writes a vote before it replies, and none will
   * get it after a restart.
   *
   * <p>The lock does not stop an election that is just being ended: if that has written a later
   * term meanwhile, the later one is written again.
   */
  private static void persist(RaftServer.Division member) throws IOException {
    while (!isWritten(member)) {
      member
          .getRaftStorage()
          .getMetadataFile()
          .persist(RaftStorageMetadata.valueOf(member.getInfo().getCurrentTerm(), member.getId()));
    }
  }

  /**
   * Makes a member a follower in the next term, by a request for its vote in its own name. One that
   * has entries does not grant it, since the request names an empty log.
   */
  public static void endTerm(RaftServer.Division member) throws IOException {
    var _ =
        member
            .getRaftServer()
            .requestVote(
                RequestVoteRequestProto.newBuilder()
                    .setServerRequest(
                        RaftRpcRequestProto.newBuilder()
                            .setRequestorId(member.getId().toByteString())
                            .setReplyId(member.getId().toByteString())
                            .setRaftGroupId(
                                ProtoUtils.toRaftGroupIdProtoBuilder(
                                    member.getMemberId().getGroupId())))
                    .setCandidateTerm(member.getInfo().getCurrentTerm() + 1)
                    .setCandidateLastEntry(TermIndexProto.getDefaultInstance())
                    .build());
  }

  @Override
  public void close() {
    loop.shutdownNow();
  }
}
