package io.tensorhold.server.catalog;

import com.google.protobuf.ByteString;
import io.tensorhold.server.catalog.log.CatalogSnapshot;
import java.util.BitSet;
import java.util.HashMap;
import java.util.Map;
import java.util.TreeMap;

/**
 * An estimate of the heap that shards take for ranks, versions and tables, so that it counts for
 * the catalog's memory: shards can't refuse what the catalog has granted. Guarded by the catalog's
 * lock.
 *
 * <p>Each shard keeps the progress of every rank that has ever joined a model, until the model is
 * deleted, and the step counters of these ranks with each version. Snapshots of earlier releases
 * don't have the ranks, so no command may depend on them.
 */
final class ShardRecords {
  /** On one shard: a rank's progress, a version, and a rank's counters in a version. */
  private static final int RANK_BYTES = 640;

  private static final int VERSION_BYTES = 256;
  private static final int COUNTERS_BYTES = 56;

  /** On one shard: the objects of a table's cache. */
  private static final int TABLE_BYTES = 512;

  private final ClusterMembers members;
  private final ModelTable models;
  private final ModelVersions versions;

  /** By model, the ranks that have joined it. */
  private final TreeMap<Long, BitSet> ranks = new TreeMap<>();

  ShardRecords(ClusterMembers members, ModelTable models, ModelVersions versions) {
    this.models = models;
    this.members = members;
    this.versions = versions;
  }

  /** Bytes on the server with the most replicas. */
  long heldBytes() {
    long bytes = (long) VERSION_BYTES * versions.count() + TABLE_BYTES * models.tables();
    for (Map.Entry<Long, BitSet> model : ranks.entrySet()) {
      bytes += model.getValue().cardinality() * bytesOfRank(model.getKey());
    }
    return bytes * mostReplicas();
  }

  /** What a model adds to them. */
  long addedByModel(StoredModel model) {
    return (long) TABLE_BYTES * model.tableCount() * mostReplicas();
  }

  /** What a worker adds to them. */
  long addedByJoin(long model, int rank) {
    BitSet known = ranks.get(model);
    return known != null && known.get(rank) ? 0 : bytesOfRank(model) * mostReplicas();
  }

  /** What a version adds to them. */
  long addedBySeal(long model) {
    BitSet known = ranks.get(model);
    long counters = known == null ? 0 : (long) COUNTERS_BYTES * known.cardinality();
    return (VERSION_BYTES + counters) * mostReplicas();
  }

  private long bytesOfRank(long model) {
    return RANK_BYTES + (long) COUNTERS_BYTES * versions.count(model);
  }

  private int mostReplicas() {
    Map<String, Integer> replicas = new HashMap<>();
    members
        .map()
        .getShardsList()
        .forEach(
            shard -> shard.getReplicasList().forEach(id -> replicas.merge(id, 1, Integer::sum)));
    return replicas.values().stream().reduce(0, Math::max);
  }

  void joined(long model, int rank) {
    ranks.computeIfAbsent(model, _ -> new BitSet()).set(rank);
  }

  /** The shards have dropped a model. */
  void freed(long model) {
    ranks.remove(model);
  }

  void write(CatalogSnapshot.Builder snapshot) {
    ranks.forEach(
        (model, bits) ->
            snapshot
                .addJoinedRanksBuilder()
                .setModelId(model)
                .setBits(ByteString.copyFrom(bits.toByteArray())));
  }

  void restore(CatalogSnapshot snapshot) {
    ranks.clear();
    snapshot
        .getJoinedRanksList()
        .forEach(one -> ranks.put(one.getModelId(), BitSet.valueOf(one.getBits().toByteArray())));
  }
}
