package io.tensorhold.server.admin;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.LocalCatalog;
import io.tensorhold.server.raft.ReplicaSpace;
import io.tensorhold.server.raft.ShardStatus;
import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** A shard of 100 bytes on server s2 that is to move to s3, whose disk fills up meanwhile. */
class ReplicaPlacerTest {
  private static final ReplicaSpace ENOUGH = new ReplicaSpace(1000, 0);

  private LocalCatalog catalog = new LocalCatalog();

  /** What the servers besides the catalog's leader report, by their ids. */
  private final Map<String, PeerStatus> reports = new HashMap<>();

  private ClusterSurvey survey;
  private ReplicaPlacer placer;

  private static Server server(String id) {
    return Server.newBuilder().setId(id).setAddress(id + ":1").setRaftAddress(id + ":2").build();
  }

  private static ShardStatus replica(boolean leads, String... members) {
    return new ShardStatus(0, leads, List.of(members), List.of(), 100, false, List.of());
  }

  private void report(String id, boolean diskFull, ReplicaSpace space, ShardStatus... shards) {
    reports.put(
        id,
        new PeerStatus(
            Server.newBuilder().setId(id).build(),
            List.of(shards),
            FormatLevel.LATEST,
            diskFull,
            space,
            false));
  }

  private PeerStatus poll(Server server) throws IOException {
    PeerStatus report = reports.get(server.getId());
    if (report == null) {
      throw new IOException("silent");
    }
    return report;
  }

  private List<String> placed() {
    return catalog.state().map().getShards(0).getReplicasList();
  }

  @BeforeEach
  void move() {
    move(1, List.of("s3"));
  }

  private void move(int replication, List<String> holders) {
    catalog = new LocalCatalog();
    CatalogCommand.Builder found = CatalogCommand.newBuilder();
    found.getFoundBuilder().setClusterId("c").setServer(server("s1")).setShardCount(1);
    found.getFoundBuilder().setReplication(replication);
    catalog.append(found.build()).join();
    for (String id : List.of("s2", "s3", "s4", "s5", "s6")) {
      catalog.append(CatalogCommand.newBuilder().setJoin(server(id)).build()).join();
      report(id, false, ENOUGH);
    }
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addReplicas("s1").addShardsBuilder().addAllServers(holders);
    catalog.append(place.build()).join();
    survey =
        new ClusterSurvey(
            catalog.server(server("s1")), this::poll, new ClusterSecret(false), () -> true);
    placer = new ReplicaPlacer(catalog, survey, Duration.ofHours(1));
  }

  @Test
  void shardWhoseCopyIsRefusedStaysAndThenMovesToAServerWithSpace() {
    report("s2", false, ENOUGH, replica(true, "s2"));
    report("s3", false, ENOUGH, replica(false));
    placer.abandonMoves();
    assertThat(placed()).as("while it is copied").containsExactly("s3");

    report("s3", false, new ReplicaSpace(90, 10), replica(false));
    placer.abandonMoves();
    assertThat(placed()).containsExactly("s2");

    report("s3", false, new ReplicaSpace(200, 10)); // its other replicas need that
    CatalogCommand.Builder drain = CatalogCommand.newBuilder();
    drain.getDrainBuilder().setServerId("s2");
    catalog.append(drain.build()).join();
    assertThat(placer.place()).isEmpty();
    assertThat(placed()).containsExactly("s4");
  }

  /** It can't even create the replica, and so never asks for a copy. */
  @Test
  void shardStaysIfTheDiskToGetItIsFull() {
    move(3, List.of("s2", "s3", "s4"));
    report("s2", false, ENOUGH, replica(true, "s2"));
    report("s3", true, new ReplicaSpace(0, 0));
    placer.abandonMoves();
    assertThat(placed()).containsExactly("s2");
  }

  @Test
  void shardStaysIfTheServerToGetItIsDrained() {
    report("s2", false, ENOUGH, replica(true, "s2"));
    CatalogCommand.Builder drain = CatalogCommand.newBuilder();
    drain.getDrainBuilder().setServerId("s3");
    catalog.append(drain.build()).join();
    placer.abandonMoves();
    assertThat(placed()).containsExactly("s2");
  }

