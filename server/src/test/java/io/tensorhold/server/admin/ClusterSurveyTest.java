package io.tensorhold.server.admin;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.raft.ReplicaSpace;
import io.tensorhold.server.raft.ShardStatus;
import java.io.IOException;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Which servers a majority needs while others are down or full. */
class ClusterSurveyTest {
  private final LocalCatalog catalog = new LocalCatalog();
  private final Set<String> down = new HashSet<>();
  private final Set<String> full = new HashSet<>();

  /** What s2 reports. */
  private List<ShardStatus> held = List.of();

  private final Set<String> stopped = new HashSet<>();
  private final Set<String> withoutCatalog = new HashSet<>();
  private ClusterSurvey survey;

  private static Server server(String id) {
    return Server.newBuilder().setId(id).setAddress(id + ":1").setRaftAddress(id + ":2").build();
  }

  private PeerStatus poll(Server server) throws IOException {
    if (down.contains(server.getId())) {
      throw new IOException("silent");
    }
    return new PeerStatus(
        server,
        reportOf(server.getId()),
        FormatLevel.LATEST,
        full.contains(server.getId()),
        new ReplicaSpace(0, 0),
        withoutCatalog.contains(server.getId()));
  }

  /** Servers other than s2 have a replica that knows no voters yet, unless it is stopped. */
  private List<ShardStatus> reportOf(String id) {
    if (stopped.contains(id)) {
      return List.of();
    }
    return id.equals("s2") && !held.isEmpty()
        ? held
        : List.of(new ShardStatus(0, false, List.of(), List.of(), 0, true, List.of()));
  }

  private static List<ShardStatus> shardOn(String... members) {
    return List.of(new ShardStatus(0, false, List.of(members), List.of(), 0, false, List.of()));
  }

  /** The catalog is on s1, s2 and s3, the shard on s1, s2 and s4. */
  @BeforeEach
  void place() {
    CatalogCommand.Builder found = CatalogCommand.newBuilder();
    found.getFoundBuilder().setClusterId("c").setServer(server("s1")).setShardCount(1);
    catalog.append(found.build()).join();
    for (String id : List.of("s2", "s3", "s4")) {
      catalog.append(CatalogCommand.newBuilder().setJoin(server(id)).build()).join();
    }
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(List.of("s1", "s2", "s3"));
    place.getPlaceBuilder().addShardsBuilder().addAllServers(List.of("s1", "s2", "s4"));
    catalog.append(place.build()).join();
    survey =
        new ClusterSurvey(
            catalog.server(server("asking")), this::poll, new ClusterSecret(false), () -> false);
  }

  @Test
  void serverThatAMajorityNeedsIsNotRemoved() {
    held = shardOn("s1", "s2", "s4");
    for (String silent : List.of("s3", "s4")) {
      down.add(silent);
      assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s2"))
          .hasMessageContaining("needed for a majority while the servers [%s]", silent);
      down.clear();
      survey.removals().requireMajorityWithout("s2");
    }
  }

  @Test
  void serverThatAnswersWithoutItsReplicaIsNoVoter() {
    held = shardOn("s1", "s2", "s4");
    stopped.add("s4");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s2"))
        .hasMessageContaining("the servers [s4] have no replica of it that runs");
    survey.removals().requireMajorityWithout("s3");
    survey.removals().requireMajorityWithout("s4");
    down.add("s1");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s1"))
        .hasMessageContaining("[s4]");
  }

  @Test
  void serverThatAnswersWithoutItsCatalogIsNoVoterOfThat() {
    held = shardOn("s1", "s2", "s4");
    catalog.members = List.of("s1", "s2", "s3");
    withoutCatalog.add("s2");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s3"))
        .hasMessageContaining("the catalog needs it while the servers [s2]");
    survey.removals().requireMajorityWithout("s2");
    survey.removals().requireMajorityWithout("s4");
  }

  @Test
  void votersOfAShardThatIsMovingCount() {
    held = shardOn("s2", "s3", "s4");
    down.add("s4");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s3"))
        .hasMessageContaining("needed for a majority while the servers [s4]");
  }

  @Test
  void lastServerThatCanRestoreAMajorityIsNotRemoved() {
    held = shardOn("s2", "s3", "s4");
    down.addAll(List.of("s3", "s4"));
    survey.removals().requireMajorityWithout("s3");
    CatalogCommand.Builder remove = CatalogCommand.newBuilder();
    remove.getRemoveBuilder().setServerId("s3");
    catalog.append(remove.build()).join();
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s4"))
        .hasMessageContaining("shard 0 would never have a majority again");
  }

  @Test
  void lastServerThatCanRestoreAMajorityIsNotReplaced() {
    held = shardOn("s2", "s3", "s4");
    down.addAll(List.of("s3", "s4"));
    survey.removals().requireReplaceable("s3");
    CatalogCommand.Builder replace = CatalogCommand.newBuilder();
    replace.getReplaceBuilder().setFormer("s3").setServer(server("s5"));
    catalog.append(replace.build()).join();
    survey.removals().requireReplaceable("s3"); // a retry
    assertThatThrownBy(() -> survey.removals().requireReplaceable("s4"))
        .hasMessageContaining("shard 0 would never have a majority again");
  }

  @Test
  void serverIsReplacedWhileTheOtherReplicasStillElect() {
    held = shardOn();
    down.add("s4");
    survey.removals().requireReplaceable("s4");
  }

  @Test
  void serverThatAShardIsOnlyMovingToCanBeReplaced() {
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addReplicas("s1").addShardsBuilder().addServers("s4");
    catalog.append(place.build()).join();
    down.add("s4");
    assertThatThrownBy(() -> survey.removals().requireReplaceable("s4"))
        .hasMessageContaining("only replica of shard 0");
    held = shardOn("s2");
    survey.removals().requireReplaceable("s4");
  }

