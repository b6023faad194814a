package io.tensorhold.server.rpc;

import io.grpc.BindableService;
import io.grpc.Metadata;
import io.grpc.Server;
import io.grpc.ServerCall;
import io.grpc.ServerCallExecutorSupplier;
import io.grpc.ServerServiceDefinition;
import io.grpc.health.v1.HealthCheckResponse.ServingStatus;
import io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.services.HealthStatusManager;
import io.grpc.protobuf.services.ProtoReflectionServiceV1;
import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CatalogGrpc;
import io.tensorhold.proto.v1.ClusterGrpc;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.RowsGrpc;
import io.tensorhold.proto.v1.TrainingGrpc;
import io.tensorhold.proto.v1.VersionsGrpc;
import io.tensorhold.server.admin.ClusterSurvey;
import io.tensorhold.server.admin.FullDisk;
import io.tensorhold.server.admin.Readiness;
import io.tensorhold.server.admin.ServerReport;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.rpc.access.AccessControl;
import io.tensorhold.server.rpc.access.AuditLog;
import io.tensorhold.server.rpc.call.AnswerLanes;
import io.tensorhold.server.rpc.call.BoundedExecutor;
import io.tensorhold.server.rpc.call.Connections;
import io.tensorhold.server.rpc.call.Errors;
import io.tensorhold.server.rpc.call.FairExecutor;
import io.tensorhold.server.rpc.call.OpenCalls;
import io.tensorhold.server.rpc.call.OpenStreams;
import io.tensorhold.server.rpc.call.PushMemory;
import io.tensorhold.server.rpc.call.ResponseMemory;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.rpc.call.SessionGuard;
import io.tensorhold.server.rpc.call.SharedMemories;
import io.tensorhold.server.rpc.call.UnaryResponses;
import io.tensorhold.server.rpc.guard.CallGuard;
import io.tensorhold.server.rpc.peer.CatalogSync;
import io.tensorhold.server.rpc.peer.ClusterClient;
import io.tensorhold.server.rpc.peer.PeerCalls;
import io.tensorhold.server.rpc.peer.ReplicationService;
import io.tensorhold.server.rpc.peer.SealCoordinator;
import io.tensorhold.server.rpc.peer.SealingService;
import io.tensorhold.server.rpc.pull.LocalPull;
import io.tensorhold.server.training.WritePath;
import io.tensorhold.wire.channel.ChannelSettings;
import io.tensorhold.wire.channel.TlsIdentity;
import io.tensorhold.wire.frame.DataMethods;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Supplier;
import org.jspecify.annotations.Nullable;

/** The public port: the services of {@code tensorhold.v1}, gRPC health and reflection. */
public final class ApiServer implements AutoCloseable {
  /** Name of the audit log's logger, before the server's id. */
  public static final String AUDIT_LOG = "audit.";

  private static final int GRACE_SECONDS = 5;

  private final List<Server> servers = new ArrayList<>();
  private final @Nullable Path local;
  private final @Nullable TlsIdentity tls;
  private final ExecutorService executor;
  private final HealthStatusManager health = new HealthStatusManager();
  private final OpenStreams openStreams = new OpenStreams();
  private final OpenCalls openCalls = new OpenCalls(Runtime.getRuntime().maxMemory());
  private final FairExecutor threads;
  private final UnaryResponses unaryResponses;
  private final PeerCalls calls;
  private final AccessControl access;
  private final LocalPull localPull;

