package io.tensorhold.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.ClusterMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class MapChoiceTest {
  /** The answer of the first of some servers. */
  private static ClusterMap map(String cluster, String... servers) {
    ClusterMap.Builder map = ClusterMap.newBuilder().setClusterId(cluster);
    List.of(servers).forEach(one -> map.addServersBuilder().setId(one).setAddress(one));
    return map.setAnsweredBy(servers[0]).build();
  }

  @Test
  void aStrangerAtAMembersAddressIsLeftOut() {
    ClusterMap ours = map("ours", "a", "b");
    assertThat(MapChoice.ofOneCluster(Map.of("a", ours, "b", map("new", "b")), null))
        .containsExactly(ours);
  }

  @Test
  void clustersThatDoNotKnowEachOtherAreRefusedUnlessTheClientIsInOne() {
    ClusterMap ours = map("ours", "a");
    Map<String, ClusterMap> answers = Map.of("a", ours, "b", map("theirs", "b"));
    assertThatThrownBy(() -> MapChoice.ofOneCluster(answers, null))
        .hasMessageContaining("a is of ours, b is of theirs");
    assertThat(MapChoice.ofOneCluster(answers, ours)).containsExactly(ours);
  }

  @Test
  void aServerWhoseCatalogIsEmptyYetIsOfNoOtherCluster() {
    ClusterMap ours = map("ours", "a");
    ClusterMap empty = ClusterMap.getDefaultInstance();
    assertThat(MapChoice.ofOneCluster(Map.of("a", ours, "b", empty), empty)).containsExactly(ours);
    assertThat(MapChoice.ofOneCluster(Map.of("b", empty), null)).containsExactly(empty);
  }
}
