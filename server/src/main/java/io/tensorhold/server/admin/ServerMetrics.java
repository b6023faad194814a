package io.tensorhold.server.admin;

import io.prometheus.metrics.model.registry.MultiCollector;
import io.prometheus.metrics.model.snapshots.MetricSnapshots;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.ReplicaStatus;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.StepWait;
import io.tensorhold.proto.v1.WorkerSession;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.raft.ClusterNode;
import io.tensorhold.server.raft.ReplicationStatus;
import io.tensorhold.server.raft.ShardStatus;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.training.WritePath;
import java.time.Instant;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/**
 * The server's metrics, by the conventions of Prometheus. They are gathered when they are read, so
 * that counting costs requests as little as possible.
 *
 * <p>{@code deploy/monitoring} has a dashboard and alerts on them. Of a metric about the whole
 * cluster, the server that knows best has the value, and the others zero.
 */
public final class ServerMetrics implements MultiCollector {
  /** Models that are shown by name: those with most workers. */
  private static final int MODELS = 100;

  /** Time that a step has waited for a rank when that counts as a straggler. */
  private static final long STRAGGLER_MILLIS = 5000;

  private final ClusterNode node;
  private final ServerReport report;
  private final WritePath writePath;
  private final ClusterSurvey survey;
  private final Readiness readiness;
  private final TrafficCounters traffic;
  private final long diskReserve;
  private final Supplier<@Nullable Instant> certificateEnd;

  /**
   * The metrics of a server.
   *
   * @param diskReserve free bytes of the disk below which writes are refused
   * @param certificateEnd when the server's certificate ends; null: it has none
   */
  public ServerMetrics(
      ClusterNode node,
      ServerReport report,
      WritePath writePath,
      ClusterSurvey survey,
      Readiness readiness,
      TrafficCounters traffic,
      long diskReserve,
      Supplier<@Nullable Instant> certificateEnd) {
    this.node = node;
    this.report = report;
    this.writePath = writePath;
    this.survey = survey;
    this.readiness = readiness;
    this.traffic = traffic;
    this.diskReserve = diskReserve;
    this.certificateEnd = certificateEnd;
  }

  @Override
  public MetricSnapshots collect() {
    ServerStatus status = report.status(false);
    MetricPage page = new MetricPage();
    addServer(page, status);
    addRequests(page, status);
    addCluster(page, status);
    addStorage(page, status);
    addTraining(page, status);
    IdentityMetrics.add(page, node.catalog().state(), traffic.identities());
    FormerMetrics.add(page, status);
    JvmMetrics.add(page);
    return page.snapshots();
  }

  private void addServer(MetricPage page, ServerStatus status) {
    page.info("tensorhold_build", "Release of the server.", "version", status.getVersion())
        .info(
            "tensorhold_server",
            "Ids of the server and its cluster, as in the logs and in tensorhold status.",
            "server",
            status.getServer().getId(),
            "cluster",
            node.clusterId())
        .gauge(
            "tensorhold_ready",
            "1 while /readyz says so: the server can be used.",
            readiness.problems().isEmpty() ? 1 : 0);
    Instant end = certificateEnd.get();
    if (end != null) {
      page.gauge(
          "tensorhold_certificate_expiry_timestamp_seconds",
          "When the first certificate in tls.certificate ends, in Unix time.",
          end.getEpochSecond());
    }
    addTokens(page);
  }

  private void addTokens(MetricPage page) {
    Map<String, Double> ends = new TreeMap<>();
    node.catalog().state().access().tokenEnds().forEach((who, end) -> ends.put(who, end / 1000.0));
    if (!ends.isEmpty()) {
      page.gauge(
          "tensorhold_token_expiry_timestamp_seconds",
          "When the last token of an identity ends, in Unix time.",
          "identity",
          ends);
    }
  }

  private void addRequests(MetricPage page, ServerStatus status) {
    page.histogram(
            "tensorhold_request_duration_seconds",
            "Durations of requests by method, until they are answered. A stream's requests count one"
                + " by one. Steps of BSP and SSP models include the wait for other workers.",
            "method",
            traffic.durations())
        .counter(
            "tensorhold_errors",
            "Requests that were refused, by reason. Clients repeat NOT_LEADER, REPLICA_STALE and"
                + " UNAVAILABLE by themselves; INTERNAL is a fault of the server, and in its log.",
            "reason",
            traffic.errors())
        .counter(
            "tensorhold_pull_bytes",
            "Payload sent to pulls, by the role of the replica that it was read from.",
            "role",
            Map.of(
                "leader",
                status.getPulledBytes() - status.getFollowerPulledBytes(),
                "follower",
                status.getFollowerPulledBytes()))
        .counter("tensorhold_push_bytes", "Payload of pushes received.", status.getPushedBytes())
        .counter(
            "tensorhold_push_decoded_bytes",
            "What tensorhold_push_bytes_total would be without codecs, as f32.",
            status.getPushedDecodedBytes());
    Map<String, Long> queues = new TreeMap<>(Map.of("log", writePath.queuedPushes()));
    traffic.queues().forEach((name, length) -> queues.put(name, length.getAsLong()));
    page.gauge(
        "tensorhold_queue_length",
        "What waits: pushes for the log, calls and pulls for a thread.",
        "queue",
        queues);
  }

