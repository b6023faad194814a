package io.tensorhold.server.raft;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.log.EntryMessage;
import io.tensorhold.server.raft.ratis.AtomicFiles;
import io.tensorhold.server.raft.ratis.CloseDeadlockBreaker;
import io.tensorhold.server.raft.ratis.LeaderFailureDetector;
import io.tensorhold.server.raft.ratis.ListenerPromotion;
import io.tensorhold.server.raft.ratis.LogFormatting;
import io.tensorhold.server.raft.ratis.LogPurger;
import io.tensorhold.server.raft.ratis.LogTruncation;
import io.tensorhold.server.raft.ratis.MemberFiles;
import io.tensorhold.server.raft.ratis.PauseMonitor;
import io.tensorhold.server.raft.ratis.ReadConfirmation;
import io.tensorhold.server.raft.ratis.RecipientInterceptor;
import io.tensorhold.server.raft.ratis.RecipientInterceptor.Misaddressed;
import io.tensorhold.server.raft.ratis.ReplayEviction;
import io.tensorhold.server.raft.ratis.SegmentMarking;
import io.tensorhold.server.raft.ratis.TermRecovery;
import io.tensorhold.server.raft.ratis.UnknownCandidates;
import io.tensorhold.server.raft.ratis.VoteSync;
import io.tensorhold.wire.channel.TlsIdentity;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Predicate;
import java.util.function.Supplier;
import org.apache.ratis.client.RaftClient;
import org.apache.ratis.conf.Parameters;
import org.apache.ratis.conf.RaftProperties;
import org.apache.ratis.grpc.GrpcConfigKeys;
import org.apache.ratis.grpc.GrpcTlsConfig;
import org.apache.ratis.grpc.server.GrpcServices;
import org.apache.ratis.proto.RaftProtos.RoleInfoProto;
import org.apache.ratis.protocol.ClientId;
import org.apache.ratis.protocol.Message;
import org.apache.ratis.protocol.RaftClientAsynchronousProtocol;
import org.apache.ratis.protocol.RaftClientReply;
import org.apache.ratis.protocol.RaftClientRequest;
import org.apache.ratis.protocol.RaftGroup;
import org.apache.ratis.protocol.RaftGroupId;
import org.apache.ratis.protocol.RaftPeerId;
import org.apache.ratis.protocol.exceptions.NotLeaderException;
import org.apache.ratis.retry.RetryPolicies;
import org.apache.ratis.server.DivisionInfo;
import org.apache.ratis.server.RaftServer;
import org.apache.ratis.server.storage.RaftStorage;
import org.apache.ratis.statemachine.StateMachine;
import org.apache.ratis.thirdparty.io.grpc.netty.NettyServerBuilder;
import org.apache.ratis.thirdparty.io.netty.handler.ssl.OpenSsl;
import org.apache.ratis.thirdparty.io.netty.handler.ssl.SslProvider;
import org.apache.ratis.util.Daemon;
import org.apache.ratis.util.LifeCycle;
import org.jspecify.annotations.Nullable;

/**
 * This server's part in all Raft groups of its cluster.
 *
 * <p>Requests are submitted in process: a client of Ratis stalls for seconds after a leader's
 * death, and our own clients find the leader themselves.
 */
final class RaftNode implements AutoCloseable {
  static final long ADMIN_TIMEOUT_MS = 30_000;

  /** Longer than a leader without a majority keeps its leadership. */
  private static final int REPLY_SECONDS = 60;

  /** A connection to the Raft port that does not speak gRPC is closed after this time. */
  private static final int HANDSHAKE_SECONDS = 10;

  /** Leaders send more often than this. What does not answer a ping is dead or was reset. */
  private static final int ALIVE_SECONDS = 10;

  private volatile @Nullable RaftServer server;
  private final RaftProperties properties;
  private final StateMachine.Registry machines;
  private final PendingWrites writes = new PendingWrites();
  private final RaftPeerId self;
  private final ClientId client = ClientId.randomId();
  private final AtomicLong calls = new AtomicLong();
  private final Parameters parameters = new Parameters();
  private final RecipientInterceptor recipients;
  private final LeaderFailureDetector detector;
  private final RaftGroups groups = new RaftGroups(this);
  private final LogPurger purger;
  private final TermRecovery terms = new TermRecovery(() -> server);
  private final Duration noLeader;
  private volatile boolean closing;