  /**
   * A server that does not listen yet.
   *
   * @param me this server's id
   * @param closed file that is there if the cluster has access control
   * @param problems what keeps this server from being ready; empty: it is ready
   * @param remoteMap the cluster's map from another server, while this one has no catalog
   */
  public ApiServer(
      ApiEndpoint endpoint,
      String me,
      Path closed,
      ClusterNode node,
      WritePath writePath,
      ServerReport report,
      ClusterSurvey survey,
      PeerCalls calls,
      TrafficCounters traffic,
      FullDisk disk,
      Supplier<List<String>> problems,
      Supplier<ClusterMap> remoteMap) {
    this.calls = calls;
    local = endpoint.local();
    tls = endpoint.tls();
    executor =
        Executors.newCachedThreadPool(Thread.ofPlatform().name("rpc-", 0).daemon().factory());
    threads = new FairExecutor(executor, Limits.CLIENT_THREADS, Limits.CALL_THREADS);
    RelayedMap relayed = new RelayedMap(remoteMap);
    Supplier<ClusterMap> map =
        () -> {
          ClusterMap own = withLeaders(node);
          return (own.getServersCount() > 0 ? own : relayed.get())
              .toBuilder()
                  .setAnsweredBy(me)
                  .setLocalSocket(local == null ? "" : local.toString())
                  .build();
        };
    Function<String, @Nullable String> addressOf = id -> ClusterClient.address(map.get(), id);
    Errors errors =
        new Errors(
            "%s at %s".formatted(node.me().getId(), node.me().getAddress()), addressOf, traffic);
    ResponseMemory responses = new ResponseMemory(new BoundedExecutor(executor));
    traffic.watchMemory("responses", Limits.RESPONSE_BYTES, responses::claimed);
    traffic.watchQueue("calls", threads::queued);
    traffic.watchQueue("pulls", responses.threads()::queued);
    PushMemory pushes =
        new PushMemory(Limits.PUSHES_BYTES, Duration.ofSeconds(Limits.PUSH_WAIT_SECONDS));
    traffic.watchMemory("pushes", Limits.PUSHES_BYTES, pushes::taken);
    StoredRows storedRows = new StoredRows(node);
    ServiceContext context =
        new ServiceContext(
            node,
            writePath,
            new SessionGuard(node, System::nanoTime),
            errors,
            traffic,
            disk,
            storedRows,
            new SharedMemories(),
            pushes,
            responses,
            new AnswerLanes(executor),
            executor);
    localPull = new LocalPull(context);
    List<BindableService> services =
        List.of(
            new CatalogService(context, new CatalogSync(context, survey, calls)),
            new BlocksService(context),
            new RowsService(context),
            new TrainingService(context),
            new ClusterService(context, map, report, survey, problems),
            new AccessService(context),
            new VersionsService(
                context, new SealCoordinator(node, writePath.seals(), survey, calls, addressOf)),
            new SealingService(context),
            new ReplicationService(node, survey, calls.secret(), errors),
            health.getHealthService(),
            ProtoReflectionServiceV1.newInstance());
    unaryResponses = new UnaryResponses(errors, PeerCalls::proven);
    access =
        new AccessControl(
            node.catalog(),
            node.catalogCache(),
            closed,
            PeerCalls::proven,
            new AuditLog(AUDIT_LOG + me),
            storedRows);
    traffic.watchIdentities(access::taken);
    CallGuard guard = new CallGuard(errors, CallThreads.QUICK, traffic, access);
    List<ServerServiceDefinition> guarded = services.stream().map(guard::on).toList();
    servers.add(server(endpoint.builder(), guarded, traffic));
    if (local != null) {
      servers.add(server(ChannelSettings.localServer(local), guarded, traffic));
    }
  }

  private Server server(
      NettyServerBuilder builder, List<ServerServiceDefinition> services, TrafficCounters traffic) {
    Connections.install(builder, threads, traffic, openCalls, tls);
    builder.executor(executor).callExecutor(new CallThreads());
    builder.intercept(openStreams).intercept(unaryResponses).intercept(calls);
    services.forEach(builder::addService);
    return builder.build();
  }

  /**
   * The threads that handle each method's messages. Methods that never block run on the event loop.
   * Pushes have virtual threads: they come one by one in many streams, and waking a platform thread
   * for each takes a fifth of the time of a push of 256 KiB. Other methods read from disk, which
   * would block a carrier thread: they run on their client's share of the platform threads. So do
   * calls with compression: a kilobyte of theirs can take as long as a megabyte of others.
   */
  private static final class CallThreads implements ServerCallExecutorSupplier {
    private static final Metadata.Key<String> ENCODING =
        Metadata.Key.of("grpc-encoding", Metadata.ASCII_STRING_MARSHALLER);
    private static final Set<String> QUICK =
        Set.of(
            DataMethods.PULL.getFullMethodName(),
            DataMethods.PULL_EACH.getFullMethodName(),
            DataMethods.PULL_ROWS.getFullMethodName());
    private static final Set<String> PUSHES =
        Set.of(
            DataMethods.PUSH.getFullMethodName(),
            DataMethods.PUSH_PULL.getFullMethodName(),
            DataMethods.PUSH_ROWS.getFullMethodName());

