package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.server.raft.ShardStatus;
import java.util.ArrayList;
import java.util.List;

/**
 * What the cluster still expects of a server that has started: to vote on the shards and the
 * catalog that are placed on it, or to fill the place of a server that was removed.
 *
 * <p>Until then the cluster may not survive the loss of another server, and Kubernetes evicts the
 * next one as soon as this one is ready.
 */
final class MissingVotes {
  private MissingVotes() {}

  /**
   * A line for each kind of vote that a server has yet to take up.
   *
   * @param catalogVoters as the server knows them
   * @param held its replicas of shards
   */
  static List<String> of(
      String server, ClusterMap map, List<String> catalogVoters, List<ShardStatus> held) {
    if (map.getServersList().stream().noneMatch(one -> one.getId().equals(server))) {
      return List.of("the cluster's map does not have this server yet");
    }
    List<Integer> placed =
        map.getShardsList().stream()
            .filter(shard -> shard.getReplicasList().contains(server))
            .map(Shard::getShard)
            .toList();
    List<Integer> waiting = new ArrayList<>(placed);
    held.stream()
        .filter(shard -> shard.members().contains(server))
        .forEach(shard -> waiting.remove(Integer.valueOf(shard.shard())));
    List<String> missing = new ArrayList<>();
    if (!waiting.isEmpty()) {
      missing.add("shards %s are placed on this server, which has no vote yet".formatted(waiting));
    }
    if (map.getCatalogReplicasList().contains(server) && !catalogVoters.contains(server)) {
      missing.add("the catalog is placed on this server, which has no vote yet");
    }
    if (placed.isEmpty() && !map.getDrainingList().contains(server) && lacksReplicas(map)) {
      missing.add("shards lack replicas, and none is placed on this server yet");
    }
    return List.copyOf(missing);
  }

  private static boolean lacksReplicas(ClusterMap map) {
    return map.getServersCount() - map.getDrainingCount() >= map.getReplication()
        && map.getShardsList().stream()
            .anyMatch(shard -> shard.getReplicasCount() < map.getReplication());
  }
}