  @Test
  void catalogGetsAnotherVoterBesideAPlannedOneWhoseDiskIsFull() {
    move(3, List.of("s2", "s3", "s4"));
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addAllReplicas(List.of("s1", "s2", "s3"));
    place.getPlaceBuilder().addShardsBuilder().addAllServers(placed());
    catalog.append(place.build()).join();
    report("s3", true, new ReplicaSpace(0, 0));
    report("s4", true, new ReplicaSpace(0, 0));

    catalog.members = List.of("s1", "s2", "s3");
    placer.abandonMoves();
    assertThat(catalog.state().map().getCatalogReplicasList()).as("if it votes").hasSize(3);

    catalog.members = List.of("s1");
    placer.abandonMoves();
    placer.abandonMoves();
    assertThat(catalog.state().map().getCatalogReplicasList())
        .containsExactly("s1", "s2", "s3", "s5");
  }

  /** Without it, the leader would log members of which no majority can ever vote. */
  @Test
  void serverKeepsACopyThatTheLeaderIsGivingAVote() {
    move(1, List.of("s2"));
    List<List<String>> change = List.of(List.of("s2"), List.of("s1", "s2"));
    report(
        "s2", false, ENOUGH, new ShardStatus(0, true, List.of("s2"), List.of(), 1, false, change));
    assertThat(survey.removedHere(0)).isFalse();

    report("s2", false, ENOUGH, replica(true, "s2"));
    assertThat(survey.removedHere(0)).isTrue();
  }

  /** The server could not be removed otherwise: the catalog has it as the only replica. */
  @Test
  void shardStaysIfTheOnlyServerToGetItIsGone() {
    report("s2", false, ENOUGH, replica(true, "s2"));
    reports.remove("s3");
    placer.abandonMoves();
    assertThat(placed()).as("while it may be restarting").containsExactly("s3");
    new ReplicaPlacer(catalog, survey, Duration.ZERO).abandonMoves();
    assertThat(placed()).containsExactly("s2");
  }

  /** A placement is computed before it is logged, and a server may be removed in between. */
  @Test
  void shardsMoveAgainAfterAPlacementThatNamesARemovedServer() {
    CatalogCommand.Builder place = CatalogCommand.newBuilder();
    place.getPlaceBuilder().addReplicas("s1").addReplicas("gone");
    place.getPlaceBuilder().addShardsBuilder().addServers("gone");
    catalog.append(place.build()).join();
    report("s2", false, ENOUGH, replica(true, "s2"));

    placer.abandonMoves();
    assertThat(placed()).containsExactly("s2");
    CatalogCommand.Builder drain = CatalogCommand.newBuilder();
    drain.getDrainBuilder().setServerId("s2");
    catalog.append(drain.build()).join();
    var _ = placer.place();
    assertThat(catalog.state().map().getCatalogReplicasList()).containsExactly("s1");
    var _ = placer.place();
    assertThat(placed()).containsExactly("s3");
  }

  private void remove(String id) {
    CatalogCommand.Builder remove = CatalogCommand.newBuilder();
    remove.getRemoveBuilder().setServerId(id);
    catalog.append(remove.build()).join();
  }

  @Test
  void votersTakeThePlacesOfRemovedServersThatWereToFollowThem() {
    move(3, List.of("s4", "s5", "s6"));
    report("s2", false, ENOUGH, replica(true, "s2", "s3", "s4"));
    CatalogCommand.Builder drain = CatalogCommand.newBuilder();
    drain.getDrainBuilder().setServerId("s2");
    catalog.append(drain.build()).join();

    remove("s5");
    placer.abandonMoves();
    assertThat(placed()).containsExactly("s4", "s6", "s3");
    remove("s6");
    placer.abandonMoves();
    assertThat(placed()).containsExactly("s4", "s3", "s2");
  }

  @Test
  void abandonedMoveKeepsAllVotersThoughItsPlacementWasShort() {
    move(3, List.of("s4", "s5", "s6"));
    report("s2", false, ENOUGH, replica(true, "s2", "s3", "s4"));
    report("s6", false, new ReplicaSpace(90, 10), replica(false));
    remove("s5");
    placer.abandonMoves();
    assertThat(placed()).containsExactlyInAnyOrder("s2", "s3", "s4");
  }

  /** It would give the leadership back as often as it gets it. */
  @Test
  void shardStaysIfTheServerThatHasCopiedItIsTooFullToLeadIt() {
    report("s2", false, ENOUGH, replica(true, "s2", "s3"));
    report("s3", true, new ReplicaSpace(0, 0), replica(false, "s2", "s3"));
    placer.abandonMoves();
    assertThat(placed()).containsExactly("s2");
  }

  @Test
  void replicaThatCatchesUpOnAFullDiskKeepsItsPlace() {
    report("s3", true, new ReplicaSpace(0, 10), replica(true, "s3"));
    placer.abandonMoves();
    assertThat(placed()).containsExactly("s3");
  }
}
