package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.catalog.ClusterSecret;
import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.catalog.log.CatalogCommand;
import io.tensorhold.server.raft.log.GroupLogs;
import java.io.IOException;
import java.util.List;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** What the first server of a cluster does at each start: {@link ClusterNode#createCluster}. */
record ClusterCreation(
    String clusterId,
    Server me,
    RaftNode raft,
    CatalogReplica catalog,
    List<ShardReplica> shards,
    GroupLogs logs) {
  private static final Logger log = LoggerFactory.getLogger(ClusterCreation.class);

  void run(int replication, ClusterSecret secret) throws IOException {
    if (!raft.holds(catalog.group())) {
      raft.groups().create(catalog.group(), me);
      createShards(); // now, so that all groups elect at the same time
    }
    raft.groups().awaitLeadingAlone(catalog.group(), "the catalog");
    // The catalog's only voter need not be the only server: shards may have moved to listeners.
    if (catalog.leadership().leads() && catalog.state().map().getServersCount() <= 1) {
      if (!catalog.state().all().isEmpty()) {
        requireShardLogs();
      }
      createShards();
    }
    int present = catalog.state().formatLevel();
    int accepted = secret.acceptedLevel(present);
    if (catalog.state().map().getClusterId().isEmpty()) {
      CatalogCommand.Builder command = CatalogCommand.newBuilder();
      if (accepted > present) {
        command.getFoundBuilder().setUpgrade(secret.upgradeTo(accepted));
      }
      if (accepted >= FormatLevel.MODEL_IDS) { // 30 bits: ids still fit any kind of number
        command.getFoundBuilder().setLastModel(clusterId.hashCode() >>> 2);
      }
      command
          .getFoundBuilder()
          .setClusterId(clusterId)
          .setShardCount(shards.size())
          .setReplication(replication)
          .setServer(me);
      catalog.append(command.build()).join();
    } else {
      recordAddresses(catalog, me);
    }
    if (accepted > catalog.state().formatLevel() && catalog.state().map().getServersCount() == 1) {
      CatalogCommand.Upgrade upgrade = secret.upgradeTo(accepted);
      catalog.append(CatalogCommand.newBuilder().setUpgrade(upgrade).build()).join();
      log.info(
          "the cluster has format level {}: servers of earlier releases are refused from now on",
          accepted);
    }
  }

  /** Has a catalog whose only voter is this server know it by its present addresses. */
  static void recordAddresses(CatalogReplica catalog, Server me) {
    if (!catalog.state().map().getServersList().contains(me)) {
      catalog.append(CatalogCommand.newBuilder().setJoin(me).build()).join();
    }
  }

  /** A new log would lack what was acknowledged, and blocks that a shard lacks read as zeros. */
  private void requireShardLogs() throws IOException {
    for (ShardReplica shard : shards) {
      if (!logs.exists(shard.group()) && !logs.isQuarantined(shard.group())) {
        throw new IOException(
            "the log of shard %d is gone from %s, and no other server has it: restore the data directory from a backup, or begin with an empty one and load the models again"
                .formatted(shard.shard(), logs.of(shard.group()).directory()));
      }
    }
  }

  /** Creates the shards that are not here, empty. */
  private void createShards() throws IOException {
    ReplicaOpener opener = new ReplicaOpener(raft, logs, shards);
    opener.create();
    for (ShardReplica shard : shards) {
      if (opener.isNew(shard)) {
        raft.groups().create(shard.group(), me);
      }
    }
  }
}
