package io.tensorhold.server.raft.ratis;

import io.tensorhold.server.raft.snapshot.ApiAddress;
import java.io.IOException;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.Socket;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import org.apache.ratis.grpc.server.GrpcServices;
import org.apache.ratis.proto.RaftProtos.AppendEntriesRequestProto;
import org.apache.ratis.proto.RaftProtos.RaftGroupIdProto;
import org.apache.ratis.proto.RaftProtos.RaftRpcRequestProto;
import org.apache.ratis.proto.RaftProtos.RequestVoteRequestProto;
import org.apache.ratis.proto.RaftProtos.StartLeaderElectionRequestProto;
import org.apache.ratis.proto.RaftProtos.TermIndexProto;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeer;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.protocol.TermIndex;
import org.apache.ratis.thirdparty.io.grpc.Attributes;
import org.apache.ratis.thirdparty.io.grpc.ForwardingServerCallListener.SimpleForwardingServerCallListener;
import org.apache.ratis.thirdparty.io.grpc.Metadata;
import org.apache.ratis.thirdparty.io.grpc.ServerCall;
import org.apache.ratis.thirdparty.io.grpc.ServerCallHandler;
import org.apache.ratis.thirdparty.io.grpc.ServerInterceptor;
import org.apache.ratis.thirdparty.io.grpc.ServerTransportFilter;
import org.apache.ratis.thirdparty.io.grpc.StatusRuntimeException;
import org.apache.ratis.thirdparty.io.grpc.netty.NettyServerBuilder;
import org.apache.ratis.util.NetUtils;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Detects at once that the process of a leader has died, and starts the election of another.
 *
 * <p>Raft waits for an election timeout of some hundred milliseconds, and again whenever two
 * followers stood for election together. But the system closes the connections of a process that
 * dies, and both its ports then refuse new ones, which is proof: one port alone may be refused by a
 * firewall. The follower with the longest log stands for election then, so that votes are not
 * split. The timeout remains for a vote that is split all the same, and for a host or a network
 * that fails, which closes nothing.
 */