    private final Executor virtual =
        Executors.newThreadPerTaskExecutor(Thread.ofVirtual().name("push-", 0).factory());

    @Override
    public <Q, A> Executor getExecutor(ServerCall<Q, A> call, Metadata headers) {
      String method = call.getMethodDescriptor().getFullMethodName();
      String encoding = headers.get(ENCODING);
      boolean plain = encoding == null || encoding.equals("identity");
      if (plain && QUICK.contains(method)) {
        return Runnable::run;
      }
      Executor threads =
          plain && PUSHES.contains(method) ? virtual : Connections.of(call).threads();
      return Connections.Call.current().heap().admit(headers, threads);
    }
  }

  private static ClusterMap withLeaders(ClusterNode node) {
    ClusterMap.Builder map = node.catalog().state().map().toBuilder();
    map.setAgeMs(node.catalog().silence().toMillis());
    map.setAccessControl(node.catalog().state().access().initialized());
    map.setSecretCheck(ClusterSecret.check(node.catalog().state().secret()));
    String catalogLeader = node.catalog().leadership().leader();
    if (catalogLeader != null && map.getAgeMs() == 0) {
      map.setCatalogLeader(catalogLeader);
    }
    for (int shard = 0; shard < map.getShardsCount(); shard++) {
      Leadership leadership = node.shard(shard).leadership();
      map.getShardsBuilder(shard).setTerm(leadership.term());
      if (leadership.leader() != null) {
        map.getShardsBuilder(shard).setLeader(leadership.leader());
      }
    }
    return map.build();
  }

  /** Pulls for other parts of this process. */
  public LocalPull localPull() {
    return localPull;
  }

  /** Starts to listen. */
  public void start() throws IOException {
    set(false, HealthStatusManager.SERVICE_NAME_ALL_SERVICES); // gRPC's default is SERVING
    if (local != null) {
      Files.deleteIfExists(local); // of a server that was killed
    }
    for (Server server : servers) {
      server.start();
    }
    if (local != null) {
      Files.setPosixFilePermissions(local, PosixFilePermissions.fromString("rw-rw----"));
    }
    health.setStatus(ClusterGrpc.SERVICE_NAME, ServingStatus.SERVING); // also without a leader
  }

  /** Reports which services can be used, to the callers of {@code grpc.health.v1.Health}. */
  public void setHealth(Readiness.State state) {
    boolean catalog = state.catalog().isEmpty();
    set(state.problems().isEmpty(), HealthStatusManager.SERVICE_NAME_ALL_SERVICES);
    set(catalog, CatalogGrpc.SERVICE_NAME, VersionsGrpc.SERVICE_NAME);
    set(
        catalog && state.shards().isEmpty(),
        BlocksGrpc.SERVICE_NAME,
        RowsGrpc.SERVICE_NAME,
        TrainingGrpc.SERVICE_NAME);
  }

  private void set(boolean serves, String... services) {
    for (String service : services) {
      health.setStatus(service, serves ? ServingStatus.SERVING : ServingStatus.NOT_SERVING);
    }
  }

  /** Refuses new calls, and gives those in progress some seconds. */
  @Override
  public void close() {
    health.enterTerminalState();
    servers.forEach(Server::shutdown);
    openStreams.end();
    long ends = System.nanoTime() + TimeUnit.SECONDS.toNanos(GRACE_SECONDS);
    try {
      for (Server server : servers) {
        if (!server.awaitTermination(ends - System.nanoTime(), TimeUnit.NANOSECONDS)) {
          server.shutdownNow();
          server.awaitTermination(GRACE_SECONDS, TimeUnit.SECONDS);
        }
      }
    } catch (InterruptedException e) {
      servers.forEach(Server::shutdownNow);
      Thread.currentThread().interrupt();
    }
    access.close();
    executor.shutdown();
  }
}
