package io.tensorhold.cli;

import static java.util.stream.Collectors.joining;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.ReplicaStatus;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.ServerStatus;
import io.tensorhold.proto.v1.Shard;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/**
 * Whether a cluster is healthy: every server answers and is ready, every shard has a leader and all
 * of its replicas, and they are equal.
 *
 * @param problems what is wrong, the worst first; empty: nothing
 * @param strangers by the ids of servers, who answers at their address instead
 */
record Verdict(List<String> problems, Map<String, String> strangers) {
  private static final String DISK_FULL = "the disk is full";

  /**
   * Judges a cluster by the answers of its servers.
   *
   * @param answers by the ids of the servers that were asked; those of others are removed
   */
  static Verdict of(ClusterMap map, Map<String, ServerStatus> answers) {
    Map<String, String> strangers = strangers(map, answers);
    ShardHealth health = ShardHealth.of(map, answers);
    List<String> problems = new ArrayList<>();
    if (!health.leaderless().isEmpty()) {
      problems.add("shards %s have no leader: nobody can use them".formatted(health.leaderless()));
    }
    if (map.getCatalogLeader().isEmpty()) {
      problems.add("the catalog has no leader: nothing can be created or moved");
    }
    for (Shard shard : map.getShardsList()) {
      String difference = difference(shard, answers);
      if (!difference.isEmpty()) {
        problems.add("shard %d: replicas differ: %s".formatted(shard.getShard(), difference));
      }
    }
    for (Shard shard : map.getShardsList()) {
      String sums = unequal(shard, answers);
      if (!sums.isEmpty()) {
        problems.add(
            "shard %d: checksums of replicas differ: %s".formatted(shard.getShard(), sums));
      }
    }
    answers.forEach((id, status) -> problems.addAll(damage(id, status)));
    Map<String, String> unreachable = unreachable(map, answers);
    for (Server server : map.getServersList()) {
      String id = server.getId();
      String name = "server %s (%s)".formatted(id, server.getAddress());
      if (strangers.containsKey(id)) {
        problems.add("%s: %s".formatted(name, strangers.get(id)));
      } else if (unreachable.containsKey(id)) {
        problems.add("%s can't be reached by the others: %s".formatted(name, unreachable.get(id)));
      } else if (!answers.containsKey(id)) {
        problems.add("%s does not answer".formatted(name));
      }
    }
    List<String> behind = new ArrayList<>();
    for (Server server : map.getServersList()) {
      ServerStatus status = answers.get(server.getId());
      String name = "server %s (%s)".formatted(server.getId(), server.getAddress());
      if (status != null && status.getDiskFull()) {
        problems.add(
            "%s: %s, %s are free"
                .formatted(name, DISK_FULL, Output.bytes(status.getDiskFreeBytes())));
      }
      if (status != null) {
        status.getNotReadyList().stream()
            .filter(problem -> !problem.startsWith(DISK_FULL))
            .forEach(problem -> behind.add("%s is not ready: %s".formatted(name, problem)));
      }
    }
    if (!health.underReplicated().isEmpty()) {
      problems.add(
          "fewer than %d replicas: shards %s"
              .formatted(map.getReplication(), health.underReplicated()));
    }
    problems.addAll(behind);
    return new Verdict(problems, strangers);
  }

  private static List<String> damage(String server, ServerStatus status) {
    return status.getReplicasList().stream()
        .filter(replica -> replica.getDamagedFilesCount() > 0)
        .map(
            replica ->
                "shard %d: no other replica can repair the damaged file %s of server %s: delete the damaged model. If the file stays, restore a backup into a new cluster"
                    .formatted(replica.getShard(), replica.getDamagedFiles(0), server))
        .toList();
  }

  boolean healthy() {
    return problems.isEmpty();
  }

  /** Servers that the leader of the catalog can't reach, with the cause. */
  static Map<String, String> unreachable(ClusterMap map, Map<String, ServerStatus> answers) {
    ServerStatus leader = answers.get(map.getCatalogLeader());
    return leader == null ? Map.of() : leader.getUnreachableMap();
  }

  /** A server that lost its data, and was started anew without the cluster, has another id. */
  private static Map<String, String> strangers(ClusterMap map, Map<String, ServerStatus> answers) {
    Map<String, String> strangers = new TreeMap<>();
    for (Server server : map.getServersList()) {
      ServerStatus status = answers.get(server.getId());
      String answered = status == null ? "" : status.getServer().getId();
      if (!answered.isEmpty() && !answered.equals(server.getId())) {
        strangers.put(
            server.getId(),
            "server %s answers there, which belongs to another cluster".formatted(answered));
        answers.remove(server.getId());
      }
    }
    return strangers;
  }

  /**
   * Checksums that replicas have after the same entry of the log, where they are not equal; "" if
   * they are, or nobody has asked for them.
   */
  private static String unequal(Shard shard, Map<String, ServerStatus> answers) {
    Map<Long, Map<String, Long>> sums = new TreeMap<>();
    answers.forEach(
        (id, status) ->
            status.getReplicasList().stream()
                .filter(one -> one.getShard() == shard.getShard() && one.getChecksum() != 0)
                .forEach(
                    one ->
                        sums.computeIfAbsent(one.getAppliedIndex(), index -> new TreeMap<>())
                            .put(id, one.getChecksum())));
    return sums.entrySet().stream()
        .filter(after -> after.getValue().values().stream().distinct().count() > 1)
        .map(
            after ->
                after.getValue().entrySet().stream()
                    .map(sum -> "server %s has %016x".formatted(sum.getKey(), sum.getValue()))
                    .collect(joining(", ", "after entry " + after.getKey() + " ", "")))
        .collect(joining("; "));
  }

  static String difference(Shard shard, Map<String, ServerStatus> servers) {
    ServerStatus leader = servers.get(shard.getLeader());
    return leader == null
        ? ""
        : leader.getReplicasList().stream()
            .filter(replica -> replica.getShard() == shard.getShard())
            .map(ReplicaStatus::getDifference)
            .findFirst()
            .orElse("");
  }
}
