package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.CatalogLog;
import io.tensorhold.server.raft.ShardStatus;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.Predicate;
import java.util.stream.Stream;

/**
 * Whether the cluster can do without a server. One that is removed or replaced ends and can't
 * return, so this goes by the voters that the shards report now, not only by their placement.
 */
public final class Removals {
  /** Detail of a refusal by {@link #requireReplaceable}: the id of the server, which it keeps. */
  public static final String IRREPLACEABLE = "irreplaceable";

  /** Further detail of such a refusal, if it may end once other servers answer. */
  public static final String UNDECIDED = "undecided";

  private final CatalogLog catalog;
  private final PeerPoller polls;

  Removals(CatalogLog catalog, PeerPoller polls) {
    this.catalog = catalog;
    this.polls = polls;
  }

  /** Shards whose only replica is on a server. */
  public List<Integer> onlyOn(String serverId) {
    for (Server server : catalog.state().map().getServersList()) {
      if (server.getId().equals(serverId)) {
        try {
          return polls.pollNow(server).shards().stream()
              .filter(held -> held.members().equals(List.of(serverId)))
              .map(ShardStatus::shard)
              .toList();
        } catch (IOException gone) {
          return List.of();
        }
      }
    }
    return List.of();
  }

  /**
   * Refuses the removal of a server if the catalog or a shard needs its vote: the group would be
   * down until the others are back, or for good.
   *
   * @throws Refusal REQUEST_INVALID
   */
  public void requireMajorityWithout(String serverId) {
    ClusterMap map = catalog.state().map();
    Map<String, PeerStatus> reports = polls.pollAllNow(map.getServersList());
    Set<String> responding = reports.keySet();
    List<ShardStatus> held =
        reports.values().stream().flatMap(report -> report.shards().stream()).toList();
    List<ShardStatus> voting =
        held.stream().filter(one -> one.leads() || !one.members().isEmpty()).toList();
    Optional<String> loss =
        withoutVoter(map, voting) // one that answers may have it on a disk that is not mounted
            // The catalog itself refuses to remove the only server of a shard.
            .filter(shard -> !shard.getReplicasList().equals(List.of(serverId)))
            .map(
                shard ->
                    "no other server that answers has a replica of shard %d, which is placed on %s"
                        .formatted(shard.getShard(), shard.getReplicasList()))
            .findFirst()
            .or(
                () ->
                    responding.contains(serverId)
                        ? Optional.empty()
                        : lostMajority(serverId, map, held));
    if (loss.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s can't be removed: %s; try again if another has just started. Else start the servers that are down and mount their disks, or if their data are lost, restore a backup into a new cluster"
                  .formatted(serverId, loss.get()))
          .with("value", serverId);
    }
    if (responding.contains(serverId)) {
      requireOtherVoters(serverId, map, responding, held);
    }
    requireRunningReplicas(serverId, map, reports);
    requireRunningCatalog(serverId, reports);
    Optional<String> change = changeInNeed(serverId, map, held);
    if (change.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s can't be removed yet: %s".formatted(serverId, change.get()))
          .with("value", serverId);
    }
  }

  /** The checks of a server that answers, and so is a part of majorities now. */
  private void requireOtherVoters(
      String serverId, ClusterMap map, Set<String> responding, List<ShardStatus> held) {
    List<List<String>> groups = new ArrayList<>(List.of(map.getCatalogReplicasList()));
    map.getShardsList().forEach(shard -> groups.add(shard.getReplicasList()));
    held.forEach(shard -> groups.add(shard.members())); // others than the catalog's during a move
    for (List<String> members : groups) {
      List<String> silent = members.stream().filter(id -> !responding.contains(id)).toList();
      if (members.contains(serverId)
          && !silent.isEmpty()
          && 2 * silent.size() >= members.size() - 1) {
        throw new Refusal(
                Reason.REQUEST_INVALID,
                "server %s can't be removed: it is needed for a majority while the servers %s don't answer; start or remove those first"
                    .formatted(serverId, silent))
            .with("value", serverId);
      }
    }
    // The catalog keeps one of its last two voters until it has left the shards. Any other server
    // ends as soon as it has left the catalog, though a shard may be busy with a copy for hours.
    boolean kept =
        map.getServersCount() == 2
            && catalog.members().size() == 2
            && catalog.members().contains(serverId);
    Optional<String> needed = kept ? Optional.empty() : lostMajority(serverId, map, held);
    if (needed.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s can't be removed yet: %s; drain it first, which waits until its replicas have moved"
                  .formatted(serverId, needed.get()))
          .with("value", serverId);
    }
  }

  /**
   * A server that answers may have lost its replica, or wait for a repair from the very server that
   * is to be removed.
   */
  private static void requireRunningReplicas(
      String serverId, ClusterMap map, Map<String, PeerStatus> reports) {
    List<ShardStatus> held =
        reports.values().stream().flatMap(report -> report.shards().stream()).toList();
    for (Shard shard : map.getShardsList()) {
      List<List<String>> known = voters(shard, held);
      for (List<String> members : known.isEmpty() ? List.of(shard.getReplicasList()) : known) {
        List<String> lacking =
            members.stream()
                .filter(id -> !id.equals(serverId) && reports.containsKey(id))
                .filter(id -> reports.get(id).shards().stream().noneMatch(isOf(shard)))
                .toList();
        boolean needed = 2 * (members.size() - 1 - lacking.size()) <= members.size();
        if (members.contains(serverId) && !lacking.isEmpty() && needed) {
          throw new Refusal(
                  Reason.REQUEST_INVALID,
                  "server %s can't be removed yet: shard %d needs it while the servers %s have no replica of it that runs; wait for their repair, or remove those first"
                      .formatted(serverId, shard.getShard(), lacking))
              .with("value", serverId);
        }
      }
    }
  }

  /** The same for the catalog. Without a leader no replica hears one, and nothing is removed. */
  private void requireRunningCatalog(String serverId, Map<String, PeerStatus> reports) {
    List<String> others = new ArrayList<>(catalog.members());
    if (!catalog.leadership().leads() || !others.remove(serverId)) {
      return;
    }
    List<String> answering = others.stream().filter(reports::containsKey).toList();
    List<String> lacking =
        answering.stream().filter(id -> reports.get(id).withoutCatalog()).toList();
    if (!lacking.isEmpty() && 2 * (answering.size() - lacking.size()) <= others.size()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s can't be removed yet: the catalog needs it while the servers %s have no replica of it that runs; see their logs, or remove those first"
                  .formatted(serverId, lacking))
          .with("value", serverId);
    }
  }

  private static Predicate<ShardStatus> isOf(Shard shard) {
    return one -> one.shard() == shard.getShard();
  }

  /** A shard's voters as its leader reports them, or else as each follower does. */
  private static List<List<String>> voters(Shard shard, List<ShardStatus> held) {
    List<ShardStatus> replicas = held.stream().filter(isOf(shard)).toList();
    boolean led = replicas.stream().anyMatch(one -> one.leads() && !one.members().isEmpty());
    return replicas.stream()
        .filter(one -> one.leads() || !led) // followers may be behind
        .map(ShardStatus::members)
        .filter(one -> !one.isEmpty())
        .toList();
  }

  /**
   * Refuses to give the place of a server without logs to a new one, if a shard can't go on without
   * those logs. They may come back, as a disk that was not mounted does; the former id never does.
   *
   * @throws Refusal REQUEST_INVALID, with the detail {@link #IRREPLACEABLE}
   */
  public void requireReplaceable(String serverId) {
    ClusterMap map = catalog.state().map();
    if (map.getServersList().stream().noneMatch(server -> server.getId().equals(serverId))) {
      return; // a retry
    }
    Map<String, PeerStatus> reports = polls.pollAllNow(map.getServersList());
    List<ShardStatus> held =
        reports.values().stream().flatMap(report -> report.shards().stream()).toList();
    Optional<String> loss =
        withoutVoter(map, held)
            .filter(
                shard ->
                    shard.getReplicasList().stream()
                        .allMatch(id -> id.equals(serverId) || reports.containsKey(id)))
            .map(shard -> "it has the only replica of shard " + shard.getShard())
            .findFirst()
            .or(() -> lostMajority(serverId, map, held));
    if (loss.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s has no logs, and can't be replaced: %s; mount the disk with its raft/, or restore its data directory. If both are lost, restore a backup into a new cluster"
                  .formatted(serverId, loss.get()))
          .with(IRREPLACEABLE, serverId);
    }
    Optional<String> undecided =
        withoutVoter(map, held)
            .map(
                shard ->
                    "no server that answers has shard %d; start the others of %s"
                        .formatted(shard.getShard(), shard.getReplicasList()))
            .findFirst()
            .or(() -> changeInNeed(serverId, map, held));
    if (undecided.isPresent()) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s has no logs, and can't be replaced yet: %s"
                  .formatted(serverId, undecided.get()))
          .with(UNDECIDED, serverId)
          .with(IRREPLACEABLE, serverId);
    }
  }

  /**
   * Shards of which no voter has answered. Any silent server may have the only copy: the catalog
   * places a shard on servers before they have one, and does not record where it moves from.
   */
  private static Stream<Shard> withoutVoter(ClusterMap map, List<ShardStatus> held) {
    return map.getShardsList().stream()
        .filter(
            shard ->
                held.stream().noneMatch(one -> one.shard() == shard.getShard() && !one.joining()));
  }

  /** A change of voters is not taken back when a server is removed, and may end at any moment. */
  private static Optional<String> changeInNeed(
      String serverId, ClusterMap map, List<ShardStatus> held) {
    Set<String> staying = staying(serverId, map);
    for (Shard shard : map.getShardsList()) {
      List<ShardStatus> replicas = held.stream().filter(isOf(shard)).toList();
      boolean led = replicas.stream().anyMatch(ShardStatus::leads);
      Optional<List<String>> voters =
          replicas.stream()
              .filter(one -> one.leads() || !led) // followers may be behind
              .flatMap(one -> one.changing().stream())
              .filter(ids -> ids.contains(serverId))
              .filter(ids -> 2 * ids.stream().filter(staying::contains).count() <= ids.size())
              .findFirst();
      if (voters.isPresent()) {
        return Optional.of(
            "shard %d is changing its voters, and needs it for a majority of %s; try again when that has ended"
                .formatted(shard.getShard(), voters.get()));
      }
    }
    return Optional.empty();
  }

  private static Set<String> staying(String serverId, ClusterMap map) {
    Set<String> staying = new HashSet<>();
    map.getServersList().forEach(server -> staying.add(server.getId()));
    staying.remove(serverId);
    return staying;
  }

  /** A shard needs a majority to change its voters, and removed servers still count among them. */
  private static Optional<String> lostMajority(
      String serverId, ClusterMap map, List<ShardStatus> held) {
    Set<String> staying = staying(serverId, map);
    for (Shard shard : map.getShardsList()) {
      List<List<String>> groups = voters(shard, held);
      int least = 0;
      if (groups.isEmpty() && shard.getReplicasCount() > 1) {
        // No replica reports its voters, and the catalog lacks those that were removed.
        groups = List.of(shard.getReplicasList());
        least = map.getReplication();
      }
      for (List<String> members : groups) {
        if (members.contains(serverId)
            && 2 * members.stream().filter(staying::contains).count()
                <= Math.max(members.size(), least)) {
          return Optional.of(
              "shard %d would never have a majority again among its voters %s"
                  .formatted(shard.getShard(), members));
        }
      }
    }
    return Optional.empty();
  }
}
