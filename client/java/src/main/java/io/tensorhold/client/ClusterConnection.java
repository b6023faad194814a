package io.tensorhold.client;

import io.grpc.Channel;
import io.grpc.ManagedChannel;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.AbstractStub;
import io.tensorhold.client.internal.AnswerGate;
import io.tensorhold.client.internal.ServerConnection;
import io.tensorhold.proto.v1.AccessGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.GetClusterMapRequest;
import io.tensorhold.proto.v1.HeartbeatRequest;
import io.tensorhold.proto.v1.PullHeader;
import io.tensorhold.proto.v1.PullRequest;
import io.tensorhold.proto.v1.PullRowsHeader;
import io.tensorhold.proto.v1.PullRowsRequest;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.wire.channel.TlsIdentity;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/**
 * The connections to the servers of a cluster, and its map: which server leads which shard. Calls
 * follow a leader that moves. Thread-safe.
 */
final class ClusterConnection implements AutoCloseable {
  private static final Duration ATTEMPT = Duration.ofSeconds(5);
  private static final Duration SEAL = Duration.ofSeconds(20);
  private static final int ANSWER_SECONDS = 60;

  /** How long servers hold a call that waits for a change, in nanoseconds. */
  private static final long HELD = Duration.ofSeconds(5).toNanos();

  /** Attempts with short pauses: enough for an election, or for a server to restart. */
  private static final int QUICK_ATTEMPTS = 50;

  private final ClientOptions options;
  private final long deadlineNanos;
  private final @Nullable TlsIdentity tls;
  private final Map<String, ServerConnection> servers = new ConcurrentHashMap<>();
  private final Map<String, PullStream<PullRequest, PullHeader>> blockPulls =
      new ConcurrentHashMap<>();
  private final Map<String, PullStream<PullRowsRequest, PullRowsHeader>> rowPulls =
      new ConcurrentHashMap<>();
  private final ReplicaChoice replicas = new ReplicaChoice();
  private final UnsavedPushes unsaved = new UnsavedPushes();
  private final Overflows overflows = new Overflows();
  private final ExecutorService executor = Executors.newVirtualThreadPerTaskExecutor();
  private final LoadLeases loads = new LoadLeases(this);
  private final Map<TableFollowers.Key, TableFollowers> followers = new ConcurrentHashMap<>();
  private final CachedMap map;
  private volatile boolean closed;

  ClusterConnection(ClientOptions options) {
    this.options = options;
    this.deadlineNanos = options.deadline().toNanos();
    this.tls = TlsIdentity.ofClient(options.tls());
    this.map = new CachedMap(options.servers(), this::server, executor);
  }

  ClientOptions options() {
    return options;
  }

  /** Chooses the replicas for pulls that may be stale. */
  ReplicaChoice replicas() {
    return replicas;
  }

  /** What sessions have pushed to CHECKPOINTED models since the last checkpoint. */
  UnsavedPushes unsaved() {
    return unsaved;
  }

  Overflows overflows() {
    return overflows;
  }

  /** The leases on the names of models that this client is loading. */
  LoadLeases loads() {
    return loads;
  }

  /** Copies of tables for serving, by what they follow. */
  Map<TableFollowers.Key, TableFollowers> followers() {
    return followers;
  }

  /** Virtual threads, for work that may block. */
  Executor executor() {
    return executor;
  }

  /** Runs a task on a virtual thread; false if the connection is closed. */
  boolean execute(Runnable task) {
    try {
      executor.execute(task);
      return true;
    } catch (RejectedExecutionException closing) {
      return false;
    }
  }

  /** Runs a task on a virtual thread, or on this one if the connection is closed. */
  void later(Runnable task) {
    if (!execute(task)) {
      task.run();
    }
  }

  /** Ends overdue pulls, and cuts connections that do not release callers' memory. */
  void sweep() {
    blockPulls.values().forEach(PullStream::sweep);
    rowPulls.values().forEach(PullStream::sweep);
    servers.values().forEach(ServerConnection::sweep);
  }

  /** When an operation that begins now has to end, by the clock of {@link System#nanoTime}. */
  long deadlineNanos() {
    return System.nanoTime() + deadlineNanos;
  }

  /** The connection to a server. */
  ServerConnection server(String address) {
    ServerConnection known = servers.get(address);
    return known != null ? known : servers.computeIfAbsent(address, this::connect);
  }