  private void addCluster(MetricPage page, ServerStatus status) {
    ClusterMap map = node.catalog().state().map();
    boolean leadsCatalog = node.catalog().leadership().leads();
    List<ShardStatus> held = node.held();
    Map<Integer, ReplicationStatus> led = node.replication();
    page.gauge("tensorhold_shards", "Shards of the cluster.", node.shardCount())
        .gauge("tensorhold_shards_held", "Shards that the server has a replica of.", held.size())
        .gauge(
            "tensorhold_shards_led",
            "Shards that the server leads.",
            count(held, ShardStatus::leads))
        .gauge(
            "tensorhold_shards_leaderless",
            "Shards that the server has a replica of and knows no leader of; on the leader of the"
                + " catalog also those without a majority of replicas that answer.",
            leaderless(map, held, leadsCatalog ? survey.unreachable().keySet() : Set.of()))
        .gauge(
            "tensorhold_shards_underreplicated",
            "Shards led by the server with fewer live replicas than the cluster is to have.",
            count(led.entrySet(), e -> e.getValue().live() < wantedReplicas(map, e.getKey())))
        .gauge(
            "tensorhold_shards_differing",
            "Shards led by the server whose replicas differ, and no majority agrees.",
            count(status.getReplicasList(), one -> !one.getDifference().isEmpty()))
        .gauge(
            "tensorhold_shards_damaged",
            "Replicas on the server that are damaged: they wait for a repair, or none can repair them.",
            count(
                status.getReplicasList(),
                one -> one.getRole().equals("failed") || one.getDamagedFilesCount() > 0))
        .counter(
            "tensorhold_replica_refetches",
            "Replicas on the server that differed from most others and were fetched again.",
            status.getReplicasRefetched())
        .gauge(
            "tensorhold_replication_lag_entries",
            "Log entries that the slowest live follower lacks of a shard led by the server.",
            led.values().stream().mapToLong(ReplicationStatus::lag).max().orElse(0))
        .gauge(
            "tensorhold_catalog_voters",
            "Servers that vote on the catalog, as the server knows them.",
            node.catalog().members().size())
        .gauge(
            "tensorhold_catalog_age_seconds",
            "How long the server has heard from no leader of the catalog.",
            node.catalog().age().toMillis() / 1e3)
        .gauge("tensorhold_servers", "Servers of the cluster.", map.getServersCount())
        .gauge(
            "tensorhold_servers_unreachable",
            "Servers that do not answer the leader of the catalog.",
            leadsCatalog ? survey.unreachable().size() : 0)
        .gauge(
            "tensorhold_controller_tasks",
            "What the controller is busy with or can't do; tensorhold status has the words.",
            survey.work().size());
  }

  private int leaderless(ClusterMap map, List<ShardStatus> held, Set<String> unreachable) {
    Set<Integer> shards = new HashSet<>();
    for (int shard = 0; shard < map.getShardsCount(); shard++) {
      List<String> replicas = map.getShards(shard).getReplicasList();
      if (!replicas.isEmpty() && 2 * count(replicas, unreachable::contains) >= replicas.size()) {
        shards.add(shard);
      }
    }
    for (ShardStatus one : held) {
      if (node.shard(one.shard()).leadership().leader() == null) {
        shards.add(one.shard());
      }
    }
    return shards.size();
  }

  /** As in {@code status}: there is one replica of a shard until there are servers for all. */
  private static int wantedReplicas(ClusterMap map, int shard) {
    if (shard >= map.getShardsCount()) {
      return 1; // the catalog is not loaded yet
    }
    int servers = map.getServersCount() - map.getDrainingCount();
    boolean single = map.getShards(shard).getReplicasCount() <= 1;
    return single && servers < map.getReplication() ? 1 : map.getReplication();
  }

  private static <T> long count(Iterable<T> all, Predicate<T> condition) {
    long count = 0;
    for (T one : all) {
      count += condition.test(one) ? 1 : 0;
    }
    return count;
  }

