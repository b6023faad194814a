package io.tensorhold.server.catalog;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Server;
import io.tensorhold.proto.v1.Shard;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.CatalogCommands.Plan;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import io.tensorhold.server.catalog.log.Holders;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.UnaryOperator;
import java.util.stream.IntStream;
import org.jspecify.annotations.Nullable;

/**
 * The servers and the placement of shards: a part of the catalog's replicated state. Guarded by its
 * lock.
 */
final class ClusterMembers {
  private String clusterId = "";
  private int replication;
  private final TreeMap<String, Server> servers = new TreeMap<>();
  private final TreeSet<String> draining = new TreeSet<>();

  /** Ids of the servers that vote on the catalog. */
  private final List<String> voters = new ArrayList<>();

  /** Ids of the servers that hold each shard; the first one is to lead it. */
  private final List<List<String>> shards = new ArrayList<>();

  /** See {@link ClusterSecret}. */
  private ByteString secret = ByteString.EMPTY;

  /** See {@link FormatLevel}. */
  private volatile int formatLevel = FormatLevel.RELEASE_0_1;

  /** Index of the last command that changed any of this. */
  private long epoch;

  /** Cached {@link #map}; null after a change. */
  private @Nullable ClusterMap map;

  /** Creates the cluster; does nothing if it exists. */
  void found(CatalogCommand.Found found, long index) {
    if (clusterId.isEmpty()) {
      clusterId = found.getClusterId();
      replication = found.getReplication();
      String founder = found.getServer().getId();
      servers.put(founder, found.getServer());
      List<List<String>> alone = Collections.nCopies(found.getShardCount(), List.of(founder));
      place(new Placement(List.of(founder), alone), index);
      if (found.hasUpgrade()) {
        upgrade(found.getUpgrade());
      }
    }
  }

  /** Raises the format level, and sets the secret that calls between servers must know. */
  void upgrade(CatalogCommand.Upgrade upgrade) {
    secret = upgrade.getSecret();
    formatLevel = Math.max(formatLevel, level(upgrade.getFormatLevel()));
  }

  /** A level that was written together with a secret; release 0.2 left it out. */
  private static int level(int written) {
    return Math.max(written, FormatLevel.RELEASE_0_2);
  }

  /** The cluster's {@link FormatLevel}. Does not need the catalog's lock. */
  int formatLevel() {
    return formatLevel;
  }