  private ServerConnection connect(String address) {
    int colon = address.lastIndexOf(':');
    try {
      if (colon > 0) {
        String host = address.substring(0, colon);
        if (host.startsWith("[") && host.endsWith("]")) {
          host = host.substring(1, host.length() - 1);
        }
        int port = Integer.parseInt(address.substring(colon + 1));
        return new ServerConnection(address, host, port, tls, options.token());
      }
    } catch (IllegalArgumentException e) {
      // No number, or no host name: refused below.
    }
    throw new TensorholdException(
        "REQUEST_INVALID",
        "server: value=\"%s\" allowed=HOST:PORT, with a host name of letters, digits, - and ."
            .formatted(address));
  }

  /** Addresses of the servers that are reached over Unix domain sockets now. */
  Set<String> localServers() {
    Set<String> local = new TreeSet<>();
    servers.forEach(
        (address, server) -> {
          if (server.isLocal()) {
            local.add(address);
          }
        });
    return local;
  }

  /** The stream for pulls of blocks from a server. */
  PullStream<PullRequest, PullHeader> blockPulls(String address) {
    return blockPulls.computeIfAbsent(
        address, one -> new PullStream<>(this, server(one), PullStream.BLOCKS));
  }

  /** The stream for pulls of rows from a server. */
  PullStream<PullRowsRequest, PullRowsHeader> rowPulls(String address) {
    return rowPulls.computeIfAbsent(
        address, one -> new PullStream<>(this, server(one), PullStream.ROWS));
  }

  /** The cache of the cluster's map. */
  CachedMap cachedMap() {
    return map;
  }

  /** The cached map. */
  ClusterMap map() {
    ClusterMap known = map.get();
    return known != null ? known : wholeMap();
  }

  /** Queries the map from all servers that answer in two seconds. */
  ClusterMap wholeMap() {
    return query(deadlineNanos(), Duration.ofSeconds(CachedMap.DEADLINE_SECONDS));
  }

  /**
   * Queries the map again, to find new leaders.
   *
   * @throws TensorholdException if no server answers before the deadline
   */
  ClusterMap refresh(long deadline) {
    return query(deadline, CachedMap.REMAINING);
  }

  private ClusterMap query(long deadline, Duration remaining) {
    TensorholdException failure = null;
    boolean hungUp = false; // as a server with TLS does; some attempts see a reset instead
    for (int attempt = 0; ; attempt++) {
      try {
        return map.query(remaining, deadline);
      } catch (TensorholdException e) {
        if (failure == null || System.nanoTime() - deadline < 0) {
          failure = e; // an attempt that the deadline cuts short says less than the one before
        }
        hungUp |= String.valueOf(e.getMessage()).startsWith("Network closed");
      }
      if (map.get() == null ? CachedMap.lasts(failure) : failure.kind() == Reason.Kind.TLS) {
        throw failure;
      }
      if (!pause(attempt, deadline)) {
        String hint =
            tls == null && hungUp
                ? "; if it uses TLS, name the authority of its certificate: --tls-ca,"
                    + " TENSORHOLD_TLS_CA"
                : "; is one running there? `tensorhold server` starts one";
        throw new TensorholdException(
            "UNAVAILABLE",
            "no server of the cluster answers (%s): %s%s"
                .formatted(String.join(", ", map.addresses()), failure.getMessage(), hint));
      }
    }
  }

  /** The server that leads a shard; null if none is known to. */
  @Nullable ServerConnection leader(int shard) {
    ClusterMap known = map();
    String address = CachedMap.address(known, known.getShards(shard).getLeader());
    return address == null ? null : server(address);
  }

  /**
   * Calls a function for several keys at once, each on a virtual thread; the results in the order
   * of the keys, without those that failed.
   */
  <K, T> Map<K, T> callAll(Collection<K> keys, Function<K, T> call) {
    Map<K, CompletableFuture<T>> calls = new LinkedHashMap<>();
    Map<K, T> results = new LinkedHashMap<>();
    try {
      keys.forEach(
          key ->
              calls.put(
                  key,
                  CompletableFuture.supplyAsync(
                      AnswerGate.inherited(() -> call.apply(key)), executor)));
    } catch (RejectedExecutionException closing) {
      return results;
    }
    calls.forEach(
        (key, result) -> {
          T value = result.exceptionally(failure -> null).join();
          if (value != null) {
            results.put(key, value);
          }
        });
    return results;
  }

