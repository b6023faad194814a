package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.raft.log.Truncations;
import io.tensorhold.server.raft.statemachine.ReplicaStateMachine;
import io.tensorhold.server.raft.statemachine.ShardStateMachine;
import java.io.IOException;
import java.util.EnumSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import org.apache.ratis.grpc.server.GrpcServices;
import org.apache.ratis.proto.RaftProtos.AppendEntriesReplyProto;
import org.apache.ratis.proto.RaftProtos.AppendEntriesReplyProto.AppendResult;
import org.apache.ratis.proto.RaftProtos.RaftRpcReplyProto;
import org.apache.ratis.proto.RaftProtos.RequestVoteReplyProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.thirdparty.io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import org.apache.ratis.thirdparty.io.grpc.Metadata;
import org.apache.ratis.thirdparty.io.grpc.ServerCall;
import org.apache.ratis.thirdparty.io.grpc.ServerCallHandler;
import org.apache.ratis.thirdparty.io.grpc.ServerInterceptor;
import org.apache.ratis.thirdparty.io.grpc.Status;
import org.apache.ratis.thirdparty.io.grpc.netty.NettyServerBuilder;
import org.apache.ratis.util.ProtoUtils;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Makes votes, terms and entries durable before another server relies on them.
 *
 * <p>Ratis fsyncs the file that has them, renames it, and does not fsync the directory. After a
 * loss of power the former file could be back, and the server would vote a second time in the same
 * term: two leaders could then write different entries of one term and index. So the directory is
 * fsynced before a reply that grants a vote, or that has a new term, leaves this server. The vote
 * of a leader for itself is synced before it sends its first entry ({@link GrpcReplication}). A
 * term that Ratis could not write is written then ({@link TermRecovery}), or there is no reply.
 *
 * <p>Ratis writes no entry again that it has in memory, and acknowledges it at once when a leader
 * sends it again, even if its write has failed or goes on. Such a reply does not leave this server.
 */
public final class VoteSync implements GrpcServices.Customizer, ServerInterceptor {
  private static final Logger log = LoggerFactory.getLogger(VoteSync.class);

  /** What this server has on disk of its groups. */
  interface Directories {
    /** Makes a group's votes durable; the term that they are of. */
    long sync(RaftGroupId group) throws IOException;

    /** Another object once a replica was removed, and has returned with new files. */
    Object replica(RaftGroupId group) throws IOException;

    /** Index of the last entry that is as durable as acknowledged ones have to be. */
    long lastStored(RaftGroupId group) throws IOException;
  }

  private record RatisDirectories(Supplier<@Nullable RaftServer> server) implements Directories {
    private RaftServer.Division member(RaftGroupId group) throws IOException {
      RaftServer started = server.get();
      if (started == null) {
        throw new IOException("this server is starting");
      }
      return started.getDivision(group);
    }

    @Override
    public long sync(RaftGroupId group) throws IOException {
      return VoteSync.sync(member(group));
    }

    @Override
    public Object replica(RaftGroupId group) throws IOException {
      return member(group);
    }

    @Override
    public long lastStored(RaftGroupId group) throws IOException {
      RaftServer.Division member = member(group);
      if (member.getStateMachine() instanceof ReplicaStateMachine machine
          && machine.hasFailedLog()) {
        throw new IOException("the log could not be written");
      }
      long written =
          member.getStateMachine().data() instanceof Truncations truncations
              ? truncations.lastWritten(member.getRaftLog())
              : member.getRaftLog().getFlushIndex();
      if (member.getStateMachine() instanceof ShardStateMachine shard) {
        shard.beforeAcknowledging(written);
        shard.syncMembers(member, written);
      }
      return written;
    }
  }

  private final Directories directories;

  private record Synced(Object replica, long term) {}

  /** The last term of each group that is on disk. */
  private final Map<RaftGroupId, Synced> terms = new ConcurrentHashMap<>();

