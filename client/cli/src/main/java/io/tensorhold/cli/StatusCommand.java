package io.tensorhold.cli;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.TrainingView;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.ReplicaStatus;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.Shard;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;

/** Shows the cluster. */
@Command(
    name = "status",
    mixinStandardHelpOptions = true,
    description =
        "Show servers, shards and leaders, and what is being done. What is wrong comes first, the worst at the top, and the"
            + " exit status is 1: a shard or the catalog has no leader, a server does not answer, can't be reached by the"
            + " others or belongs to another cluster, a disk is full, a shard has fewer replicas than it should, a replica is"
            + " behind or being copied, or replicas differ and no majority agrees.",
    footer = {"", "Example: tensorhold status --wait 120"})
final class StatusCommand implements Callable<Integer> {
  private static final long LOOK_NANOS = 250_000_000;

  @Mixin private Globals globals = new Globals();

  @Option(
      names = "--checksums",
      description = "Compare the replicas of each shard; reads every block.")
  private boolean checksums;

  @Option(
      names = "--wait",
      arity = "0..1",
      fallbackValue = "600",
      defaultValue = "0",
      paramLabel = "SECONDS",
      description =
          "Wait until the cluster is healthy, for ${FALLBACK-VALUE} s at most or as long as given: between two servers of a"
              + " rolling restart, for example.")
  private int waitSeconds;

  /** The cluster at one moment. */
  private record Picture(ClusterMap map, Map<String, ServerStatus> servers, Verdict verdict) {}

  @Override
  public Integer call() {
    long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(waitSeconds);
    while (true) {
      try (TensorholdClient client = globals.connect()) {
        Picture seen = look(client, checksums && waitSeconds == 0);
        while (!seen.verdict.healthy() && System.nanoTime() < end) {
          LockSupport.parkNanos(LOOK_NANOS);
          seen = look(client, false);
        }
        if (checksums && waitSeconds > 0) {
          seen = look(client, true); // once, as it reads all data
        }
        print(client, seen);
        return seen.verdict.healthy() ? 0 : 1;
      } catch (TensorholdException e) {
        if (System.nanoTime() >= end || !e.reason().equals("UNAVAILABLE")) {
          throw e;
        }
        LockSupport.parkNanos(LOOK_NANOS);
      }
    }
  }

  private Picture look(TensorholdClient client, boolean sums) {
    ClusterMap map = client.map();
    Map<String, ServerStatus> servers = new TreeMap<>(client.status(sums));
    Verdict verdict = Verdict.of(map, servers);
    int named = new HashSet<>(List.of(globals.servers.split(","))).size();
    if (waitSeconds > 0 && named > map.getServersCount()) { // a new cluster, or one that grows
      verdict
          .problems()
          .add("%d servers are named, %d have joined".formatted(named, map.getServersCount()));
    }
    return new Picture(map, servers, verdict);
  }

  private void print(TensorholdClient client, Picture seen) {
    ClusterMap map = seen.map;
    Map<String, ServerStatus> servers = seen.servers;
    List<Map<String, Object>> shards = shards(map, servers);
    ShardHealth health = ShardHealth.of(map, servers);
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("cluster", map.getClusterId());
    document.put("healthy", seen.verdict.healthy());
    document.put("problems", seen.verdict.problems());
    document.put("replication", map.getReplication());
    document.put("catalog_leader", map.getCatalogLeader());
    document.put("catalog_voters", map.getCatalogReplicasList());
    document.put("leaderless", health.leaderless());
    document.put("under_replicated", health.underReplicated());
    document.put("moving", health.moving());
    ServerStatus catalog =
        servers.getOrDefault(map.getCatalogLeader(), ServerStatus.getDefaultInstance());
    document.put("controller", catalog.getControllerWorkList());
    document.put("servers", servers(map, servers, Verdict.unreachable(map, servers)));
    document.put("shards", shards);
    TrainingView training = client.training(null);
    List<Map<String, Object>> trained = new ArrayList<>();
    Map<Long, String> names = TrainingText.models(client, training);
    names.forEach(
        (id, name) -> {
          Map<String, Object> one = new LinkedHashMap<>(Map.of("model", name));
          one.putAll(TrainingText.document(id, training));
          trained.add(one);
        });
    document.put("training", trained);
    globals
        .output()
        .print(
            document,
            () -> {
              text(seen, shards);
              health.print(map);
              catalog.getControllerWorkList().forEach(work -> Output.line("controller: %s", work));
              names.forEach(
                  (id, name) -> {
                    System.out.println();
                    Output.line("model %s:", name);
                    TrainingText.print(id, training);
                  });
            });
  }

  private static List<Map<String, Object>> servers(
      ClusterMap map, Map<String, ServerStatus> answers, Map<String, String> unreachable) {
    List<Map<String, Object>> list = new ArrayList<>();
    for (Server server : map.getServersList()) {
      Map<String, Object> entry = new LinkedHashMap<>();
      entry.put("id", server.getId());
      entry.put("address", server.getAddress());
      ServerStatus status = answers.get(server.getId());
      entry.put("up", status != null);
      entry.put("draining", map.getDrainingList().contains(server.getId()));
      entry.put("unreachable", unreachable.getOrDefault(server.getId(), ""));
      if (status != null) {
        entry.put("not_ready", status.getNotReadyList());
        entry.put("uptime_seconds", status.getUptimeSeconds());
        entry.put("resident_bytes", status.getResidentBytes());
        entry.put("memory_tier_bytes", status.getMemoryTierBytes());
        entry.put("rows_read", status.getRowsRead());
        entry.put("rows_from_disk", status.getRowsFromDisk());
        entry.put("memory_tier_budget", status.getMemoryTierBudget());
        entry.put("catalog_bytes", status.getCatalogBytes());
        entry.put("catalog_limit", status.getCatalogLimit());
        entry.put("rocksdb_bytes", status.getRocksdbBytes());
        entry.put("log_bytes", status.getLogBytes());
        entry.put("disk_free_bytes", status.getDiskFreeBytes());
        entry.put("disk_full", status.getDiskFull());
        entry.put("exposed", status.getExposed());
        entry.put("pulled_bytes", status.getPulledBytes());
        entry.put("step_wait_ms", status.getStepWaitMs());
        entry.put("follower_pulled_bytes", status.getFollowerPulledBytes());
        entry.put("pushed_bytes", status.getPushedBytes());
        entry.put("pushed_decoded_bytes", status.getPushedDecodedBytes());
      }
      list.add(entry);
    }
    return list;
  }