  RaftNode(
      RaftSettings settings,
      String serverId,
      InetSocketAddress listen,
      DataFiles files,
      long segmentHeap,
      StateMachine.Registry machines,
      Predicate<RaftGroupId> ofCluster,
      @Nullable TlsIdentity tls) {
    self = RaftPeerId.valueOf(serverId);
    this.properties = settings.properties(files, listen, segmentHeap);
    this.noLeader = settings.noLeader();
    this.purger = new LogPurger(() -> server, settings.keepEntries());
    this.machines = machines;
    AtomicFiles.correct();
    LogTruncation.correct();
    LogFormatting.correct();
    MemberFiles.correct();
    SegmentMarking.correct();
    ReadConfirmation.correct();
    UnknownCandidates.correct();
    ReplayEviction.correct(); // after those of the log
    ListenerPromotion.correct();
    recipients = new RecipientInterceptor(self, () -> server, ofCluster);
    detector = new LeaderFailureDetector(self, () -> server);
    List<GrpcServices.Customizer> parts =
        List.of(recipients, new VoteSync(() -> server), detector, RaftNode::limitConnections);
    GrpcConfigKeys.Server.setServicesCustomizer(
        parameters,
        (builder, types) -> {
          NettyServerBuilder customized = builder;
          for (GrpcServices.Customizer part : parts) {
            customized = part.customize(customized, types);
          }
          return customized;
        });
    if (tls != null) {
      GrpcConfigKeys.TLS.setConf(
          parameters,
          GrpcTlsConfig.newBuilder()
              .setKeyManager(tls.keyManager())
              .setTrustManager(tls.trustManager())
              .setMutualTls(true)
              .setSslProvider(OpenSsl.isAvailable() ? SslProvider.OPENSSL : SslProvider.JDK)
              .build());
    }
  }

  /**
   * Bounds the life of connections that say nothing, such as those of port monitors. gRPC keeps one
   * that was reset before its first byte until the next ping, by default for two hours.
   */
  private static NettyServerBuilder limitConnections(
      NettyServerBuilder builder, EnumSet<GrpcServices.Type> types) {
    return builder
        .handshakeTimeout(HANDSHAKE_SECONDS, TimeUnit.SECONDS)
        .keepAliveTime(ALIVE_SECONDS, TimeUnit.SECONDS)
        .keepAliveTimeout(2 * ALIVE_SECONDS, TimeUnit.SECONDS);
  }

  /** Starts the groups that are on disk, with state machines from the registry. */
  void start() throws IOException {
    RaftServer starting =
        RaftServer.newBuilder()
            .setServerId(self)
            .setProperties(properties)
            .setParameters(parameters)
            .setStateMachineRegistry(this::machineOf)
            .setOption(RaftStorage.StartupOption.RECOVER)
            .build();
    server = starting;
    starting.start();
    PauseMonitor.stop(starting);
    purger.start();
    terms.start();
  }

  /**
   * A group's state machine. If that fails before Ratis has finished adding the group, a log
   * statement there throws, and the group stays for good: it can't start, nor be added again.
   */
  private StateMachine machineOf(RaftGroupId group) {
    var _ = holds(group); // waits for the lock under which it is added
    return machines.apply(group);
  }

  RaftServer server() {
    RaftServer started = server;
    if (started == null) {
      throw new Refusal(Reason.UNAVAILABLE, "this server is starting");
    }
    return started;
  }

  /** Whether Ratis has closed itself, all groups together. Nothing restarts it in this process. */
  boolean hasEnded() {
    RaftServer started = server;
    return started != null && !closing && started.getLifeCycleState().isClosingOrClosed();
  }

  /** This server's part in a group, once it has started; null if it has none. */
  RaftServer.@Nullable Division division(RaftGroupId group) {
    RaftServer started = server;
    try {
      return started == null ? null : started.getDivision(group);
    } catch (IOException notHeld) {
      return null;
    }
  }

  /** This server's parts in those of the groups that it is in. */
  List<RaftServer.Division> divisions(Iterable<RaftGroupId> ids) {
    List<RaftServer.Division> held = new ArrayList<>();
    for (RaftGroupId id : ids) {
      RaftServer.Division division = division(id);
      if (division != null) {
        held.add(division);
      }
    }
    return held;
  }

  /** Completes with the first message that came for a server of another cluster. */
  CompletableFuture<Misaddressed> misaddressed() {
    return recipients.misaddressed();
  }

