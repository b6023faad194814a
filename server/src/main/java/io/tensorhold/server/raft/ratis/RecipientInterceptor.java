package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.base.DataFiles.GroupLog;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.util.Collection;
import java.util.EnumSet;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import java.util.function.Supplier;
import org.apache.ratis.grpc.server.GrpcServices;
import org.apache.ratis.proto.RaftProtos.AppendEntriesRequestProto;
import org.apache.ratis.proto.RaftProtos.InstallSnapshotRequestProto;
import org.apache.ratis.proto.RaftProtos.RaftPeerRole;
import org.apache.ratis.proto.RaftProtos.RaftRpcRequestProto;
import org.apache.ratis.proto.RaftProtos.RequestVoteRequestProto;
import org.apache.ratis.proto.RaftProtos.StartLeaderElectionRequestProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.DivisionInfo;
import org.apache.ratis.server.RaftConfiguration;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.thirdparty.io.grpc.ForwardingServerCallListener.SimpleForwardingServerCallListener;
import org.apache.ratis.thirdparty.io.grpc.Grpc;
import org.apache.ratis.thirdparty.io.grpc.Metadata;
import org.apache.ratis.thirdparty.io.grpc.ServerCall;
import org.apache.ratis.thirdparty.io.grpc.ServerCallHandler;
import org.apache.ratis.thirdparty.io.grpc.ServerInterceptor;
import org.apache.ratis.thirdparty.io.grpc.Status;
import org.apache.ratis.thirdparty.io.grpc.netty.NettyServerBuilder;
import org.apache.ratis.util.LifeCycle;
import org.apache.ratis.util.ProtoUtils;
import org.jspecify.annotations.Nullable;

/**
 * A gRPC interceptor that rejects Raft messages for another server, or for a group that has not
 * started here.
 *
 * <p>Ratis checks the group of a message, not its recipient. A server that has lost its disk comes
 * back under a new id, often at the same address. Without this check it would vote and acknowledge
 * in the name of the lost one, with an empty log.
 *
 * <p>Ratis also accepts messages while a group is starting. One that comes before the group has a
 * log marks a snapshot as being installed, and nothing removes the mark, so that the replica never
 * gets one. One that comes a moment later fails the start, and the group keeps its files locked.
 *
 * <p>A new member of a group is prepared to vote when it is asked to ({@link NewMemberVotes}).
 *
 * <p>A server that gets a replica again which it has deleted does not vote until it has its copy
 * ({@link FirstCopy}). A member that has missed both moves still counts it, and with its vote would
 * lead without what was committed since.
 *
 * <p>A follower with entries that the others have lost takes no further ones ({@link LostEntries}).
 *
 * <p>Ratis takes entries however many its log has. Those that a replica has no heap for, since its
 * flushes fail, are rejected.
 */
public final class RecipientInterceptor implements GrpcServices.Customizer, ServerInterceptor {
  private final RaftPeerId self;
  private final Supplier<@Nullable RaftServer> server;
  private final Predicate<RaftGroupId> ofCluster;
  private final Map<RaftGroupId, RaftServer.Division> started = new ConcurrentHashMap<>();
  private final CompletableFuture<Misaddressed> misaddressed = new CompletableFuture<>();

  /**
   * A message for a server of another cluster that the sender expects at this address.
   *
   * @param sender id of the server that sent it
   * @param host that it came from
   * @param recipient id of the server that it is for
   */
  public record Misaddressed(String sender, String host, String recipient) {}

  /**
   * An interceptor for the server with an id.
   *
   * @param server of Ratis; null before it has started
   * @param ofCluster whether a group is one of this server's cluster, held here or not
   */
  public RecipientInterceptor(
      RaftPeerId self, Supplier<@Nullable RaftServer> server, Predicate<RaftGroupId> ofCluster) {
    this.self = self;
    this.server = server;
    this.ofCluster = ofCluster;
  }

  @Override
  public NettyServerBuilder customize(
      NettyServerBuilder builder, EnumSet<GrpcServices.Type> types) {
    return types.contains(GrpcServices.Type.SERVER) ? builder.intercept(this) : builder;
  }

  @Override
  public <Q, A> ServerCall.Listener<Q> interceptCall(
      ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
    return new SimpleForwardingServerCallListener<>(next.startCall(call, headers)) {
      private boolean refused;
      private RaftServer.@Nullable Division first;

      // Replies keep their order, and a group that was closed may owe one for ever.
      private boolean isRestarted(RaftRpcRequestProto request) {
        RaftServer.Division now = started.get(ProtoUtils.toRaftGroupId(request.getRaftGroupId()));
        first = first == null ? now : first;
        return !Objects.equals(first, now);
      }

      @Override
      public void onMessage(Q message) {
        RaftRpcRequestProto request = header(message);
        String fault = request == null ? null : fault(request, call);
        if (fault == null && request != null && isRestarted(request)) {
          fault = "server " + self + " has restarted its replica of this group";
        }
        if (fault == null
            && message instanceof AppendEntriesRequestProto some
            && hasLostEntries(some)) {
          fault = "server " + self + " has entries that its leader has lost, and is repaired";
        }
        if (fault == null && message instanceof AppendEntriesRequestProto some && isFull(some)) {
          fault = "server " + self + " can't flush or apply its log of this group, which is full";
        }
        if (fault == null && message instanceof RequestVoteRequestProto vote && isBlank(vote)) {
          fault = "server " + self + " has left this group, and has no copy of it again yet";
        }
        if (fault == null) {
          if (message instanceof RequestVoteRequestProto) {
            letVote(request);
          }
          super.onMessage(withoutStaleMembers(message));
        } else if (!refused) {
          refused = true;
          call.close(Status.UNAVAILABLE.withDescription(fault), new Metadata());
          super.onCancel();
        }
      }

      @Override
      public void onHalfClose() {
        if (!refused) {
          super.onHalfClose();
        }
      }
    };
  }

