package io.tensorhold.server.raft;

import io.tensorhold.proto.v1.Server;
import io.tensorhold.server.lookup.CatalogCache;
import java.util.List;
import java.util.function.Predicate;
import java.util.stream.IntStream;

/**
 * The replicated logs of a cluster, and this server's replicas of them: the interface of Raft for
 * services and pushes. {@link ClusterNode} implements it with Apache Ratis.
 */
public interface ClusterLogs {
  CatalogLog catalog();

  /** Decoded models and verified sessions of the catalog, for all services of this server. */
  CatalogCache catalogCache();

  /** The log of a shard, whether or not this server holds a replica. */
  ShardLog shard(int shard);

  int shardCount();

  String clusterId();

  /** This server. */
  Server me();

  /**
   * Transfers leadership of shards, and with none of all and the catalog, to other servers.
   *
   * @param successors ids of servers that may lead
   * @return those of the shards that this server still leads
   */
  List<Integer> moveLeaders(List<Integer> shards, Predicate<String> successors);

  /** Disk space that this server's replicas need for what they have in memory only. */
  default long unwrittenBytes() {
    return IntStream.range(0, shardCount()).mapToLong(i -> shard(i).unwrittenBytes()).sum();
  }

  /** Disk space that checkpoints of all overlays would need: for the log, and for the flush. */
  default long checkpointBytes() {
    return 2 * IntStream.range(0, shardCount()).mapToLong(i -> shard(i).overlayBytes()).sum();
  }

  /** Free disk space that is not free for anything else: acknowledged pushes will take it. */
  default long promisedBytes() {
    return unwrittenBytes() + checkpointBytes();
  }

  /** The shards whose replicas here wait for a repair or for disk space, outside their groups. */
  default List<Integer> stopped() {
    return List.of();
  }

  /** What this server's disk has for replicas. */
  ReplicaSpace space();

  /** Bytes that this server's replica of a shard takes on disk, with its log. */
  long replicaBytes(int shard);

  /**
   * The shards that this server holds; their {@link ShardStatus#done} is empty, and their {@link
   * ShardStatus#bytes} are 0.
   */
  List<ShardStatus> held();
}