  RaftGroups groups() {
    return groups;
  }

  RaftPeerId self() {
    return self;
  }

  ClientId client() {
    return client;
  }

  long nextCall() {
    return calls.incrementAndGet();
  }

  /**
   * A client for requests to members on other servers. It tries once, for some seconds: by default
   * Ratis would retry forever, without a pause.
   */
  RaftClient clientOf(RaftGroup group) {
    return RaftClient.newBuilder()
        .setProperties(properties)
        .setParameters(parameters)
        .setRetryPolicy(RetryPolicies.noRetry())
        .setRaftGroup(group)
        .build();
  }

  boolean holds(RaftGroupId group) {
    RaftServer started = server;
    if (started != null) {
      for (RaftGroupId held : started.getGroupIds()) {
        if (held.equals(group)) {
          return true;
        }
      }
    }
    return false;
  }

  /** Purges the log up to the index that the group's state machine has on disk, soon. */
  void purgeLog(RaftGroupId group) {
    purger.request(group);
  }

  /** Appends an entry; completes when it is committed and applied here. */
  CompletableFuture<AppendResult> append(
      RaftGroupId group, Message entry, Supplier<Leadership> leadership) {
    return write(group, entry, leadership).thenApply(AppendResult::of);
  }

  /** The same, with the reply as the state machine made it. */
  CompletableFuture<RaftClientReply> write(
      RaftGroupId group, Message entry, Supplier<Leadership> leadership) {
    return writes
        .watch(submit(group, entry, RaftClientRequest.writeRequestType()), () -> leadership(group))
        .thenApply(
            reply -> {
              requireSuccess(reply, leadership);
              return reply;
            });
  }

  /** See {@link PendingWrites#sweep}; to be called periodically. */
  void failLostWrites() {
    writes.sweep();
  }

  /**
   * Completes once this server has applied all that was acknowledged before: a read index of the
   * leader, which may be this server.
   */
  CompletableFuture<Void> fence(RaftGroupId group, Supplier<Leadership> leadership) {
    if (isOnlyVoter(group)) {
      return CompletableFuture.completedFuture(null);
    }
    return detached(limited(submit(group, Message.EMPTY, RaftClientRequest.readRequestType())))
        .thenAccept(reply -> requireSuccess(reply, leadership));
  }

  /** Ratis confirms reads under a lock that further requests need, so callers go on elsewhere. */
  private static <T> CompletableFuture<T> detached(CompletableFuture<T> reply) {
    return reply.isDone()
        ? reply
        : reply.whenCompleteAsync(
            (_, _) -> {}, task -> Thread.ofVirtual().name("fence").start(task));
  }

  /** A reply that comes within a time, or fails; Ratis may still complete the request. */
  static <T> CompletableFuture<T> limited(CompletableFuture<T> reply) {
    return reply.isDone()
        ? reply
        : reply
            .copy()
            .orTimeout(REPLY_SECONDS, TimeUnit.SECONDS)
            .exceptionallyCompose(
                e ->
                    CompletableFuture.failedFuture(
                        e instanceof TimeoutException
                            ? new Refusal(
                                Reason.UNAVAILABLE,
                                "the log did not answer within %d s".formatted(REPLY_SECONDS))
                            : e));
  }

  /** Whether this server leads as the only voter, so that no other can have been elected. */
  private boolean isOnlyVoter(RaftGroupId group) {
    RaftServer.Division division = division(group);
    return division != null
        && division.getInfo().isLeader()
        && division.getInfo().isLeaderReady()
        && division.getRaftConf().getCurrentPeers().size() == 1
        && division.getRaftConf().getPreviousPeers().isEmpty();
  }

  private CompletableFuture<RaftClientReply> submit(
      RaftGroupId group, Message message, RaftClientRequest.Type type) {
    RaftClientRequest request =
        RaftClientRequest.newBuilder()
            .setClientId(client)
            .setServerId(self)
            .setGroupId(group)
            .setCallId(nextCall())
            .setMessage(message)
            .setType(type)
            .build();
    RaftServer started = server();
    try {
      return recipient(started, request)
          .submitClientRequestAsync(request)
          .exceptionallyCompose(e -> CompletableFuture.failedFuture(unavailable(e)));
    } catch (IOException | RuntimeException e) {
      return CompletableFuture.failedFuture(unavailable(e));
    }
  }