  @Test
  void noSilentServerGoesWhileNoVoterOfAShardAnswers() {
    catalog.append(CatalogCommand.newBuilder().setJoin(server("s5")).build()).join();
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(List.of("s1", "s2", "s3"));
    place.getPlaceBuilder().addShardsBuilder().addAllServers(List.of("s3", "s4", "s5"));
    catalog.append(place.build()).join();
    down.addAll(List.of("s2", "s3", "s4", "s5"));

    for (String id : List.of("s2", "s5")) { // it may still be moving from s2
      assertThatThrownBy(() -> survey.removals().requireMajorityWithout(id))
          .hasMessageContaining("no other server that answers has a replica of shard 0");
      assertThatThrownBy(() -> survey.removals().requireReplaceable(id))
          .hasMessageContaining("can't be replaced yet");
    }
  }

  @Test
  void serverIsNotReplacedWhileTheOthersCopyFromIt() {
    held = List.of(new ShardStatus(0, false, List.of(), List.of(), 0, true, List.of()));
    down.add("s4");

    assertThatThrownBy(() -> survey.removals().requireReplaceable("s4"))
        .hasMessageContaining("only replica of shard 0");
  }

  /** The shard has only been on s4, and s1 and s2 are to get their first copies. */
  @Test
  void serverThatIsDownIsNotRemovedWhileAShardGrowsFromIt() {
    held = shardOn();
    down.add("s4");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s4"))
        .hasMessageContaining("no other server that answers has a replica of shard 0");
    held = shardOn("s1", "s2", "s4");
    survey.removals().requireMajorityWithout("s4");
  }

  @Test
  void serverThatIsDownIsNotRemovedWhileItsOnlyReplicaMoves() {
    // Without a drain: it was taken back, or the shard moves to a new server.
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addReplicas("s1").addShardsBuilder().addServers("s2");
    catalog.append(place.build()).join();
    down.add("s4");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s4"))
        .hasMessageContaining("no other server that answers has a replica of shard 0");
    held = shardOn("s2");
    survey.removals().requireMajorityWithout("s4");
  }

  /** Its disk is not mounted, or the replica waits for a repair. */
  @Test
  void serverThatAnswersIsNotRemovedWhileNoReplicaOfAShardRuns() {
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addReplicas("s1").addShardsBuilder().addServers("s2");
    catalog.append(place.build()).join();
    stopped.add("s4");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s4"))
        .hasMessageContaining("no other server that answers has a replica of shard 0");
    held = shardOn("s2");
    survey.removals().requireMajorityWithout("s4");
  }

  private void remove(String id) {
    CatalogCommand.Builder remove = CatalogCommand.newBuilder();
    remove.getRemoveBuilder().setServerId(id);
    catalog.append(remove.build()).join();
  }

  @Test
  void oneOfTwoServersGoesBeforeItsShardsOnlyIfTheCatalogWaitsForIt() {
    remove("s3");
    remove("s4");
    held = shardOn("s1", "s2");
    catalog.members = List.of("s1");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s2"))
        .hasMessageContaining("drain it first");
    catalog.members = List.of("s1", "s2");
    survey.removals().requireMajorityWithout("s2");
  }

  @Test
  void votersThatAShardIsAboutToGetKeepTheirMajority() {
    catalog.append(CatalogCommand.newBuilder().setJoin(server("s5")).build()).join();
    List<String> now = List.of("s1", "s2", "s4");
    List<List<String>> change = List.of(now, List.of("s2", "s3", "s5"));
    held = List.of(new ShardStatus(0, true, now, List.of(), 0, false, change));
    survey.removals().requireMajorityWithout("s3");
    remove("s3");

    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s5"))
        .hasMessageContaining("needs it for a majority of [s2, s3, s5]");
    assertThatThrownBy(() -> survey.removals().requireReplaceable("s5"))
        .hasMessageContaining("can't be replaced yet");
    held = shardOn("s1", "s2", "s4");
    survey.removals().requireMajorityWithout("s5");
  }

  @Test
  void fullDisksCountOnceAMajorityNeedsOne() {
    full.addAll(List.of("s3", "s4"));
    assertThat(survey.fullVoters(shardOn("s1", "s2", "s4"))).isEmpty();
    assertThat(survey.fullVoters(shardOn("s1", "s3", "s4"))).containsExactly("s3", "s4");
    full.add("s2");
    assertThat(survey.fullVoters(shardOn())).containsExactly("s2", "s4");
    down.add("s2");
    assertThat(survey.fullVoters(shardOn("s1", "s2", "s4"))).containsExactly("s4");
  }

  @Test
  void serverThatIsDownOrInOtherGroupsCanBeRemoved() {
    held = shardOn("s1", "s2", "s4");
    down.add("s3");
    survey.removals().requireMajorityWithout("s3");
    survey.removals().requireMajorityWithout("s4");
  }

  /** The shard has a leader, which is busy with the copy for a third voter. */
  @Test
  void oneOfTwoVotersIsNeitherRemovedNorReplaced() {
    held = List.of(new ShardStatus(0, true, List.of("s2", "s4"), List.of(), 0, false, List.of()));
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s4"))
        .hasMessageContaining("drain it");
    survey.removals().requireMajorityWithout("s3");

    down.add("s4");
    assertThatThrownBy(() -> survey.removals().requireMajorityWithout("s4"))
        .hasMessageContaining("shard 0 would never have a majority again");
    assertThatThrownBy(() -> survey.removals().requireReplaceable("s4"))
        .hasMessageContaining("shard 0 would never have a majority again");
  }
}
