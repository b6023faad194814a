package io.tensorhold.server.raft.ratis;

import java.io.IOException;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import org.apache.ratis.proto.RaftProtos.AppendEntriesRequestProto;
import org.apache.ratis.proto.RaftProtos.RaftRpcRequestProto;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.DivisionInfo;
import org.apache.ratis.server.RaftConfiguration;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.impl.ConfigurationManager;
import org.apache.ratis.server.impl.ServerImplUtils;
import org.apache.ratis.util.LifeCycle;
import org.apache.ratis.util.ProtoUtils;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Lets new members of a group vote before their logs say that they are members.
 *
 * <p>In Raft a server votes for any candidate whose log is as complete as its own. In Ratis it also
 * has to have been told by the leader that it runs, must not be a listener, and must find the
 * candidate in the last configuration of its own log. A group that grows from one member to three
 * needs the vote of a new member if its leader fails. If that happened just after the change, when
 * only the other new member had all of it, the group would have no leader until the former one is
 * back.
 *
 * <p>Candidates ask the voters of their own configurations alone. So a request for a vote tells a
 * server that it is one, and who the candidate is. It votes then, and does not stand for election
 * itself: only its log can make it a candidate.
 */
final class NewMemberVotes {
  private static final Logger log = LoggerFactory.getLogger(NewMemberVotes.class);

  private NewMemberVotes() {}

  /** Prepares a server for a request for its vote, if it is a new member. */
  static void prepare(RaftServer server, RaftRpcRequestProto request) throws IOException {
    RaftServer.Division division =
        server.getDivision(ProtoUtils.toRaftGroupId(request.getRaftGroupId()));
    RaftPeerId candidate = RaftPeerId.valueOf(request.getRequestorId());
    DivisionInfo info = division.getInfo();
    boolean starts = info.getLifeCycleState() == LifeCycle.State.STARTING;
    boolean listens = info.isListener();
    RaftConfiguration known;
    List<RaftPeer> voters;
    RaftConfiguration asFollower = null;
    long next;
    synchronized (division) { // Ratis changes its configuration under this lock
      known = division.getRaftConf();
      voters = new ArrayList<>(known.getCurrentPeers());
      next = division.getRaftLog().getNextIndex();
      boolean isMember = contains(voters, division.getId());
      boolean knowsCandidate = contains(voters, candidate);
      if (isMember && !listens && !(starts && knowsCandidate)) {
        return;
      }
      if (!knowsCandidate) {
        voters.add(RaftPeer.newBuilder().setId(candidate).build());
      }
      if (listens) { // it becomes a follower only if it is a voter for certain
        List<RaftPeer> all = new ArrayList<>(voters);
        if (!isMember) {
          all.add(division.getPeer());
        }
        asFollower = members(next, all, List.of());
        set(division, asFollower);
      } else if (!knowsCandidate) {
        set(division, members(next, voters, known.getPreviousPeers()));
      }
    }
    if (starts || listens) {
      sendHeartbeat(server, request, info);
    }
    synchronized (division) {
      if (asFollower != null && division.getRaftConf().equals(asFollower)) {
        set(division, members(next + 1, voters, known.getPreviousPeers()));
      }
    }
  }

  private static boolean contains(Collection<RaftPeer> peers, RaftPeerId id) {
    return peers.stream().anyMatch(peer -> peer.getId().equals(id));
  }

  /** The leader's next message, as far as a new member needs it: it runs, and is a follower. */
  private static void sendHeartbeat(
      RaftServer server, RaftRpcRequestProto request, DivisionInfo info) throws IOException {
    RaftRpcRequestProto.Builder header = request.toBuilder();
    if (info.getLeaderId() != null) {
      header.setRequestorId(info.getLeaderId().toByteString());
    }
    var _ =
        server.appendEntries(
            AppendEntriesRequestProto.newBuilder()
                .setServerRequest(header)
                .setLeaderTerm(info.getCurrentTerm())
                .build());
  }

  private static RaftConfiguration members(
      long index, List<RaftPeer> voters, Collection<RaftPeer> former) {
    return ServerImplUtils.newRaftConfiguration(
        voters, List.of(), index, List.copyOf(former), List.of());
  }

  /**
   * Sets the members of a group in memory, as an entry with their index would. The next entry that
   * a leader sends undoes it.
   */
  private static void set(RaftServer.Division division, RaftConfiguration members) {
    try {
      Object state = field(division, "state");
      Method add =
          ConfigurationManager.class.getDeclaredMethod("addConfiguration", RaftConfiguration.class);
      add.setAccessible(true);
      add.invoke(field(state, "configurationManager"), members);
    } catch (ReflectiveOperationException e) {
      log.warn("{} can't vote before its log says so", division.getMemberId(), e);
    }
  }

  /** A private field of an object of Ratis, which has no method for it. */
  static Object field(Object of, String name) throws ReflectiveOperationException {
    Field field = of.getClass().getDeclaredField(name);
    field.setAccessible(true);
    return field.get(of);
  }
}
