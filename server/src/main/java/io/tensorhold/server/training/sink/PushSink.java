package io.tensorhold.server.training.sink;

import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.RankProgress;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/** Where the pushes to a shard end, in their order: its log, or the overlay of its leader. */
public interface PushSink {
  /**
   * Applies a push.
   *
   * @param term in which this server leads the shard
   * @param model that it belongs to; see {@link StepPart} for its id
   * @param stepPart the part of a step that it is; null: of none
   * @param parameters of the push
   * @return completes when the push is acknowledged, or fails with a {@link Refusal}
   */
  CompletableFuture<PushAck> append(
      long term,
      long model,
      @Nullable StepPart stepPart,
      Push push,
      Set<ParameterRecord> parameters);

  /** The outcome with which the shard would not apply a push now; null if it would apply it. */
  @Nullable Outcome objection(StepPart stepPart, Push push);

  /** This server's replica of the shard. */
  ShardState state();

  /** How far the ranks of a model have come. */
  default Map<Integer, RankProgress> ranks(long model) {
    return state().overlay().ranks(model);
  }

  /** The newest session that holds a rank of a model here; 0 if there is none. */
  default long newestSession(long model) {
    return state().overlay().newestSession(model);
  }

  /** The last step that the ranks of a model have made together. */
  default long closedStep(long model) {
    return state().overlay().closedStep(model);
  }

  /** The latest step of which something is applied. */
  default long begunStep(long model) {
    return state().overlay().begunStep(model);
  }

  /** The ranks that a step in progress can still have; null if nothing of it is applied. */
  default @Nullable Set<Integer> members(long model, long step) {
    return state().overlay().members(model, step);
  }

  /** The scale factors of a model's latest step; null if it is another step or has none. */
  default @Nullable ScaleFactors factors(long model, long step) {
    return state().overlay().factors(model, step);
  }
}