public final class LeaderFailureDetector extends ServerTransportFilter
    implements GrpcServices.Customizer, ServerInterceptor, AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(LeaderFailureDetector.class);
  private static final Attributes.Key<AtomicReference<RaftPeerId>> LEADER =
      Attributes.Key.create("leader");
  private static final int PROBES = 7;
  private static final int PROBE_TIMEOUT_MS = 500;
  private static final long FIRST_PAUSE_MS = 10;

  /** Delay from one follower with an equal log to the next; an election takes less. */
  private static final int DELAY_MS = 250;

  /** Time in which all connections of a dead process are found closed. */
  private static final long REPORT_NANOS = 10_000_000_000L;

  private final Map<RaftPeerId, Long> reported = new ConcurrentHashMap<>();
  private final RaftPeerId self;
  private final Supplier<@Nullable RaftServer> server;
  private volatile boolean closed;

  /**
   * A detector for the server with an id.
   *
   * @param server of Ratis; null before it has started
   */
  public LeaderFailureDetector(RaftPeerId self, Supplier<@Nullable RaftServer> server) {
    this.self = self;
    this.server = server;
  }

  @Override
  public NettyServerBuilder customize(
      NettyServerBuilder builder, EnumSet<GrpcServices.Type> types) {
    return types.contains(GrpcServices.Type.SERVER)
        ? builder.intercept(this).addTransportFilter(this)
        : builder;
  }

  @Override
  public Attributes transportReady(Attributes connection) {
    return connection.toBuilder().set(LEADER, new AtomicReference<>()).build();
  }

  @Override
  public <Q, A> ServerCall.Listener<Q> interceptCall(
      ServerCall<Q, A> call, Metadata headers, ServerCallHandler<Q, A> next) {
    return new SimpleForwardingServerCallListener<>(next.startCall(call, headers)) {
      private boolean known;

      @Override
      public void onMessage(Q message) {
        if (!known && message instanceof AppendEntriesRequestProto append) {
          known = true;
          AtomicReference<RaftPeerId> leader = call.getAttributes().get(LEADER);
          if (leader != null) {
            leader.set(RaftPeerId.valueOf(append.getServerRequest().getRequestorId()));
          }
        }
        super.onMessage(message);
      }
    };
  }

  /**
   * Checks whether the connection of a leader has ended.
   *
   * @param connection null if it ended before a message
   */
  @Override
  public void transportTerminated(@Nullable Attributes connection) {
    AtomicReference<RaftPeerId> leader = connection == null ? null : connection.get(LEADER);
    RaftPeerId lost = leader == null ? null : leader.get();
    RaftServer here = server.get();
    if (lost != null && here != null && !closed) {
      Thread.ofVirtual().name("leader-watch").start(() -> check(here, lost));
    }
  }

  /** Starts elections in the groups that the lost server led, if its process is dead. */
  private void check(RaftServer here, RaftPeerId lost) {
    for (RaftGroupId group : here.getGroupIds()) {
      RaftPeer leader = ledBy(here, group, lost);
      if (leader != null) {
        if (isDead(leader)) {
          report(lost);
          for (RaftGroupId each : here.getGroupIds()) {
            Thread.ofVirtual().name("leader-watch").start(() -> elect(here, each, lost));
          }
        }
        return;
      }
    }
  }

  /** Logs a death once, though the server may have had several connections. */
  private void report(RaftPeerId dead) {
    long now = System.nanoTime();
    Long before = reported.put(dead, now);
    if (before == null || now - before > REPORT_NANOS) {
      log.info("server {} is dead; its groups elect new leaders", dead);
    }
  }

  /**
   * Whether a server refuses connections to its Raft port, and to that of its API if it has one.
   */
  static boolean isDead(RaftPeer server) {
    String api = ApiAddress.of(server);
    return refusesConnections(server.getAddress()) && (api.isEmpty() || refusesConnections(api));
  }

  /** Probes an address at doubling intervals: its port may close a while after the connection. */
  private static boolean refusesConnections(String text) {
    InetSocketAddress address = NetUtils.createSocketAddr(text);
    for (int probe = 0; probe < PROBES; probe++) {
      try (Socket socket = new Socket(Proxy.NO_PROXY)) {
        Thread.sleep(probe == 0 ? 0 : FIRST_PAUSE_MS << (probe - 1));
        socket.connect(address, PROBE_TIMEOUT_MS);
      } catch (ConnectException refused) {
        return true;
      } catch (IOException unclear) {
        // A timeout, or a reset by a port that is closing: the next probe may tell.
      } catch (InterruptedException e) {
        return false;
      }
    }
    return false;
  }

  /** The lost server, if this server follows it in a group. */
  private static @Nullable RaftPeer ledBy(RaftServer here, RaftGroupId group, RaftPeerId lost) {
    try {
      RaftServer.Division division = here.getDivision(group);
      return division.getInfo().isFollower() && lost.equals(division.getInfo().getLeaderId())
          ? division.getRaftConf().getPeer(lost)
          : null;
    } catch (IOException notHeld) {
      return null;
    }
  }

  /**
   * Stands for election if no other member's log is longer: else it could not win. Servers with
   * equal logs take turns, in an order that differs between groups.
   */
  private void elect(RaftServer here, RaftGroupId group, RaftPeerId lost) {
    if (ledBy(here, group, lost) == null) {
      return;
    }
    try {
      RaftServer.Division division = here.getDivision(group);
      TermIndex last = division.getRaftLog().getLastEntryTermIndex();
      if (last == null || division.getRaftConf().getPeer(self) == null) {
        return; // a server without a log, or without a vote
      }
      List<String> equals = new ArrayList<>(List.of(self.toString()));
      for (RaftPeer peer : division.getRaftConf().getCurrentPeers()) {
        if (!peer.getId().equals(self) && !peer.getId().equals(lost)) {
          int longer = lastEntry(here, group, peer.getId(), last).compareTo(last);
          if (longer > 0) {
            return;
          }
          if (longer == 0) {
            equals.add(peer.getId().toString());
          }
        }
      }
      equals.sort(null);
      int first = Math.floorMod(group.hashCode(), equals.size());
      Thread.sleep(
          (long) Math.floorMod(equals.indexOf(self.toString()) - first, equals.size()) * DELAY_MS);
      if (ledBy(here, group, lost) != null && !closed) {
        log.debug("{}: its leader {} is dead, this server stands for election", group, lost);
        here.startLeaderElection(
            StartLeaderElectionRequestProto.newBuilder()
                .setServerRequest(request(group, lost, self))
                .setLeaderLastEntry(last.toProto())
                .build());
      }
    } catch (IOException | InterruptedException e) {
      log.info("{}: no election ahead of time: {}", group, e.toString());
    } catch (RuntimeException e) {
      log.warn("{}: no election ahead of time", group, e);
    }
  }

  /**
   * The last entry of another member's log; that of an unreachable one is the initial one. It is
   * part of the reply to every request for a vote. This one can't be granted, since it names an
   * empty log: a vote would renew the member's election timeout.
   */
  private TermIndex lastEntry(
      RaftServer here, RaftGroupId group, RaftPeerId member, TermIndex mine) {
    try {
      return TermIndex.valueOf(
          here.getServerRpc()
              .requestVote(
                  RequestVoteRequestProto.newBuilder()
                      .setServerRequest(request(group, self, member))
                      .setCandidateTerm(mine.getTerm())
                      .setCandidateLastEntry(TermIndexProto.getDefaultInstance())
                      .setPreVote(true)
                      .build())
              .getLastEntry());
    } catch (IOException | StatusRuntimeException unreachable) {
      return TermIndex.INITIAL_VALUE;
    }
  }

  private static RaftRpcRequestProto.Builder request(
      RaftGroupId group, RaftPeerId from, RaftPeerId to) {
    return RaftRpcRequestProto.newBuilder()
        .setRequestorId(from.toByteString())
        .setReplyId(to.toByteString())
        .setRaftGroupId(RaftGroupIdProto.newBuilder().setId(group.toByteString()));
  }

  @Override
  public void close() {
    closed = true;
  }
}
