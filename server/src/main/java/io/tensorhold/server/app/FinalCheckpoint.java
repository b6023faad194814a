package io.tensorhold.server.app;

import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.raft.ClusterLogs;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.training.WritePath;
import io.tensorhold.server.training.sink.Checkpointed;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Logs the overlays of CHECKPOINTED models when a stopping server accepts no more pushes. It covers
 * the shards that have no other replica: their leadership was not transferred, so they have
 * acknowledged pushes after the checkpoint of the transfer.
 */
record FinalCheckpoint(ClusterLogs node, WritePath writePath) {
  private static final Logger log = LoggerFactory.getLogger(FinalCheckpoint.class);

  /** Longest wait while a shard applies nothing; a large overlay may take longer as a whole. */
  private static final long STALL_SECONDS = 30;

  /** Returns whether everything is logged; what is not gets a warning. */
  boolean run() throws InterruptedException {
    List<StoredModel> models =
        node.catalog().state().all().stream()
            .filter(model -> model.checkpointed() && model.state() != ModelState.DELETING)
            .toList();
    boolean complete = true;
    for (int number = 0; number < node.shardCount() && !models.isEmpty(); number++) {
      ShardLog shard = node.shard(number);
      if (shard.members().equals(List.of(node.me().getId()))) {
        complete &= checkpoint(shard, models);
      }
    }
    return complete;
  }

  private boolean checkpoint(ShardLog shard, List<StoredModel> models) throws InterruptedException {
    boolean complete = true;
    for (StoredModel model : models) {
      try {
        checkpoint(shard, model);
      } catch (ExecutionException | Refusal e) {
        complete = false;
        log.warn(
            "shard {}: pushes to model {} since its last checkpoint are lost: {}",
            shard.shard(),
            model.name(),
            Refusal.textOf(e.getCause() == null ? e : e.getCause()));
      } catch (TimeoutException e) {
        log.warn(
            "shard {}: pushes since the last checkpoint are lost: its log stood still for {} s",
            shard.shard(),
            STALL_SECONDS);
        return false;
      }
    }
    return complete;
  }

  private void checkpoint(ShardLog shard, StoredModel stored)
      throws ExecutionException, InterruptedException, TimeoutException {
    FutureTask<Checkpointed> logged =
        new FutureTask<>(
            () -> {
              CachedModel model = node.catalogCache().model(stored.id(), true);
              return writePath.checkpoint(model.model(), shard.shard(), model.records(), 0).join();
            });
    Thread.ofVirtual().name("final-checkpoint").start(logged);
    while (true) {
      long before = shard.state().appliedIndex();
      try {
        var _ = logged.get(STALL_SECONDS, TimeUnit.SECONDS);
        return;
      } catch (TimeoutException slow) {
        if (shard.state().appliedIndex() == before) {
          throw slow;
        }
      }
    }
  }
}
