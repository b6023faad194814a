package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.DiskBudget;
import io.tensorhold.server.catalog.Placement;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.ShardStatus;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Places replicas once there are enough servers, and again when servers come and go. Used by the
 * catalog's leader.
 *
 * <p>A server that does not respond gets none, nor does one whose disk has no space; while one that
 * holds some is unreachable, none move. A move to a server whose disk fills up before the move has
 * ended is abandoned, so that the shard can move elsewhere.
 */
final class ReplicaPlacer {
  private static final Logger log = LoggerFactory.getLogger(ReplicaPlacer.class);

  private final CatalogLog catalog;
  private final ClusterSurvey survey;
  private final Duration gone;

  /**
   * A placer for the catalog's leader.
   *
   * @param gone silence of a server after which it is no longer to get a shard's only replica
   */
  ReplicaPlacer(CatalogLog catalog, ClusterSurvey survey, Duration gone) {
    this.gone = gone;
    this.catalog = catalog;
    this.survey = survey;
  }

  /**
   * Changes the placement if that is due; returns what keeps shards from being fully replicated.
   */
  List<String> place() {
    ClusterMap map = catalog.state().map();
    if (map.getShardsCount() == 0 || !catalog.leadership().leads()) {
      return List.of();
    }
    Placement now =
        new Placement(
            map.getCatalogReplicasList(),
            map.getShardsList().stream()
                .map(shard -> List.copyOf(shard.getReplicasList()))
                .toList());
    Placement possible = among(idsOf(map), now);
    if (!possible.equals(now)) {
      append(possible);
      return List.of();
    }
    Set<String> holders = now.holders();
    Set<String> unreachable = survey.unreachable().keySet();
    List<String> servers =
        map.getServersList().stream()
            .map(Server::getId)
            .filter(id -> !map.getDrainingList().contains(id))
            .filter(id -> holders.contains(id) || !unreachable.contains(id))
            .toList();
    int replication = map.getReplication();
    if (now.balanced(servers, replication, DiskBudget.unlimited()).equals(now)) {
      return List.of(); // which needs no reports
    }
    DiskBudget disks = disks(map.getShardsCount());
    Placement even = now.balanced(servers, replication, disks);
    holders.addAll(servers);
    // One change after another, so that no server gets a replica again whose files it still holds.
    if (!even.equals(now) && survey.settled(holders)) {
      append(even);
      log.info("replicas are to move: {}", even.changesSince(now));
    }
    return even.shortOfSpace(servers, replication, disks);
  }

  private static List<String> idsOf(ClusterMap map) {
    return map.getServersList().stream().map(Server::getId).toList();
  }

  /**
   * A placement without former servers. One that was removed while a placement was on its way to
   * the log is in it again, and every later change would wait for its report. A shard that is
   * placed on no other server is left to {@link #abandonMoves}.
   */
  private static Placement among(List<String> servers, Placement placement) {
    UnaryOperator<List<String>> without =
        holders -> {
          List<String> present = holders.stream().filter(servers::contains).toList();
          return present.isEmpty() ? holders : present;
        };
    return new Placement(
        without.apply(placement.catalog()), placement.shards().stream().map(without).toList());
  }

  /**
   * Places shards where they still are if the servers that they move to have no space for them, are
   * drained, were removed, or the only one is gone. The next rounds move them to others.
   */
  void abandonMoves() {
    ClusterMap map = catalog.state().map();
    Map<String, PeerStatus> reports = survey.reports();
    Set<String> silent = survey.unreachable(gone).keySet();
    List<String> servers = idsOf(map);
    Predicate<String> isGone = id -> silent.contains(id) || !servers.contains(id);
    Predicate<String> takesNone =
        id ->
            map.getDrainingList().contains(id)
                || (reports.containsKey(id) && lacksSpace(reports.get(id)));
    List<List<String>> placed = new ArrayList<>();
    map.getShardsList().forEach(shard -> placed.add(List.copyOf(shard.getReplicasList())));
    List<Integer> abandoned = new ArrayList<>();
    reports.forEach(
        (leader, report) -> {
          for (ShardStatus shard : report.shards()) {
            if (!shard.leads()) {
              continue;
            }
            List<String> before = placed.get(shard.shard());
            boolean stuck = isStuck(leader, shard, before, reports, isGone, takesNone);
            List<String> now =
                filled(stuck ? present(leader, shard, before, map) : before, shard, map);
            if (!now.equals(before)) {
              placed.set(shard.shard(), now);
              abandoned.add(shard.shard());
            }
          }
        });
    List<String> voters = withSubstitutes(map, reports, takesNone);
    if (!abandoned.isEmpty() || !voters.equals(map.getCatalogReplicasList())) {
      append(new Placement(voters, placed));
    }
    if (!abandoned.isEmpty()) {
      log.info(
          "shards {} stay where they are: the servers to get them lack space, are drained or are gone",
          abandoned);
    }
  }

