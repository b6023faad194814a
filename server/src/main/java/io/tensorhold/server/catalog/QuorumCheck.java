package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.QuorumSpec;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;

/** Validation of a model's rounds. A valid model has a quorum if, and only if, it is QUORUM. */
final class QuorumCheck {
  private QuorumCheck() {}

  /**
   * Checks the quorum, and that the rest of the model goes with it.
   *
   * @throws Refusal naming what does not
   */
  static void check(ModelSpec spec) {
    if (spec.getConsistency() != Consistency.QUORUM) {
      if (spec.hasQuorum()) {
        throw refusal(
            "a quorum, and its grace, weighting, merge and late gradients: consistency value=%s allowed=QUORUM"
                .formatted(spec.getConsistency()));
      }
      return;
    }
    QuorumSpec quorum = spec.getQuorum();
    int ranks = spec.getWorkers() == 0 ? Limits.WORKERS : spec.getWorkers();
    ModelCheck.requireInRange("quorum", quorum.getSize(), 1, ranks);
    ModelCheck.requireInRange("grace_ms", quorum.getGraceMs(), 0, Limits.STRAGGLER_MAX_MS);
    if (quorum.getWeighting() == QuorumSpec.Weighting.UNRECOGNIZED
        || quorum.getMerge() == QuorumSpec.Merge.UNRECOGNIZED) {
      throw refusal(
          "unknown weighting or merge of a quorum: value=%d, %d allowed=0..2, 0..1"
              .formatted(quorum.getWeightingValue(), quorum.getMergeValue()));
    }
    if (spec.getDurability() == Durability.CHECKPOINTED) {
      throw refusal(
          "a QUORUM model keeps its open rounds in the log: durability value=CHECKPOINTED allowed=LOGGED");
    }
    if (spec.getStaleness() != 0 || spec.getOnStragglerValue() != 0) {
      throw refusal(
          "the rounds of a QUORUM model go on without late ranks: leave staleness and on_straggler out");
    }
    if (spec.getStalenessAwareRate() || spec.hasDelayCompensation()) {
      throw refusal(
          "a QUORUM model lowers the weight of late gradients: leave staleness_aware_rate and delay_compensation out");
    }
    requireCountsRounds(spec.getOptimizer());
    for (ParameterSpec parameter : spec.getParametersList()) {
      requireCountsRounds(parameter.getOptimizer());
      if (parameter.hasTable()) {
        throw refusal(
                "%s is a table, and rows have no rounds: keep it in a model that is not QUORUM"
                    .formatted(quote(parameter.getName())))
            .with("parameter", parameter.getName());
      }
    }
  }

  /** Refuses what counts the steps of workers: a new rank would take its round back to step 1. */
  private static void requireCountsRounds(OptimizerSpec optimizer) {
    if (optimizer.getSchedule().getHyperOrDefault("model_steps", 0) == 1) {
      throw refusal(
          "each rank of a QUORUM model counts its own steps: the schedule's model_steps value=1 allowed=0; leave it out, and the schedule counts rounds");
    }
    if (optimizer.getKind().equals("sparse_adam")) {
      throw refusal(
          "each rank of a QUORUM model counts its own steps, which sparse_adam corrects its bias by: use adam, which counts rounds");
    }
  }

  /** Whether the blocks of two models have the same kind of open round, or none. */
  static boolean sameRounds(ModelSpec one, ModelSpec other) {
    return one.hasQuorum() == other.hasQuorum()
        && one.getQuorum().getMerge() == other.getQuorum().getMerge();
  }

  private static Refusal refusal(String message) {
    return new Refusal(Reason.REQUEST_INVALID, message);
  }
}
