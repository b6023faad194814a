package io.tensorhold.server.admin;

import io.tensorhold.proto.v1.MeasureModelResponse;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.shard.StorageUsage;
import io.tensorhold.server.shard.StorageUsageScan;
import java.util.List;
import java.util.stream.LongStream;
import org.jspecify.annotations.Nullable;

/**
 * Memory and disk space of a model on this server, summed in small steps so that other calls are
 * served in between. One thread at a time calls it.
 */
public final class ModelUsage {
  /** Estimated heap for each parameter until the task is finished. */
  static final long PARAMETER_BYTES = 200;

  private final ClusterLogs node;
  private final List<Long> parameters;
  private final MeasureModelResponse.Builder sum;
  private int shard;
  private @Nullable StorageUsageScan count;

  ModelUsage(ClusterLogs node, ParameterIds ids, long logBytes) {
    this.node = node;
    this.parameters =
        ids.first() == 0
            ? List.of()
            : LongStream.rangeClosed(ids.first(), ids.last()).boxed().toList();
    this.sum = MeasureModelResponse.newBuilder().setLogBytes(logBytes);
  }

  /** Does a step of some milliseconds at most, as a rule; false: it is finished. */
  public boolean step() {
    if (shard == node.shardCount()) {
      return false;
    }
    try {
      StorageUsageScan counting = count;
      if (counting == null) {
        count = node.shard(shard).state().count(parameters);
      } else if (!counting.step()) {
        add(counting.figures());
        nextShard();
      }
    } catch (Refusal noReplica) { // another server holds it and counts it
      nextShard();
    }
    return true;
  }

  private void nextShard() {
    count = null;
    shard++;
  }

  private void add(StorageUsage figures) {
    sum.setBlocks(sum.getBlocks() + figures.blocks())
        .setMemoryBytes(sum.getMemoryBytes() + figures.memoryBytes())
        .setRocksdbBytes(sum.getRocksdbBytes() + figures.storedBytes())
        .setWeightBytes(sum.getWeightBytes() + figures.weightBytes())
        .setStateBytes(sum.getStateBytes() + figures.stateBytes());
  }

  /** The sums, once it is finished. */
  public MeasureModelResponse result() {
    return sum.build();
  }
}