  /** The groups whose last sync has failed, which was logged. */
  private final Set<RaftGroupId> failing = ConcurrentHashMap.newKeySet();

  /**
   * For the groups of a server.
   *
   * @param server of Ratis; null before it has started
   */
  public VoteSync(Supplier<@Nullable RaftServer> server) {
    this(new RatisDirectories(server));
  }

  VoteSync(Directories directories) {
    this.directories = directories;
  }

  /**
   * Makes a member's votes durable.
   *
   * @return the term on disk, which may not be that of a candidate yet
   */
  static long sync(RaftServer.Division member) throws IOException {
    if (!member.getInfo().isCandidate()) { // which may be about to write it
      TermRecovery.write(member);
    }
    long written = member.getRaftStorage().getMetadataFile().getMetadata().getTerm();
    FileUtil.force(member.getRaftStorage().getStorageDir().getCurrentDir().toPath());
    return written;
  }

  @Override
  public NettyServerBuilder customize(
      NettyServerBuilder builder, EnumSet<GrpcServices.Type> types) {
    return types.contains(GrpcServices.Type.SERVER) ? builder.intercept(this) : builder;
  }

  @Override
  public <Q, A> ServerCall.Listener<Q> interceptCall(
      ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
    return next.startCall(
        new SimpleForwardingServerCall<>(call) {
          private boolean failed;

          @Override
          public void sendMessage(A message) {
            if (failed) {
              return;
            }
            try {
              beforeReply(message);
              super.sendMessage(message);
            } catch (IOException e) {
              // Ratis drops an exception here: a leader would wait for the replies of this stream.
              close(
                  Status.UNAVAILABLE.withDescription("not on disk: " + e.getMessage()),
                  new Metadata());
              failed = true;
            }
          }

          @Override
          public void close(Status status, Metadata trailers) {
            if (!failed) {
              super.close(status, trailers);
            }
          }
        },
        headers);
  }

  private void beforeReply(Object message) throws IOException {
    switch (message) {
      case RequestVoteReplyProto vote -> {
        boolean granted = vote.getServerReply().getSuccess();
        if (granted) { // so it was written after the last sync, maybe in the same term
          terms.remove(groupOf(vote.getServerReply()));
        }
        sync(vote.getServerReply(), vote.getTerm(), granted);
      }
      case AppendEntriesReplyProto append -> {
        requireStored(append);
        sync(append.getServerReply(), append.getTerm(), append.getResult() == AppendResult.SUCCESS);
      }
      default -> {} // promises nothing
    }
  }

  private void requireStored(AppendEntriesReplyProto reply) throws IOException {
    if (reply.getResult() == AppendResult.SUCCESS && reply.getMatchIndex() >= 0) {
      long stored = directories.lastStored(groupOf(reply.getServerReply()));
      if (reply.getMatchIndex() > stored) {
        throw new IOException(
            "the log ends at index %d, the leader has sent index %d"
                .formatted(stored, reply.getMatchIndex()));
      }
    }
  }

  private static RaftGroupId groupOf(RaftRpcReplyProto reply) {
    return ProtoUtils.toRaftGroupId(reply.getRaftGroupId());
  }

  private long syncAndReport(RaftGroupId group) throws IOException {
    try {
      long term = directories.sync(group);
      failing.remove(group);
      return term;
    } catch (IOException e) {
      if (failing.add(group)) {
        log.warn("{} gives no reply until its votes are durable: {}", group, e.toString());
      }
      throw e;
    }
  }

  /** Has the term of a reply on disk; without it, only one that promises nothing may be sent. */
  private void sync(RaftRpcReplyProto reply, long term, boolean promises) throws IOException {
    RaftGroupId group = groupOf(reply);
    Synced now = new Synced(directories.replica(group), term);
    if (!now.equals(terms.get(group))) {
      if (syncAndReport(group) >= term) {
        terms.put(group, now);
      } else if (promises) {
        throw new IOException("term %d is not written yet".formatted(term));
      }
    }
  }
}