  /**
   * Calls all servers at once; the answers by server id, without those that failed.
   *
   * @throws TensorholdException if one refuses this client
   */
  <T> Map<String, T> callServers(Function<ClusterGrpc.ClusterBlockingStub, T> call) {
    Map<String, T> answers = new TreeMap<>();
    long deadline = deadlineNanos();
    AtomicReference<@Nullable TensorholdException> refused = new AtomicReference<>();
    callAll(
            wholeMap().getServersList(),
            server -> {
              var stub = ClusterGrpc.newBlockingStub(server(server.getAddress()).channel());
              var _ = // so that a server that can't be reached does not take the long deadline
                  within(stub, ATTEMPT, deadline)
                      .getClusterMap(GetClusterMapRequest.getDefaultInstance());
              try {
                return call.apply(stub.withDeadlineAfter(ANSWER_SECONDS, TimeUnit.SECONDS));
              } catch (StatusRuntimeException e) {
                Status.Code code = e.getStatus().getCode();
                if (code == Status.Code.UNAUTHENTICATED || code == Status.Code.PERMISSION_DENIED) {
                  refused.set(TensorholdException.of(e));
                }
                throw e;
              }
            })
        .forEach((server, answer) -> answers.put(server.getId(), answer));
    TensorholdException why = refused.get();
    if (why != null) {
      throw why;
    }
    return answers;
  }

  /**
   * Calls one server, once.
   *
   * @throws TensorholdException if it refuses, does not answer, or no server has the id
   */
  <T> T callServer(String id, Function<ClusterGrpc.ClusterBlockingStub, T> call) {
    String address = CachedMap.address(wholeMap(), id);
    if (address == null) {
      throw new TensorholdException(
          "REQUEST_INVALID",
          "server: value=\"%s\" allowed=an id of `tensorhold status`".formatted(id));
    }
    try {
      return call.apply(
          ClusterGrpc.newBlockingStub(server(address).channel())
              .withDeadlineAfter(ANSWER_SECONDS, TimeUnit.SECONDS));
    } catch (StatusRuntimeException e) {
      throw TensorholdException.of(e);
    }
  }

  /** Calls the leader of a shard, whichever server it is, until it answers or time is up. */
  <T> T shardLeader(int shard, Function<ManagedChannel, T> call) {
    return leader("shard " + shard, map -> map.getShards(shard).getLeader(), deadlineNanos(), call);
  }

  /** As {@link #shardLeader(int, Function)}, by a stub whose calls may take so long each. */
  <S extends AbstractStub<S>, T> T shardLeader(
      int shard, Function<Channel, S> service, Duration deadline, Function<S, T> call) {
    return shardLeader(
        shard,
        channel ->
            call.apply(
                service
                    .apply(channel)
                    .withDeadlineAfter(deadline.toNanos(), TimeUnit.NANOSECONDS)));
  }

  /** Calls the catalog's leader, whichever server it is, until it answers or time is up. */
  <T> T catalog(Function<CatalogGrpc.CatalogBlockingStub, T> call) {
    return catalogLeader(CatalogGrpc::newBlockingStub, ATTEMPT, deadlineNanos(), call);
  }

  /** As {@link #catalog}; without a leader, any server may answer from its own copy. */
  <T> T readCatalog(Function<CatalogGrpc.CatalogBlockingStub, T> call) {
    return readCatalog(CatalogGrpc::newBlockingStub, call);
  }

  /** The same for another service. */
  <S extends AbstractStub<S>, T> T readCatalog(Function<Channel, S> service, Function<S, T> call) {
    var _ = map.recent(); // a leader that has stopped since would be waited for
    return catalogLeader(
        map -> map.getCatalogLeader().isEmpty() ? map.getAnsweredBy() : map.getCatalogLeader(),
        service,
        ATTEMPT,
        deadlineNanos(),
        call);
  }

  /** As {@link #catalog}, for the Training service. */
  <T> T training(long deadline, Function<TrainingGrpc.TrainingBlockingStub, T> call) {
    return catalogLeader(TrainingGrpc::newBlockingStub, ATTEMPT, deadline, call);
  }

  /** Sends a heartbeat, in attempts that take no longer than this, or than others do. */
  void heartbeat(HeartbeatRequest request, Duration attempt) {
    Duration most = attempt.compareTo(ATTEMPT) < 0 ? attempt : ATTEMPT;
    long deadline = deadlineNanos();
    var _ =
        leader(
            "the catalog",
            ClusterMap::getCatalogLeader,
            deadline,
            ServerConnection::heartbeatChannel,
            channel ->
                within(TrainingGrpc.newBlockingStub(channel), most, deadline).heartbeat(request));
  }

  /** As {@link #catalog}, for the Versions service; sealing a version may take a while. */
  <T> T versions(Function<VersionsGrpc.VersionsBlockingStub, T> call) {
    return catalogLeader(VersionsGrpc::newBlockingStub, SEAL, deadlineNanos(), call);
  }

  /** As {@link #versions}, for a call that is held until something changes. */
  <T> T awaitVersions(Function<VersionsGrpc.VersionsBlockingStub, T> call) {
    return catalogLeader(VersionsGrpc::newBlockingStub, SEAL, deadlineNanos() + HELD, call);
  }

