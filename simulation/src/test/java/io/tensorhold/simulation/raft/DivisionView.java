package io.tensorhold.simulation.raft;

import java.io.File;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.ratis.proto.RaftProtos.CommitInfoProto;
import org.apache.ratis.proto.RaftProtos.FollowerInfoProto;
import org.apache.ratis.proto.RaftProtos.LogEntryProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.proto.RaftProtos.RoleInfoProto;
import org.apache.ratis.proto.RaftProtos.ServerRpcProto;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupMemberId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.DivisionInfo;
import org.apache.ratis.server.RaftConfiguration;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.server.raftlog.RaftLog;
import org.apache.ratis.server.storage.RaftStorage;
import org.apache.ratis.server.storage.RaftStorageDirectory;
import org.apache.ratis.server.storage.RaftStorageMetadata;
import org.apache.ratis.server.storage.RaftStorageMetadataFile;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.util.LifeCycle;
import org.jspecify.annotations.Nullable;

/** A member of a group as Ratis's {@link RaftServer.Division} shows it. */
@SuppressWarnings("unused") // called through the interface
final class DivisionView {
  private final RaftMember member;
  private final RaftServer.Division division = Partial.of(RaftServer.Division.class, this);
  private final DivisionInfo info = Partial.of(DivisionInfo.class, new Facts());
  private final RaftLog log = Partial.of(RaftLog.class, new Log());

  DivisionView(RaftMember member) {
    this.member = member;
  }

  RaftServer.Division asDivision() {
    return division;
  }

  RaftStorage getRaftStorage() {
    return Partial.of(RaftStorage.class, new Storage(member));
  }

  private record Storage(RaftMember member) {
    RaftStorageDirectory getStorageDir() {
      return Partial.of(RaftStorageDirectory.class, new Directory(member.folder().toFile()));
    }

    RaftStorageMetadataFile getMetadataFile() {
      return Partial.of(RaftStorageMetadataFile.class, this);
    }

    /** A simulated member never fails to write its vote. */
    RaftStorageMetadata getMetadata() {
      return RaftStorageMetadata.valueOf(member.term(), member.votedFor());
    }
  }

  private record Directory(File root) {
    File getRoot() {
      return root;
    }
  }

  /** What a follower is told of its leader. */
  RoleInfoProto roleInfo(RaftPeerId leader) {
    return RoleInfoProto.newBuilder()
        .setRole(RaftPeerRole.FOLLOWER)
        .setFollowerInfo(
            FollowerInfoProto.newBuilder()
                .setLeaderInfo(
                    ServerRpcProto.newBuilder()
                        .setId(member.conf().peer(leader).getRaftPeerProto())))
        .build();
  }

  RaftGroupMemberId getMemberId() {
    return member.memberId();
  }

  RaftServer getRaftServer() {
    return member.server().asRaftServer();
  }

  StateMachine getStateMachine() {
    return member.machine();
  }

  DivisionInfo getInfo() {
    return info;
  }

  RaftConfiguration getRaftConf() {
    return Partial.of(
        RaftConfiguration.class, new Members(member.conf(), member.log().confIndex()));
  }

  RaftGroup getGroup() {
    return RaftGroup.valueOf(member.group(), member.conf().peers());
  }

  RaftLog getRaftLog() {
    return log;
  }

  Collection<CommitInfoProto> getCommitInfos() {
    List<CommitInfoProto> infos = new ArrayList<>();
    Leading leading = member.leading();
    for (var peer : member.conf().peers()) {
      infos.add(
          CommitInfoProto.newBuilder()
              .setServer(peer.getRaftPeerProto())
              .setCommitIndex(leading == null ? -1 : leading.match(peer.getId()))
              .build());
    }
    return infos;
  }

  void close() {
    member.close();
  }

  private record Members(Conf conf, long index) {
    Collection<RaftPeer> getCurrentPeers(RaftPeerRole role) {
      return role == RaftPeerRole.LISTENER ? conf.listeners() : conf.peers();
    }

    Collection<RaftPeer> getPreviousPeers(RaftPeerRole role) {
      return role == RaftPeerRole.LISTENER ? List.of() : conf.former();
    }

    @Nullable RaftPeer getPeer(RaftPeerId id, RaftPeerRole... roles) {
      for (RaftPeerRole role :
          roles.length == 0 ? new RaftPeerRole[] {RaftPeerRole.FOLLOWER} : roles) {
        for (RaftPeer peer : getCurrentPeers(role)) {
          if (peer.getId().equals(id)) {
            return peer;
          }
        }
      }
      return null;
    }

    long getLogEntryIndex() {
      return index;
    }
  }

  private final class Facts {
    RaftPeerRole getCurrentRole() {
      return member.role();
    }

    boolean isLeaderReady() {
      Leading leading = member.leading();
      return leading != null && leading.ready();
    }

    @Nullable RaftPeerId getLeaderId() {
      return member.leader();
    }

    LifeCycle.State getLifeCycleState() {
      return member.state();
    }

    /** Without what a member knows of its leader's last message. */
    RoleInfoProto getRoleInfoProto() {
      RoleInfoProto.Builder role = RoleInfoProto.newBuilder();
      Leading leading = member.leading();
      for (RaftPeer peer : member.conf().peers()) {
        if (leading != null && !peer.getId().equals(member.self())) {
          role.getLeaderInfoBuilder()
              .addFollowerInfoBuilder()
              .setId(peer.getRaftPeerProto())
              .setLastRpcElapsedTimeMs(leading.silenceNanos(peer.getId()) / 1_000_000);
        }
      }
      return role.build();
    }

    long[] getFollowerMatchIndices() {
      Leading leading = member.leading();
      return leading == null
          ? new long[0]
          : member.conf().peers().stream()
              .filter(peer -> !peer.getId().equals(member.self()))
              .mapToLong(peer -> leading.match(peer.getId()))
              .toArray();
    }

    long getCurrentTerm() {
      return member.term();
    }

    long getLastAppliedIndex() {
      return member.applied();
    }
  }

  private final class Log {
    long getStartIndex() {
      return member.files().first();
    }

    long getFlushIndex() {
      return member.log().flushed();
    }

    long getLastCommittedIndex() {
      return member.committed();
    }

    /** No entry is needed to write the members to their file: here it is never missing. */
    @Nullable LogEntryProto get(long index) {
      return null;
    }

    CompletableFuture<Long> purge(long suggested) {
      member.log().purge(suggested);
      return CompletableFuture.completedFuture(member.files().first() - 1);
    }

    long getNextIndex() {
      return member.files().last() + 1;
    }

    @Nullable TermIndex getLastEntryTermIndex() {
      long last = member.files().last();
      return last < 0 ? null : TermIndex.valueOf(member.log().termAt(last), last);
    }
  }
}