  private List<Map<String, Object>> shards(ClusterMap map, Map<String, ServerStatus> servers) {
    List<Map<String, Object>> list = new ArrayList<>();
    for (Shard shard : map.getShardsList()) {
      Map<String, Long> applied = new TreeMap<>();
      Map<String, String> sums = new TreeMap<>();
      servers.forEach(
          (id, status) -> {
            for (ReplicaStatus replica : status.getReplicasList()) {
              if (replica.getShard() == shard.getShard()) {
                applied.put(id, replica.getAppliedIndex());
                sums.put(id, Long.toHexString(replica.getChecksum()));
              }
            }
          });
      Map<String, Object> entry = new LinkedHashMap<>();
      entry.put("shard", shard.getShard());
      entry.put("leader", shard.getLeader());
      entry.put("term", shard.getTerm());
      entry.put("applied", applied);
      entry.put("difference", Verdict.difference(shard, servers));
      if (checksums) {
        entry.put("checksums", sums);
      }
      list.add(entry);
    }
    return list;
  }

  private static String state(Picture seen, String id) {
    ServerStatus status = seen.servers.get(id);
    if (status == null) {
      return seen.verdict.strangers().containsKey(id) ? "OTHER CLUSTER" : "DOWN";
    }
    return (Verdict.unreachable(seen.map, seen.servers).containsKey(id)
            ? "UNREACHABLE"
            : status.getDiskFull()
                ? "DISK FULL"
                : status.getNotReadyCount() > 0 ? "NOT READY" : "up")
        + (seen.map.getDrainingList().contains(id) ? ", draining" : "");
  }

  /** Empty if there are enough servers for the replication that is configured. */
  private static String replicasSoFar(ClusterMap map) {
    int most = map.getShardsList().stream().mapToInt(Shard::getReplicasCount).max().orElse(0);
    return map.getServersCount() < map.getReplication()
        ? " (%s until more servers join)".formatted(Output.few(most, "replica"))
        : "";
  }

  private void text(Picture seen, List<Map<String, Object>> shards) {
    ClusterMap map = seen.map;
    Map<String, ServerStatus> answers = seen.servers;
    seen.verdict.problems().forEach(problem -> Output.line("%s", problem));
    Output.line(
        "cluster %s%s: %s, %s, replication %d%s, catalog led by %s, voters %s",
        map.getClusterId(),
        seen.verdict.healthy() ? " is healthy" : " is NOT healthy",
        Output.few(map.getServersCount(), "server"),
        Output.few(map.getShardCount(), "shard"),
        map.getReplication(),
        replicasSoFar(map),
        map.getCatalogLeader().isEmpty() ? "nobody" : map.getCatalogLeader(),
        String.join(", ", map.getCatalogReplicasList()));
    ServerStatus leading = answers.get(map.getCatalogLeader());
    if (leading != null && leading.getCatalogLimit() > 0) { // else an older server
      Output.line(
          "catalog: %s of %s",
          Output.bytes(leading.getCatalogBytes()), Output.bytes(leading.getCatalogLimit()));
    }
    System.out.println();
    List<List<String>> rows = new ArrayList<>();
    for (Server server : map.getServersList()) {
      ServerStatus s = answers.get(server.getId());
      rows.add(
          s == null
              ? List.of(
                  server.getId(),
                  server.getAddress(),
                  state(seen, server.getId()),
                  "",
                  "",
                  "",
                  "",
                  "",
                  "")
              : List.of(
                  server.getId(),
                  server.getAddress(),
                  state(seen, server.getId()),
                  String.valueOf(
                      map.getShardsList().stream()
                          .filter(shard -> shard.getLeader().equals(server.getId()))
                          .count()),
                  Output.bytes(s.getResidentBytes()),
                  Output.bytes(s.getMemoryTierBytes()),
                  Output.bytes(s.getRocksdbBytes()),
                  Output.bytes(s.getLogBytes()),
                  Output.bytes(s.getDiskFreeBytes())));
    }
    Output.table(
        List.of(
            "SERVER", "ADDRESS", "STATE", "LEADS", "RESIDENT", "BLOCKS", "ROCKSDB", "LOG", "FREE"),
        rows);
    answers.forEach(
        (id, status) -> {
          if (!status.getExposed().isEmpty()) {
            Output.line("server %s %s", id, status.getExposed());
          }
        });
    System.out.println();
    List<List<String>> shardRows = new ArrayList<>();
    for (Map<String, Object> shard : shards) {
      String leader = String.valueOf(shard.get("leader"));
      shardRows.add(
          List.of(
              String.valueOf(shard.get("shard")),
              leader.isEmpty() ? "NONE" : leader,
              String.valueOf(shard.get("term")),
              String.valueOf(shard.get("applied")),
              checksums ? String.valueOf(shard.get("checksums")) : ""));
    }
    Output.table(
        List.of("SHARD", "LEADER", "TERM", "APPLIED", checksums ? "CHECKSUMS" : ""), shardRows);
  }
}