  private void addStorage(MetricPage page, ServerStatus status) {
    Map<String, Long> taken = new TreeMap<>();
    Map<String, Long> limits = new TreeMap<>();
    taken.put("blocks", status.getMemoryTierBytes());
    limits.put("blocks", status.getMemoryTierBudget());
    taken.put("catalog", status.getCatalogBytes());
    limits.put("catalog", status.getCatalogLimit());
    traffic
        .memory()
        .forEach(
            (name, memory) -> {
              taken.put(name, memory.taken().getAsLong());
              limits.put(name, memory.limit());
            });
    page.gauge(
            "tensorhold_memory_used_bytes",
            "Memory by use: blocks and rows, the catalog, requests in progress, responses that"
                + " clients have yet to read, gradients that wait for those of other ranks.",
            "use",
            taken)
        .gauge("tensorhold_memory_limit_bytes", "Limit of each use of memory.", "use", limits)
        .gauge(
            "tensorhold_memory_dirty_bytes",
            "Blocks and rows in memory that are not flushed yet.",
            status.getReplicasList().stream().mapToLong(ReplicaStatus::getDirtyBytes).sum())
        .gauge("tensorhold_disk_free_bytes", "Free disk.", status.getDiskFreeBytes())
        .gauge("tensorhold_disk_reserve_bytes", "disk.reserve: writes stop below.", diskReserve)
        .gauge("tensorhold_disk_full", "1: writes are refused.", status.getDiskFull() ? 1 : 0)
        .gauge(
            "tensorhold_exposed",
            "1: the server listens beyond its host without access control or without TLS.",
            status.getExposed().isEmpty() ? 0 : 1)
        .gauge("tensorhold_log_bytes", "Raft logs on disk.", status.getLogBytes())
        .gauge("tensorhold_rocksdb_bytes", "Databases on disk.", status.getRocksdbBytes())
        .histogram(
            "tensorhold_flush_duration_seconds",
            "Durations of flushes of a shard's memory to its database.",
            "",
            Map.of("", node.flushDurations()))
        .gauge(
            "tensorhold_shards_flush_failing",
            "Shards whose last flush failed; it is repeated.",
            node.failingFlushes())
        .gauge(
            "tensorhold_compactions_running",
            "Compactions of databases that run now.",
            node.measure(ShardStore::runningCompactions))
        .gauge(
            "tensorhold_compaction_pending_bytes",
            "About how much compactions have yet to rewrite.",
            node.measure(ShardStore::uncompactedBytes))
        .counter(
            "tensorhold_row_reads",
            "Rows of tables that pulls and logged pushes named.",
            status.getRowsRead())
        .counter(
            "tensorhold_row_disk_reads",
            "Of tensorhold_row_reads_total: rows that were looked up on disk.",
            status.getRowsFromDisk());
  }

  private void addTraining(MetricPage page, ServerStatus status) {
    boolean leadsCatalog = node.catalog().leadership().leads();
    Map<Long, Long> workers =
        node.catalog().state().workers().stream()
            .collect(Collectors.groupingBy(WorkerSession::getModelId, Collectors.counting()));
    Map<String, Long> byName = new TreeMap<>();
    Map<String, Integer> stragglers = new TreeMap<>();
    workers.entrySet().stream()
        .sorted(Map.Entry.<Long, Long>comparingByValue(Comparator.reverseOrder()))
        .limit(MODELS)
        .forEach(
            model -> {
              StoredModel stored = node.catalog().state().byId(model.getKey());
              if (stored != null) {
                String label = label(stored);
                byName.put(label, leadsCatalog ? model.getValue() : 0);
                stragglers.put(label, stragglers(model.getKey()));
              }
            });
    page.gauge(
            "tensorhold_workers",
            "Live workers by model, on the leader of the catalog. Of more than %d models, those with most."
                .formatted(MODELS),
            "model",
            byName)
        .gauge(
            "tensorhold_stragglers",
            "Ranks that the model's other workers have waited for longer than %d s on a shard led by the server."
                .formatted(STRAGGLER_MILLIS / 1000),
            "model",
            stragglers)
        .counter(
            "tensorhold_step_wait_seconds",
            "How long pushes have waited for other workers, all together.",
            status.getStepWaitMs() / 1e3);
  }

  /** Who reads metrics is not asked who they are, so under access control names are not there. */
  private String label(StoredModel model) {
    return node.catalog().state().access().enforced() ? "id " + model.id() : model.name();
  }

  private int stragglers(long model) {
    Set<Integer> ranks = new HashSet<>();
    try {
      writePath.status(model, false).getShardsList().stream()
          .flatMap(shard -> shard.getWaitsList().stream())
          .filter(wait -> wait.getAgeMs() > STRAGGLER_MILLIS)
          .map(StepWait::getMissingList)
          .forEach(ranks::addAll);
    } catch (Refusal replaced) {
      return 0; // a replica is just being opened
    }
    return ranks.size();
  }
}
