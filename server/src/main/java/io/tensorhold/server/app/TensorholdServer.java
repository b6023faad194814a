package io.tensorhold.server.app;

import com.sun.management.OperatingSystemMXBean;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.admin.ClusterSurvey;
import io.tensorhold.server.admin.Controller;
import io.tensorhold.server.admin.FullDisk;
import io.tensorhold.server.admin.MetricsEndpoint;
import io.tensorhold.server.admin.Readiness;
import io.tensorhold.server.admin.RowEvictor;
import io.tensorhold.server.admin.ServerMetrics;
import io.tensorhold.server.admin.ServerReport;
import io.tensorhold.server.admin.StatusPages;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.ByteSize;
import io.tensorhold.server.base.FreeSpace;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.DiskRoom;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.RaftSettings;
import io.tensorhold.server.raft.log.FsyncPolicy;
import io.tensorhold.server.rpc.ApiEndpoint;
import io.tensorhold.server.rpc.ApiServer;
import io.tensorhold.server.rpc.peer.ClusterClient;
import io.tensorhold.server.rpc.peer.ClusterClient.Address;
import io.tensorhold.server.rpc.peer.PeerCalls;
import io.tensorhold.server.rpc.peer.ReplicaClient;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.training.DeadlockDetector;
import io.tensorhold.server.training.WritePath;
import io.tensorhold.wire.TlsFiles;
import io.tensorhold.wire.channel.TlsIdentity;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** A running shard server. It creates all parts in order, and closes them in reverse order. */
public final class TensorholdServer implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(TensorholdServer.class);

  private final List<AutoCloseable> parts = new ArrayList<>();
  private final DataDirectory data;
  private final Server me;
  private final String clusterId;
  private final ServingWatch watch;

  /** The part that is being closed, and since when; null if none is. */
  private volatile @Nullable Closing closing;

  private boolean stoppedCleanly = true;

  private record Closing(String part, long since) {}

  private @Nullable Readiness readiness;

  private @Nullable FinalCheckpoint finalCheckpoint;

  /**
   * Starts a server; when this returns it serves.
   *
   * @throws StartFailure if it can't, in words for its operator
   */
  public static TensorholdServer start(ServerConfig config) {
    return start(config, HostRecord.of(System.getenv()));
  }

  static TensorholdServer start(ServerConfig config, HostRecord host) {
    try {
      return new TensorholdServer(config, host);
    } catch (IllegalArgumentException e) {
      throw new StartFailure("configuration: " + e.getMessage());
    }
  }

  private TensorholdServer(ServerConfig config, HostRecord host) {
    LogEncoder.format(config.log().format());
    Address api = Address.of("listen", config.listen());
    Address raft = Address.of("raft.listen", config.raft().listen());
    String address = advertised("advertise", config.listen(), config.advertise());
    String raftAddress =
        advertised("raft.advertise", config.raft().listen(), config.raft().advertise());
    long budget = ByteSize.of("memory.budget", config.memory().budget()).bytes();
    long catalogMemory = config.memory().catalogBytes(Runtime.getRuntime().maxMemory());
    RaftSettings settings = raftSettings(config.raft());
    ByteSize reserve = ByteSize.of("disk.reserve", config.disk().reserve());
    ByteSize cache = ByteSize.of("memory.rocksdb-cache", config.memory().rocksdbCache());
    ByteSize bspBuffer = ByteSize.of("training.bsp-buffer", config.training().bspBuffer());
    TlsIdentity tls = tls(config.tls());
    ApiEndpoint endpoint = endpoint(config, new InetSocketAddress(api.host(), api.port()), tls);
    List<String> joined = config.joinAddresses().stream().filter(a -> !a.equals(address)).toList();
    ClusterClient far = new ClusterClient(joined, tls);
    data = DataDirectory.open(Path.of(config.dataDir()));
    parts.add(data);
    boolean started = false;
    try {
      FreeSpace free = new FreeSpace(data.files());
      if (free.least() < reserve.bytes()) {
        data.deleteSpares();
      }
      boolean chosen = !config.memory().budget().equals(ServerConfig.DEFAULTS.memory().budget());
      checkBudget(budget, chosen && data.identity() == null); // small hosts live with the default
      Map<String, Address> ports = new LinkedHashMap<>(Map.of("listen", api));
      ports.put("raft.listen", raft);
      InetSocketAddress metrics = null;
      if (!config.metrics().listen().isBlank()) {
        Address pages = Address.of("metrics.listen", config.metrics().listen());
        ports.put("metrics.listen", pages);
        metrics = new InetSocketAddress(pages.host(), pages.port());
      }
      InetSocketAddress http = null;
      if (!config.http().listen().isBlank()) {
        Address files = Address.of("http.listen", config.http().listen());
        ports.put("http.listen", files);
        http = new InetSocketAddress(files.host(), files.port());
      }
      requireFree(ports);
      Function<String, Server> serverOf =
          id ->
              Server.newBuilder().setId(id).setAddress(address).setRaftAddress(raftAddress).build();
      host.requireSameCluster(data, !config.joinAddresses().isEmpty());
      ClusterSecret secret = new ClusterSecret(config.upgrade().reversible());
      Membership membership = new Membership(config, data, far, serverOf, secret);
      DataDirectory.Identity identity = membership.identity();
      host.follow(data);
      me = serverOf.apply(identity.serverId());
      clusterId = identity.clusterId();
      final RocksDbResources rocks = add(new RocksDbResources(cache.bytes()));
      TrafficCounters traffic = new TrafficCounters();
      PeerCalls calls = new PeerCalls(secret, tls, traffic);
      ReplicaClient others = new ReplicaClient(clusterId, far, calls);
      long toOpenLog = Math.min(reserve.bytes() / 4, Limits.REOPEN_LOG_BYTES);
      DiskRoom room =
          new DiskRoom(
              () -> free.least() < toOpenLog || !free.takesFiles(),
              () -> free.ofLogs() - reserve.bytes(),
              () -> free.ofDatabases() - reserve.bytes());
      final ClusterNode node =
          add(
              new ClusterNode(
                  clusterId,
                  identity.shardCount(),
                  me,
                  new InetSocketAddress(raft.host(), raft.port()),
                  data.files(),
                  budget,
                  catalogMemory,
                  rocks,
                  settings,
                  others,
                  room,
                  tls));
      DiskSpaceMonitor disk =
          new DiskSpaceMonitor(
              () -> freeBytes(free, node, reserve.bytes()), node::checkpointBytes, reserve.bytes());
      secret.follow(node.catalog().state());
      if (identity.founded()) {
        node.requireCatalogLog();
      }
      node.start();
      node.introduce(membership.met());
      membership.beforeCreation(node.misaddressed());
      data.identify(identity);
      data.markLogs(identity.serverId());
      host.follow(data); // of a founder
      if (node.isAlone() && identity.founder()) {
        secret.give(ClusterSecret.draw(), node.catalog().state().formatLevel());
        node.createCluster(config.replication(), secret);
        data.raiseFormat(node.catalog().state().formatLevel());
        data.identify(identity.asFounded());
        data.forgetToCreateCluster();
      } else if (!node.isCatalogMember() && joined.isEmpty()) {
        throw new StartFailure(
            "server %s has no replicas of cluster %s yet: start it with --join HOST:PORT"
                .formatted(me.getId(), clusterId));
      }
      node.awaitLeadingAlone();
      WritePath writePath = add(new WritePath(node, bspBuffer.bytes(), disk));
      add(new DeadlockDetector(node, writePath, others::steps));
      finalCheckpoint = new FinalCheckpoint(node, writePath);
      traffic.watchMemory("gradients", bspBuffer.bytes(), writePath::waitingBytes);
      node.beforeHandOver(writePath::checkpointAll);
      List<String> hosts = new ArrayList<>(List.of(api.host(), raft.host()));
      if (http != null) {
        hosts.add(http.getHostString());
      }
      Exposure exposure =
          new Exposure(
              hosts,
              tls != null,
              node.catalog().state()::access,
              () -> !node.catalog().leadership().equals(Leadership.NONE),
              data.files().access());
      ServerReport report =
          new ServerReport(
              node, data.files(), free, budget, traffic, disk, writePath::waitedMillis, exposure);
      var _ =
          add(AuditFile.open(ApiServer.AUDIT_LOG + me.getId(), data.files(), config.log().audit()));
      Readiness ready = add(new Readiness(node, () -> mapOf(far), disk));
      readiness = ready;
      if (identity.founder()) {
        var _ =
            node.misaddressed()
                .thenAccept(
                    message ->
                        ready.addProblem(
                            "%s: one of the two clusters is a mistake"
                                .formatted(Membership.known(message))));
      }
      ClusterSurvey survey = new ClusterSurvey(node, others::survey, secret, disk);
      FullDisk fullDisk = new FullDisk(node, survey, room.forDatabases(), reserve.bytes());
      if (config.training().evictInterval() > 0) {
        add(
            new RowEvictor(
                node,
                config.training().evictInterval(),
                () -> System.nanoTime() / 1_000_000,
                fullDisk::refusesWrites));
      }
      ServerMetrics figures =
          new ServerMetrics(
              node,
              report,
              writePath,
              survey,
              readiness,
              traffic,
              reserve.bytes(),
              () -> tls == null ? null : tls.certificateEnd());
      StatusPages pages = new StatusPages(figures, readiness);
      add(new MetricsEndpoint(metrics, pages));
      Controller controller = add(new Controller(node, survey, fullDisk, secret));
      ApiServer server =
          add(
              new ApiServer(
                  endpoint,
                  me.getId(),
                  data.files().access(),
                  node,
                  writePath,
                  report,
                  survey,
                  calls,
                  traffic,
                  fullDisk,
                  readiness::problems,
                  far::map));
      watch = add(new ServingWatch(node, far, secret, data, tls));
      server.start();
      writePath.start();
      if (http != null) {
        TlsFiles own = config.tls().files();
        add(
            HttpListener.installed()
                .listen(
                    http,
                    address,
                    config.http().hosts(),
                    own,
                    config.tls().clientCa(),
                    pages::page,
                    server.localPull()::pull,
                    new HttpListener.Disk(
                        data.files().uploads(),
                        () ->
                            Math.min(free.ofDirectory(), free.ofDatabases() - node.promisedBytes())
                                - reserve.bytes())));
        log.info(
            "the web console is at {}://{}/",
            own.certificate() == null ? "http" : "https",
            config.http().listen());
      }
      controller.start();
      watch.start();
      readiness.start(server::setHealth);
      started = true;
      log.info(
          "server {} of cluster {} serves on {} (raft {}, data {})",
          me.getId(),
          clusterId,
          address,
          raftAddress,
          data.files().directory().toAbsolutePath());
      exposure.warn();
    } catch (IOException e) {
      throw new StartFailure("the server can't start: " + e.getMessage());
    } catch (Refusal e) {
      throw new StartFailure(e.text());
    } finally {
      if (!started) {
        close();
      }
    }
  }

  private <T extends AutoCloseable> T add(T part) {
    parts.add(part);
    return part;
  }

  private static ClusterMap mapOf(ClusterClient cluster) {
    try {
      return cluster.map();
    } catch (Refusal silent) {
      return ClusterMap.getDefaultInstance();
    }
  }

  private static @Nullable TlsIdentity tls(ServerConfig.Tls files) {
    if (!files.on()) {
      return null;
    }
    return files.clientCa().isBlank()
        ? TlsIdentity.ofServer(files.files())
        : TlsIdentity.amongServers(files.files(), Path.of(files.clientCa()));
  }

  /** Clients may be verified by authorities of their own; servers are clients too. */
  private static ApiEndpoint endpoint(
      ServerConfig config, InetSocketAddress address, @Nullable TlsIdentity tls) {
    ServerConfig.Tls files = config.tls();
    if (files.clientCa().isBlank()) {
      Path local = config.localSocket() ? ApiEndpoint.localSocket(Path.of(config.dataDir())) : null;
      return new ApiEndpoint(address, tls, false, local);
    }
    TlsIdentity withClients = TlsIdentity.ofServer(files.files(), Path.of(files.clientCa()));
    if (withClients.hasAuthorityTwice()) {
      log.warn(
          "an authority of tls.client-ca is in tls.ca, so its clients can take part in the replicated log: docs/tls.md");
    }
    return new ApiEndpoint(address, withClients, true, null);
  }

  private static RaftSettings raftSettings(ServerConfig.Raft raft) {
    return new RaftSettings(
        Duration.ofMillis(raft.electionTimeoutMin()),
        Duration.ofMillis(raft.electionTimeoutMax()),
        ByteSize.of("raft.flush-log-bytes", raft.flushLogBytes()).bytes(),
        raft.keepEntries(),
        ByteSize.of("raft.keep-log-bytes", raft.keepLogBytes()).bytes(),
        Duration.ofMillis(raft.compareInterval()),
        FsyncPolicy.of(raft.fsync()),
        Duration.ofMillis(raft.fsyncInterval()),
        externalPayloads(raft.payloads()));
  }

  private static boolean externalPayloads(String payloads) {
    return switch (payloads) {
      case "beside" -> true;
      case "inside" -> false;
      default ->
          throw new IllegalArgumentException(
              "raft.payloads: value=\"%s\" allowed=beside, inside".formatted(payloads));
    };
  }

  private static String advertised(String key, String listen, String advertise) {
    if (!advertise.isBlank()) {
      Address unused = Address.of(key, advertise);
      return unused.host().contains(":") ? advertise : unused.host() + ":" + unused.port();
    }
    if (listen.startsWith("0.0.0.0:") || listen.startsWith("[::]:")) {
      throw new StartFailure(
          "%s is missing: listening on %s does not tell others how to reach this server; set it to HOST:PORT"
              .formatted(key, listen));
    }
    return listen;
  }

  /** A new server refuses a budget that its host can't have; one with data warns, and goes on. */
  private static void checkBudget(long budget, boolean refuse) {
    long memory =
        ManagementFactory.getOperatingSystemMXBean() instanceof OperatingSystemMXBean host
            ? host.getTotalMemorySize()
            : Long.MAX_VALUE;
    if (memory > 0 && budget > memory) {
      String text =
          "memory.budget: value=%s allowed=up to %d MiB, the memory of this host; leave 1 GiB of it for the rest of the process"
              .formatted(new ByteSize(budget), memory >> 20);
      if (refuse) {
        throw new StartFailure(text);
      }
      log.warn("{}", text);
    }
  }

  /** Of the fullest disk, after the flushes and rewrites that are due. */
  private static long freeBytes(FreeSpace free, ClusterNode node, long reserve) {
    long due = node.unwrittenBytes() + Math.max(0, node.spaceForRewrite() - reserve);
    long left = free.leastAfter(due);
    // Logs on another disk may never fail.
    return left >= reserve && node.flushLacksSpace() && !free.takesFiles() ? 0 : left;
  }

  private static void requireFree(Map<String, Address> ports) {
    List<String> taken = new ArrayList<>();
    Map<Address, String> keys = new HashMap<>();
    ports.forEach(
        (key, address) -> {
          String other = keys.putIfAbsent(address, key);
          if (other != null && address.port() != 0) {
            throw new StartFailure(
                "%s and %s are both %s:%d: give each a port of its own"
                    .formatted(other, key, address.host(), address.port()));
          }
          try (ServerSocket probe = new ServerSocket()) {
            probe.setReuseAddress(true);
            probe.bind(new InetSocketAddress(address.host(), address.port()));
          } catch (IOException e) {
            taken.add(
                "%s: %s:%d can't be listened on: %s"
                    .formatted(key, address.host(), address.port(), e.getMessage()));
          }
        });
    if (!taken.isEmpty()) {
      throw new StartFailure(
          "%s; stop what uses %s, or choose %s"
              .formatted(
                  String.join("; ", taken),
                  taken.size() == 1 ? "it" : "them",
                  taken.size() == 1 ? "another" : "others"));
    }
  }

  /** This server. */
  public Server me() {
    return me;
  }

  /** Id of the cluster. */
  public String clusterId() {
    return clusterId;
  }

  /** Completes when this server can't serve any more, with the cause and what to do. */
  CompletableFuture<StartFailure> ended() {
    return watch.ended();
  }

  /** Why the data directory must not be written to any more; null if it is still this server's. */
  @Nullable StartFailure lossOfDirectory() {
    return data.loss();
  }

  /** The part whose {@code close()} takes longer than a limit; null if none does. */
  @Nullable String hangsIn(Duration limit) {
    Closing now = closing;
    return now != null && System.nanoTime() - now.since > limit.toNanos() ? now.part : null;
  }

  /** Whether no part has failed in {@link #close}. */
  boolean stoppedCleanly() {
    return stoppedCleanly;
  }

  /** Stops: no new calls, what was taken is finished, everything is flushed. */
  @Override
  public void close() {
    if (readiness != null) {
      readiness.stopping();
    }
    parts.stream()
        .filter(ClusterNode.class::isInstance)
        .map(ClusterNode.class::cast)
        .forEach(ClusterNode::handOver);
    for (AutoCloseable part : parts.reversed()) {
      try {
        if (part instanceof WritePath && finalCheckpoint != null) { // the API is closed by now
          stoppedCleanly &= finalCheckpoint.run();
        }
        if (part instanceof ClusterNode node) {
          node.flush(); // as long as the disk needs
        }
        closing = new Closing(part.getClass().getSimpleName(), System.nanoTime());
        part.close();
      } catch (Exception e) {
        stoppedCleanly = false;
        log.error("{} did not stop cleanly", part.getClass().getSimpleName(), e);
      } finally {
        closing = null;
      }
    }
    parts.clear();
  }
}