  /**
   * Ratis's server hands a request to a thread of its own, and waits for it. Pushes save those two
   * switches: they come in virtual threads, or in Ratis's own after the entry before them. Other
   * threads may be interrupted, upon which a group would close itself.
   */
  private static RaftClientAsynchronousProtocol recipient(
      RaftServer server, RaftClientRequest request) throws IOException {
    Thread caller = Thread.currentThread();
    boolean direct =
        request.getMessage() instanceof EntryMessage
            && (caller.isVirtual() || caller instanceof Daemon);
    return direct
            && server.getDivision(request.getRaftGroupId())
                instanceof RaftClientAsynchronousProtocol group
        ? group
        : server;
  }

  private static void requireSuccess(RaftClientReply reply, Supplier<Leadership> leadership) {
    if (reply.isSuccess()) {
      return;
    }
    Exception e = reply.getException();
    throw e instanceof NotLeaderException
        ? leadership.get().notLeader()
        : unavailable(e == null ? new IOException(reply.toString()) : e);
  }

  private static Refusal unavailable(Throwable e) {
    Throwable cause = e instanceof CompletionException && e.getCause() != null ? e.getCause() : e;
    return new Refusal(Reason.UNAVAILABLE, "the log can't take it now: " + cause.getMessage());
  }

  Leadership leadership(RaftGroupId group) {
    RaftServer.Division division = division(group);
    if (division == null) {
      return Leadership.NONE;
    }
    DivisionInfo info = division.getInfo();
    if (info.getLifeCycleState().isClosingOrClosed()) { // Ratis keeps its last role and leader
      return new Leadership(false, null, info.getCurrentTerm(), "starting");
    }
    RaftPeerId leader = info.getLeaderId();
    String role =
        info.isLeader()
            ? "leader"
            : info.isFollower()
                ? "follower"
                : info.isCandidate() ? "candidate" : info.isListener() ? "listener" : "starting";
    boolean leads = info.isLeader() && info.isLeaderReady();
    return new Leadership(leads, name(leader), info.getCurrentTerm(), role);
  }

  /** Milliseconds since this server became the leader of a group; 0 if it is not. */
  long millisLed(RaftGroupId group) {
    RaftServer.Division division = division(group);
    return division == null || !division.getInfo().isLeader()
        ? 0
        : division.getInfo().getRoleInfoProto().getRoleElapsedTimeMs();
  }

  /** Silence of a leader after which a group has none: an election would have taken less. */
  Duration noLeader() {
    return noLeader;
  }

  /**
   * Milliseconds since this server last heard from a group's leader. It begins anew when this
   * server stands for election, but then knows no leader.
   */
  long leaderSilence(RaftGroupId group) {
    RaftServer.Division division = division(group);
    if (division == null || division.getInfo().isLeader()) {
      return 0;
    }
    RoleInfoProto role = division.getInfo().getRoleInfoProto();
    return Math.max(
        role.getFollowerInfo().getLeaderInfo().getLastRpcElapsedTimeMs(),
        role.getCandidateInfo().getLastLeaderElapsedTimeMs());
  }

  /** Index of the last entry of a group that was applied here; −1 if the group is not here. */
  long appliedIndex(RaftGroupId group) {
    RaftServer.Division division = holds(group) ? division(group) : null;
    return division == null || isStarting(division) ? -1 : division.getInfo().getLastAppliedIndex();
  }

  /** Whether a group has no state machine yet, so that Ratis throws when it is asked for it. */
  private static boolean isStarting(RaftServer.Division division) {
    LifeCycle.State state = division.getInfo().getLifeCycleState();
    return state == LifeCycle.State.NEW || state == LifeCycle.State.STARTING;
  }

  private static @Nullable String name(@Nullable RaftPeerId id) {
    return id == null || id.toString().isEmpty() ? null : id.toString();
  }

  static void check(RaftClientReply reply) throws IOException {
    if (!reply.isSuccess()) {
      throw reply.getException() == null
          ? new IOException(reply.toString())
          : new IOException(reply.getException().getMessage(), reply.getException());
    }
  }

  @Override
  public void close() throws IOException {
    closing = true;
    detector.close();
    purger.close();
    terms.close();
    RaftServer started = server;
    if (started != null) {
      CloseDeadlockBreaker.run(
          divisions(started.getGroupIds()),
          () -> {
            started.close();
            return started;
          });
    }
  }
}
