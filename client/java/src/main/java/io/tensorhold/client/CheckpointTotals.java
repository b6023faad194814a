package io.tensorhold.client;

import io.tensorhold.proto.v1.BlocksGrpc;
import io.tensorhold.proto.v1.CheckpointRequest;
import io.tensorhold.proto.v1.CheckpointResponse;
import org.jspecify.annotations.Nullable;

/** What a checkpoint wrote to the logs of all shards. */
public record CheckpointTotals(int blocks, long bytes) {
  /**
   * Makes a checkpoint of a model, shard by shard.
   *
   * @throws TensorholdException OVERLAY_LOST if a shard has lost pushes of this client; what the
   *     other shards have is saved then
   */
  static CheckpointTotals of(ClusterConnection cluster, ModelHandle model) {
    int blocks = 0;
    long bytes = 0;
    TensorholdException lost = null;
    for (int shard = 0; shard < cluster.map().getShardCount(); shard++) {
      try {
        CheckpointResponse done = checkpoint(cluster, model, shard);
        blocks += done.getBlocks();
        bytes += done.getBytes();
      } catch (TensorholdException e) {
        if (!e.reason().equals("OVERLAY_LOST")) {
          throw e;
        }
        cluster.unsaved().lost(model.id(), shard, OverlayTerms.leaderOf(e));
        lost = e;
      }
    }
    if (lost != null) {
      cluster.unsaved().refused(model.id());
      throw lost;
    }
    return new CheckpointTotals(blocks, bytes);
  }

  private static CheckpointResponse checkpoint(
      ClusterConnection cluster, ModelHandle model, int shard) {
    UnsavedPushes.@Nullable Pushes pushes = cluster.unsaved().of(model.id(), shard);
    CheckpointRequest request =
        CheckpointRequest.newBuilder()
            .setModelId(model.id())
            .setCatalogIndex(model.model().getCatalogIndex())
            .setShard(shard)
            .setExpectTerm(pushes == null ? 0 : pushes.term())
            .build();
    CheckpointResponse done =
        cluster.shardLeader(
            shard,
            BlocksGrpc::newBlockingStub,
            cluster.options().deadline(),
            stub -> stub.checkpoint(request));
    if (pushes != null) {
      cluster.unsaved().saved(model.id(), shard, pushes);
    }
    return done;
  }
}
