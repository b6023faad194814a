package io.tensorhold.server.training;

import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.metadata.ModelSteps;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.wire.StepNeeds;

/**
 * The whole steps that a shard of an ASP or BSP fork has from its parent, beyond those of all
 * shards.
 *
 * <p>A rank resumes after the last step of all shards, {@code made_steps}, and so repeats steps
 * that some of them have. Its claim logs how far the shard had come, which then outlives the
 * parent. The leader logs the repeated steps without their gradients, so they are counted like any
 * others.
 *
 * <p>Under BSP the claim closes them, so that they are duplicates, as in the parent. Not if steps
 * have factors: a version keeps none, and the other shards could not follow.
 *
 * <p>Not for SSP: there a claim also moves a rank past steps that it has never made.
 */
final class ForkedSteps {
  private ForkedSteps() {}

  /** The last step of a rank in the version that a model forks; 0 if that is not known. */
  static long last(Model model, int rank, CatalogState catalog, ShardState shard) {
    return lastIn(resumed(model, rank), rank, catalog, shard);
  }

  /** The version whose steps a rank resumes; without one, the base of no model. */
  private static Base resumed(Model model, int rank) {
    return resumes(model, rank) ? model.getBase() : Base.getDefaultInstance();
  }

  private static long lastIn(Base base, int rank, CatalogState catalog, ShardState shard) {
    StoredModel parent = catalog.byId(base.getModelId());
    if (parent == null || !shard.seals(parent.ids().first()).containsKey(base.getVersion())) {
      return 0;
    }
    byte[] steps = shard.seal(parent.ids().first(), base.getVersion()).steps();
    ModelSteps all = steps.length == 0 ? new ModelSteps() : ModelSteps.of(steps);
    if (all.closedStep() > 0) {
      return all.closedStep();
    }
    RankProgress sealed = all.rank(rank);
    // A parent that the rank has never joined may be a fork itself.
    return sealed != null
        ? sealed.clock()
        : lastIn(parent.inspect(one -> resumed(one, rank)), rank, catalog, shard);
  }

  /** Whether a push belongs to such a step. */
  static boolean contain(ClientPush push, PushSink sink) {
    long step = push.ofStep().number();
    if (!resumes(push.model().model(), push.rank())
        || step <= push.spec().getMadeSteps(push.rank())) {
      return false;
    }
    RankProgress rank = sink.state().overlay().rank(push.stepModel(), push.rank());
    return rank != null && rank.step() < step && step <= rank.clock();
  }

  private static boolean resumes(Model model, int rank) {
    ModelSpec spec = model.getSpec();
    return model.hasBase()
        && !model.getBase().getWeightsOnly()
        && switch (spec.getConsistency()) {
          case ASP -> rank < spec.getMadeStepsCount();
          case BSP ->
              spec.getDurability() != Durability.CHECKPOINTED
                  && spec.getMadeStepsCount() > 0
                  && !StepNeeds.of(spec).any();
          default -> false;
        };
  }
}