  /** As {@link #catalog}, for what the catalog's leader answers of the Cluster service. */
  <T> T cluster(Function<ClusterGrpc.ClusterBlockingStub, T> call) {
    return catalogLeader(ClusterGrpc::newBlockingStub, ATTEMPT, deadlineNanos(), call);
  }

  /** As {@link #catalog}, for the Access service. */
  <T> T access(Function<AccessGrpc.AccessBlockingStub, T> call) {
    return catalogLeader(AccessGrpc::newBlockingStub, ATTEMPT, deadlineNanos(), call);
  }

  /** A stub whose calls end after a time, or at the deadline of the operation. */
  private static <S extends AbstractStub<S>> S within(S stub, Duration time, long deadline) {
    long left = Math.max(1, deadline - System.nanoTime());
    return stub.withDeadlineAfter(Math.min(time.toNanos(), left), TimeUnit.NANOSECONDS);
  }

  private <S extends AbstractStub<S>, T> T catalogLeader(
      Function<Channel, S> service, Duration attempt, long deadline, Function<S, T> call) {
    return catalogLeader(ClusterMap::getCatalogLeader, service, attempt, deadline, call);
  }

  private <S extends AbstractStub<S>, T> T catalogLeader(
      Function<ClusterMap, String> leaderId,
      Function<Channel, S> service,
      Duration attempt,
      long deadline,
      Function<S, T> call) {
    // A server that still leads after an attempt ran out of time is slow, and would never answer
    // within that time: it gets twice as much.
    Map<Channel, Duration> longer = new HashMap<>();
    try {
      return leader(
          "the catalog",
          leaderId,
          deadline,
          channel -> {
            Duration time = longer.getOrDefault(channel, attempt);
            try {
              return call.apply(within(service.apply(channel), time, deadline));
            } catch (StatusRuntimeException e) {
              if (e.getStatus().getCode() == Status.Code.DEADLINE_EXCEEDED) {
                longer.put(channel, time.multipliedBy(time.toNanos() < deadlineNanos ? 2 : 1));
              }
              throw e;
            }
          });
    } catch (TensorholdException e) {
      throw e.reason().equals("DEADLINE_EXCEEDED")
          ? new TensorholdException("UNAVAILABLE", String.valueOf(e.getMessage()))
          : e;
    }
  }

  private <T> T leader(
      String what,
      Function<ClusterMap, String> leaderId,
      long deadline,
      Function<ManagedChannel, T> call) {
    return leader(what, leaderId, deadline, ServerConnection::channel, call);
  }

  private <T> T leader(
      String what,
      Function<ClusterMap, String> leaderId,
      long deadline,
      Function<ServerConnection, ManagedChannel> channel,
      Function<ManagedChannel, T> call) {
    ClusterMap known = map();
    String next = CachedMap.address(known, leaderId.apply(known));
    boolean hinted = false;
    String said = null;
    for (int attempt = 0; ; attempt++) {
      TensorholdException failure =
          new TensorholdException("UNAVAILABLE", what + " has no leader now");
      if (next != null) {
        try {
          return call.apply(channel.apply(server(next)));
        } catch (RuntimeException e) {
          failure = TensorholdException.of(e);
          if (Status.fromThrowable(e).getCode() != Status.Code.DEADLINE_EXCEEDED) {
            said = failure.getMessage();
          } else if (said != null) { // it was cut short, and knows less
            failure =
                new TensorholdException(
                    failure.reason(), failure.getMessage() + "; the attempt before: " + said);
          }
        }
      }
      if (!failure.retryable() && !failure.reason().equals("DEADLINE_EXCEEDED")) {
        throw failure;
      }
      String hint = failure.details().get("leader");
      hinted = !hinted && hint != null && !hint.equals(next); // two stale hints could alternate
      if (hinted) {
        next = hint;
        continue;
      }
      if (!pause(attempt, deadline)) {
        throw failure;
      }
      known = refresh(deadline);
      next = CachedMap.address(known, leaderId.apply(known));
    }
  }

  /**
   * Waits before the next attempt, with jitter: a tenth of a second at first, then four tenths.
   * False if no time is left.
   */
  boolean pause(int attempt, long deadline) {
    long base =
        Duration.ofMillis(50).toNanos() << (attempt < QUICK_ATTEMPTS ? Math.min(attempt, 1) : 3);
    long wait = base / 2 + ThreadLocalRandom.current().nextLong(base);
    if (closed || System.nanoTime() + wait > deadline) {
      return false;
    }
    LockSupport.parkNanos(wait);
    return !Thread.currentThread().isInterrupted();
  }

  boolean closed() {
    return closed;
  }

  @Override
  public void close() {
    closed = true;
    servers.values().forEach(ServerConnection::close);
    executor.shutdownNow();
  }
}
