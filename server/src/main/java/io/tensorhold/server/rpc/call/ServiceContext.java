package io.tensorhold.server.rpc.call;

import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.server.admin.FullDisk;
import io.tensorhold.server.admin.StoredRows;
import io.tensorhold.server.admin.TrafficCounters;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.Leadership;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.training.WritePath;
import java.util.concurrent.Executor;

/**
 * What the services of a server share.
 *
 * @param sessions says who may use their numbers
 * @param disk says whether writes are refused
 * @param storedRows whose owners may store only so much
 * @param memory that clients on this host share with the server
 * @param pushes memory of those that are not applied yet
 * @param responses memory of responses that clients have yet to read, and threads that make them
 * @param answers builds those that grow with the catalog
 * @param executor for work that may wait
 */
public record ServiceContext(
    ClusterLogs node,
    WritePath writePath,
    SessionGuard sessions,
    Errors errors,
    TrafficCounters traffic,
    FullDisk disk,
    StoredRows storedRows,
    SharedMemories memory,
    PushMemory pushes,
    ResponseMemory responses,
    AnswerLanes answers,
    Executor executor) {

  /**
   * Refuses a write that this server would log as the leader while disks are nearly full. Clients
   * try again as long as another server may take over. One that does not lead names the leader.
   */
  public void requireDiskSpace(Leadership leadership) {
    if (leadership.leads() && disk.refusesWrites()) {
      Refusal refusal =
          new Refusal(
                  Reason.DISK_FULL,
                  disk.cause() + ": writes are refused until there is space again; reads go on")
              .with("limit-name", "disk-reserve");
      throw disk.mayHandOver() ? refusal.with("retry", true) : refusal;
    }
  }

  /** The same for a push; one that was applied is acknowledged again. */
  public void requireDiskSpace(PushHeader push) {
    if (disk.refusesWrites()) {
      checkShard(push.getShard());
      ShardLog shard = node.shard(push.getShard());
      shard.requireWritable();
      if (!repeated(push)) {
        requireDiskSpace(shard.leadership());
      }
    }
  }

  /**
   * Whether a push repeats one that was applied, and whose acknowledgement was lost. That must be
   * acknowledged even if there is no space for another one: a refusal says that nothing has
   * changed.
   */
  public boolean repeated(PushHeader push) {
    checkShard(push.getShard());
    return node.shard(push.getShard()).state().applied(push.getSession(), push.getSeq());
  }

  /** Refuses the number of a shard that the cluster does not have. */
  public void checkShard(int shard) {
    int shards = node.shardCount();
    if (Integer.compareUnsigned(shard, shards) >= 0) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "shard: value=%d allowed=0..%d".formatted(Integer.toUnsignedLong(shard), shards - 1))
          .with("value", Integer.toUnsignedLong(shard))
          .with("limit", shards - 1);
    }
  }
}
