package io.tensorhold.client;

import io.tensorhold.proto.v1.ClusterMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/** Which cluster a client is in, if its addresses answer for several. */
final class MapChoice {
  private MapChoice() {}

  /**
   * The maps of one cluster: the known one, or else the one that has all the others' addresses for
   * its own servers, which have then lost their disks.
   *
   * @param answers by the address that was asked
   * @throws TensorholdException CLUSTER_MISMATCH if neither tells
   */
  static List<ClusterMap> ofOneCluster(
      Map<String, ClusterMap> answers, @Nullable ClusterMap known) {
    Map<String, List<ClusterMap>> byCluster =
        answers.values().stream()
            .collect(
                Collectors.groupingBy(
                    ClusterMap::getClusterId, LinkedHashMap::new, Collectors.toList()));
    if (byCluster.size() > 1) {
      byCluster.remove(""); // of servers whose catalog is empty yet
    }
    List<ClusterMap> same = known == null ? null : byCluster.get(known.getClusterId());
    if (same != null) {
      return same;
    }
    List<List<ClusterMap>> whole =
        byCluster.values().stream()
            .filter(maps -> answers.values().stream().allMatch(one -> covers(maps, one)))
            .toList();
    if (whole.size() == 1) {
      return whole.getFirst();
    }
    throw new TensorholdException(
        "CLUSTER_MISMATCH",
        answers.entrySet().stream()
            .map(one -> "%s is of %s".formatted(one.getKey(), one.getValue().getClusterId()))
            .sorted()
            .collect(
                Collectors.joining(
                    ", ", "the servers are of different clusters: ", "; name those of one")));
  }

  private static boolean covers(List<ClusterMap> cluster, ClusterMap answer) {
    String address = CachedMap.address(answer, answer.getAnsweredBy());
    return answer.getClusterId().isEmpty()
        || cluster.getFirst().getClusterId().equals(answer.getClusterId())
        || cluster.stream()
            .flatMap(map -> map.getServersList().stream())
            .anyMatch(server -> server.getAddress().equals(address));
  }
}