  /**
   * Completes with the first message for a server of another cluster. Those of this cluster may
   * have had this address before: containers that are started again exchange theirs.
   */
  public CompletableFuture<Misaddressed> misaddressed() {
    return misaddressed;
  }

  private @Nullable String fault(RaftRpcRequestProto request, ServerCall<?, ?> call) {
    RaftGroupId group = ProtoUtils.toRaftGroupId(request.getRaftGroupId());
    if (!RaftPeerId.valueOf(request.getReplyId()).equals(self)) {
      if (!misaddressed.isDone() && !ofCluster.test(group)) {
        misaddressed.complete(
            new Misaddressed(
                request.getRequestorId().toStringUtf8(),
                host(call),
                request.getReplyId().toStringUtf8()));
      }
      return "this is server " + self + " now";
    }
    return hasStarted(group)
        ? null
        : "server " + self + " has not started its replica of this group";
  }

  private static String host(ServerCall<?, ?> call) {
    return call.getAttributes().get(Grpc.TRANSPORT_ATTR_REMOTE_ADDR)
            instanceof InetSocketAddress address
        ? address.getHostString()
        : "an unknown host";
  }

  /**
   * Whether Ratis has completed the start of a group. A member then runs. A server that is to
   * become one has a role, and runs only once the leader has told it so in messages, which must
   * pass.
   */
  private boolean hasStarted(RaftGroupId group) {
    try {
      RaftServer receiver = server.get();
      if (receiver == null) {
        return false;
      }
      RaftServer.Division division = receiver.getDivision(group);
      if (division.equals(started.get(group))) {
        return true;
      }
      DivisionInfo info = division.getInfo();
      if (info.getLifeCycleState() != LifeCycle.State.RUNNING
          && (startsAsMember(division.getRaftConf()) || info.getCurrentRole() == null)) {
        return false;
      }
      started.put(group, division);
      return true;
    } catch (IOException notHeld) {
      return false;
    }
  }

  /** Whether Ratis has this server run by itself: not if it only joins with the last change. */
  private boolean startsAsMember(RaftConfiguration members) {
    return isIn(members.getCurrentPeers(RaftPeerRole.LISTENER), self)
        || (isIn(members.getCurrentPeers(), self)
            && (members.getPreviousPeers().isEmpty() || isIn(members.getPreviousPeers(), self)));
  }

  private static boolean isIn(Collection<RaftPeer> peers, RaftPeerId id) {
    return peers.stream().anyMatch(peer -> peer.getId().equals(id));
  }

  private void letVote(RaftRpcRequestProto request) {
    try {
      NewMemberVotes.prepare(Objects.requireNonNull(server.get()), request);
    } catch (IOException | IllegalStateException notOpen) {
      // Ratis refuses the candidate, which asks again.
    }
  }

  /** Ratis takes over the members that a snapshot has, also from a leader that it refuses. */
  @SuppressWarnings("unchecked") // the message's own type
  private <Q> Q withoutStaleMembers(Q message) {
    if (message instanceof InstallSnapshotRequestProto install) {
      try {
        RaftServer.Division division =
            Objects.requireNonNull(server.get())
                .getDivision(ProtoUtils.toRaftGroupId(install.getServerRequest().getRaftGroupId()));
        if (install.getLeaderTerm() < division.getInfo().getCurrentTerm()) {
          return (Q) install.toBuilder().clearLastRaftConfigurationLogEntryProto().build();
        }
      } catch (IOException notHeld) {
        // Ratis refuses the message.
      }
    }
    return message;
  }

  /** Whether a vote is asked of a replica that has nothing in the place of a former one. */
  private boolean isBlank(RequestVoteRequestProto vote) {
    RaftServer.Division member =
        started.get(ProtoUtils.toRaftGroupId(vote.getServerRequest().getRaftGroupId()));
    return member != null
        && member.getRaftLog().getLastEntryTermIndex() == null
        && member.getStateMachine().getLatestSnapshot() == null
        && !Files.notExists(
            new GroupLog(member.getRaftStorage().getStorageDir().getRoot().toPath()).former());
  }

  /** Whether a message has entries, and the replica takes none. */
  private boolean isFull(AppendEntriesRequestProto append) {
    RaftServer.Division member =
        started.get(ProtoUtils.toRaftGroupId(append.getServerRequest().getRaftGroupId()));
    return append.getEntriesCount() > 0
        && member != null
        && member.getStateMachine() instanceof ShardStateMachine machine
        && machine.refusesEntries(member);
  }

  /** Whether a replica has entries that its leader lacks; it is repaired then. */
  private boolean hasLostEntries(AppendEntriesRequestProto append) {
    RaftServer.Division member =
        started.get(ProtoUtils.toRaftGroupId(append.getServerRequest().getRaftGroupId()));
    if (member != null && member.getStateMachine() instanceof ShardStateMachine machine) {
      String fault = LostEntries.find(member, machine, append);
      if (fault != null) {
        machine.markDamaged(fault);
        return true;
      }
    }
    return false;
  }

  private static @Nullable RaftRpcRequestProto header(Object message) {
    return switch (message) {
      case AppendEntriesRequestProto append -> append.getServerRequest();
      case InstallSnapshotRequestProto install -> install.getServerRequest();
      case RequestVoteRequestProto vote -> vote.getServerRequest();
      case StartLeaderElectionRequestProto start -> start.getServerRequest();
      default -> null;
    };
  }
}