  /**
   * Refuses what some servers may be unable to read in a log. Does not need the catalog's lock.
   *
   * @param level the {@link FormatLevel} that it takes
   * @throws Refusal REQUEST_INVALID
   */
  void requireLevel(int level, String what) {
    if (formatLevel < level) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "%s: some servers of the cluster may run an earlier release, which does not know this; upgrade them first (tensorhold status names them)"
              .formatted(what));
    }
  }

  ByteString secret() {
    return secret;
  }

  /** Changes the placement of all replicas. */
  void place(CatalogCommand.Place place, long index) {
    place(placement(place.getReplicasList(), place.getShardsList(), shards.size()), index);
  }

  /** Decodes a placement; before shards had their own, all were on the catalog's voters. */
  private static Placement placement(List<String> voters, List<Holders> shards, int count) {
    return new Placement(
        voters,
        shards.isEmpty()
            ? Collections.nCopies(count, voters)
            : shards.stream().map(one -> List.<String>copyOf(one.getServersList())).toList());
  }

  private void place(Placement placement, long index) {
    voters.clear();
    voters.addAll(placement.catalog());
    shards.clear();
    placement.shards().forEach(holders -> shards.add(new ArrayList<>(holders)));
    changed(index);
  }

  /** Refuses long names, which would be in every copy of the cluster's map. */
  static void checkNames(Server server) {
    for (String name : List.of(server.getId(), server.getAddress(), server.getRaftAddress())) {
      if (name.length() > Limits.NAME_BYTES) {
        throw new Refusal(
                Reason.NAME_INVALID,
                "a server's id and addresses have at most %d characters: value=%d"
                    .formatted(Limits.NAME_BYTES, name.length()))
            .with("value", name.length())
            .with("limit", Limits.NAME_BYTES);
      }
    }
  }

  /** Adds a server, or updates its addresses. */
  Plan join(Server server, long index) {
    requireFreeAddress("", server);
    return Plan.of(
        reply -> {
          if (!server.equals(servers.put(server.getId(), server))) {
            changed(index);
          }
        });
  }

  /** Replaces a server by another one, in every shard too. */
  Plan replace(CatalogCommand.Replace replace, long index) {
    String former = replace.getFormer();
    Server server = replace.getServer();
    requireFreeAddress(former, server);
    UnaryOperator<String> successor = id -> id.equals(former) ? server.getId() : id;
    return Plan.of(
        reply -> {
          servers.remove(former);
          if (draining.remove(former) && formatLevel() >= FormatLevel.SUCCESSORS) {
            draining.add(server.getId());
          }
          servers.put(server.getId(), server);
          voters.replaceAll(successor);
          shards.forEach(holders -> holders.replaceAll(successor));
          changed(index);
        });
  }

  /** Refuses a server whose address another one has, but for the one that it replaces. */
  private void requireFreeAddress(String former, Server server) {
    for (Server other : servers.values()) {
      if (!other.getId().equals(server.getId())
          && !other.getId().equals(former)
          && (other.getAddress().equals(server.getAddress())
              || other.getRaftAddress().equals(server.getRaftAddress()))) {
        throw new Refusal(
                Reason.CLUSTER_MISMATCH,
                "server %s already has the address %s or %s: if its data are lost, take it out (tensorhold remove-server %1$s), and start this one again"
                    .formatted(other.getId(), server.getAddress(), server.getRaftAddress()))
            .with("value", server.getAddress());
      }
    }
  }

  private void changed(long index) {
    epoch = index;
    map = null;
  }

  /** Removes a server that does not hold the only replica of a shard. */
  Plan remove(String id, long index) {
    require(id);
    List<Integer> only =
        IntStream.range(0, shards.size())
            .filter(shard -> shards.get(shard).equals(List.of(id)))
            .boxed()
            .toList();
    if (!only.isEmpty() || voters.equals(List.of(id))) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s holds the only replica of %s: it can't be removed; drain it first"
                  .formatted(id, only.isEmpty() ? "the catalog" : "shards " + only))
          .with("value", id);
    }
    return Plan.of(
        reply -> {
          servers.remove(id);
          draining.remove(id);
          voters.remove(id);
          shards.forEach(holders -> holders.remove(id));
          changed(index);
        });
  }

  /** Begins or ends the draining of a server, if there are enough others for its replicas. */
  Plan drain(CatalogCommand.Drain drain, long index) {
    String id = drain.getServerId();
    require(id);
    TreeSet<String> left = new TreeSet<>(servers.keySet());
    left.removeAll(draining);
    left.remove(id);
    if (!drain.getStay() && left.size() < replication) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "server %s can't be drained: each shard is to have %d replicas, and %d other servers could hold them; let another one join first"
                  .formatted(id, replication, left.size()))
          .with("value", id);
    }
    return Plan.of(
        reply -> {
          if (drain.getStay() ? draining.remove(id) : draining.add(id)) {
            changed(index);
          }
        });
  }

  private void require(String id) {
    if (!servers.containsKey(id)) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "no server has the id %s; there are %s".formatted(id, servers.keySet()))
          .with("value", id);
    }
  }

  /** The cluster's map, without leaders. */
  ClusterMap map() {
    ClusterMap now = map == null ? build() : map;
    map = now;
    return now;
  }

  private ClusterMap build() {
    ClusterMap.Builder built =
        ClusterMap.newBuilder()
            .setClusterId(clusterId)
            .setEpoch(epoch)
            .setShardCount(shards.size())
            .setReplication(replication)
            .addAllServers(servers.values())
            .addAllCatalogReplicas(voters)
            .addAllDraining(draining);
    for (int shard = 0; shard < shards.size(); shard++) {
      built.addShards(Shard.newBuilder().setShard(shard).addAllReplicas(shards.get(shard)));
    }
    return built.build();
  }

  void write(CatalogSnapshot.Builder snapshot) {
    snapshot
        .setClusterId(clusterId)
        .setShardCount(shards.size())
        .setReplication(replication)
        .addAllServers(servers.values())
        .addAllReplicas(voters)
        .addAllDraining(draining)
        .setSecret(secret)
        .setFormatLevel(formatLevel)
        .setEpoch(epoch);
    shards.forEach(holders -> snapshot.addShardsBuilder().addAllServers(holders));
  }

  void restore(CatalogSnapshot snapshot) {
    clusterId = snapshot.getClusterId();
    replication = snapshot.getReplication();
    secret = snapshot.getSecret();
    formatLevel = secret.isEmpty() ? FormatLevel.RELEASE_0_1 : level(snapshot.getFormatLevel());
    servers.clear();
    snapshot.getServersList().forEach(server -> servers.put(server.getId(), server));
    draining.clear();
    draining.addAll(snapshot.getDrainingList());
    place(
        placement(snapshot.getReplicasList(), snapshot.getShardsList(), snapshot.getShardCount()),
        snapshot.getEpoch());
  }
}