  private static boolean lacksSpace(PeerStatus report) {
    return report.diskFull() || report.space().missing() > 0;
  }

  /**
   * The catalog's planned voters, with others beside those that have no vote yet and a full disk.
   * None is taken back: it may be getting its vote just now, and could not give it up.
   */
  private List<String> withSubstitutes(
      ClusterMap map, Map<String, PeerStatus> reports, Predicate<String> takesNone) {
    List<String> planned = map.getCatalogReplicasList();
    List<String> members = catalog.members();
    long full =
        planned.stream()
            .filter(id -> !members.contains(id))
            .filter(id -> reports.containsKey(id) && reports.get(id).diskFull())
            .count();
    long lacking = full == 0 ? 0 : Math.max(0, map.getReplication() - (planned.size() - full));
    Stream<String> others =
        idsOf(map).stream()
            .filter(id -> !planned.contains(id) && reports.containsKey(id) && !takesNone.test(id))
            .sorted();
    return Stream.concat(planned.stream(), others.limit(lacking)).toList();
  }

  /**
   * Whether a server that is to get a shard takes no replicas, the only one is gone, or all that
   * are to keep it are too full to lead it.
   */
  private static boolean isStuck(
      String leader,
      ShardStatus shard,
      List<String> placed,
      Map<String, PeerStatus> reports,
      Predicate<String> isGone,
      Predicate<String> takesNone) {
    if (shard.members().isEmpty()) {
      return false; // they are being changed
    }
    if (placed.size() == 1
        && isGone.test(placed.getFirst())
        && !shard.members().containsAll(placed)) {
      return true; // the catalog would refuse to remove that server
    }
    return placed.stream().filter(id -> !shard.members().contains(id)).anyMatch(takesNone)
        || (!placed.contains(leader)
            && placed.stream()
                .allMatch(id -> reports.containsKey(id) && reports.get(id).diskFull()));
  }

  /** The present members of a shard, its leader first, without those that came in addition. */
  private static List<String> present(
      String leader, ShardStatus shard, List<String> placed, ClusterMap map) {
    List<String> servers = idsOf(map);
    return Stream.concat(
            Stream.of(leader),
            shard.members().stream()
                .filter(id -> !id.equals(leader) && servers.contains(id))
                .sorted(Comparator.comparing(placed::contains)))
        .limit(placed.size())
        .toList();
  }

  /** Holders, and in the place of removed ones those that were to give the shard up. */
  private static List<String> filled(List<String> holders, ShardStatus shard, ClusterMap map) {
    Stream<String> leaving =
        shard.members().stream()
            .filter(idsOf(map)::contains)
            .filter(id -> !holders.contains(id))
            .sorted(Comparator.comparing(map.getDrainingList()::contains));
    return Stream.concat(holders.stream(), leaving)
        .limit(Math.max(holders.size(), map.getReplication()))
        .toList();
  }

  private void append(Placement placement) {
    CatalogCommand.Builder command = CatalogCommand.newBuilder();
    command.getPlaceBuilder().addAllReplicas(placement.catalog());
    placement
        .shards()
        .forEach(one -> command.getPlaceBuilder().addShardsBuilder().addAllServers(one));
    catalog.append(command.build()).join();
  }

  /** What the servers that respond report of their disks and replicas. */
  private DiskBudget disks(int shards) {
    Map<String, Long> free = new HashMap<>();
    long[] sizes = new long[shards];
    survey
        .reports()
        .forEach(
            (id, report) -> {
              // Replicas that wait for space come first, and so do writes.
              free.put(id, lacksSpace(report) ? 0 : report.space().free());
              for (ShardStatus held : report.shards()) {
                sizes[held.shard()] = Math.max(sizes[held.shard()], held.bytes());
              }
            });
    return new DiskBudget(IntStream.range(0, shards).mapToObj(i -> sizes[i]).toList(), free);
  }
}
