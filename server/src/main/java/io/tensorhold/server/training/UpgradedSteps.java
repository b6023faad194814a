package io.tensorhold.server.training;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.Overlay;
import io.tensorhold.server.shard.metadata.NumberedStep;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.training.sink.ClientPush;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Steps that were half made before an upgrade from 0.2, and are repeated after it: see {@link
 * NumberedStep}.
 *
 * <p>A repetition in as many messages is taken to be cut alike. Of any other the shard takes
 * nothing: it can't tell what it lacks, and a refusal would stop the rank for good.
 */
final class UpgradedSteps {
  private static final Logger logger = LoggerFactory.getLogger(UpgradedSteps.class);

  private UpgradedSteps() {}

  /** Whether a push is of such a step, cut otherwise, and comes from the holder of its rank. */
  static boolean isCutAnew(ClientPush push, Overlay steps) {
    boolean together = push.spec().getConsistency() == Consistency.BSP;
    NumberedStep begun = steps.numberedStep(push.stepModel(), push.rank(), together);
    if (begun == null || begun.step() != push.ofStep().number() || begun.parts() == push.parts()) {
      return false;
    }
    RankProgress holder = steps.rank(push.stepModel(), push.rank());
    return holder != null && holder.session() == push.session();
  }

  /** Warns if a worker that claims a rank will repeat such a step. */
  static void warnOfClaim(Model model, int rank, ShardLog log) {
    boolean together = model.getSpec().getConsistency() == Consistency.BSP;
    NumberedStep begun =
        log.state().overlay().numberedStep(ParameterIds.of(model).first(), rank, together);
    if (begun != null) {
      logger.warn(
          "shard {} has a part of step {} of model \"{}\" as release 0.2 counted it: unless rank {} divides it as before, some blocks miss it or get it twice",
          log.shard(),
          begun.step(),
          model.getSpec().getName(),
          rank);
    }
  }
}
