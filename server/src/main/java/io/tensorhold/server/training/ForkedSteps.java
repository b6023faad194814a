package io.tensorhold.server.training;

import io.tensorhold.proto.v1.Base;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.server.catalog.CatalogState;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.metadata.ModelSteps;
import io.tensorhold.server.shard.metadata.RankProgress;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.server.training.sink.PushSink;
import io.tensorhold.wire.StepNeeds;
import java.util.ArrayList;
import java.util.List;

/**
 * The whole steps that a shard of an ASP or BSP fork has from its parent, beyond those of all
 * shards.
 *
 * <p>A rank resumes after the last step of all shards, {@code made_steps}, and so repeats steps
 * that some of them have. Its claim logs how far the shard had come, which then outlives the
 * parent; if the parent goes first, a claim of no session does. The leader logs the repeated steps
 * without their gradients, so they are counted like any others.
 *
 * <p>Under BSP the claim closes them, so that they are duplicates, as in the parent. Not if steps
 * have factors: a version keeps none, and the other shards could not follow.
 *
 * <p>Not for SSP: there a claim also moves a rank past steps that it has never made.
 */
public final class ForkedSteps {
  /** Older than all, so its claim changes nothing after a worker's. */
  private static final long NO_SESSION = 0;

  private ForkedSteps() {}

  /** The last step of a rank in the version that a model forks; 0 if that is not known. */
  static long last(Model model, int rank, CatalogState catalog, ShardState shard) {
    return lastIn(resumed(model, rank), rank, catalog, shard);
  }

  /** The last step of a BSP fork that a claim closes or has closed here, also without a parent. */
  static long lastTogether(Model model, CatalogState catalog, ShardState shard) {
    long claimed =
        resumes(model, 0) ? shard.overlay().base(ParameterIds.of(model).first(), 0, true) : 0;
    return Math.max(claimed, last(model, 0, catalog, shard));
  }

  /** The commands that keep the steps of a fork whose parent is about to be deleted. */
  public static List<byte[]> keep(Model fork, CatalogState catalog, ShardState shard) {
    ModelSpec spec = fork.getSpec();
    boolean bsp = spec.getConsistency() == Consistency.BSP;
    List<byte[]> claims = new ArrayList<>();
    for (int rank = 0; rank < spec.getMadeStepsCount(); rank++) {
      long last = last(fork, rank, catalog, shard);
      if (last > spec.getMadeSteps(rank)) {
        claims.add(EntryFormat.claim(ParameterIds.of(fork).first(), rank, NO_SESSION, bsp, last));
      }
    }
    return claims;
  }

  /** As little of a model as {@link #sealed} needs: nothing unless its ranks resume steps. */
  public static Model origin(StoredModel stored) {
    return stored.isFork() ? stored.inspect(ForkedSteps::origin) : Model.getDefaultInstance();
  }

  private static Model origin(Model fork) {
    Model.Builder origin = Model.newBuilder();
    if (resumes(fork, 0)) {
      origin
          .setBase(fork.getBase())
          .getSpecBuilder()
          .setConsistency(fork.getSpec().getConsistency())
          .addAllMadeSteps(fork.getSpec().getMadeStepsList());
    }
    return origin.build();
  }

  /**
   * The steps of a model's version, with those that ranks would have got by their claims.
   *
   * @param id the model's first parameter id
   * @param own the steps as they were sealed
   */
  public static byte[] sealed(
      Model origin, long id, byte[] own, CatalogState catalog, ShardState shard) {
    ModelSpec spec = origin.getSpec();
    boolean bsp = spec.getConsistency() == Consistency.BSP;
    ModelSteps steps = own.length == 0 ? new ModelSteps() : ModelSteps.of(own);
    boolean inherits = false;
    for (int rank = 0; rank < spec.getMadeStepsCount() && steps.begunStep() == 0; rank++) {
      if (steps.rank(rank) == null) {
        long claimed = shard.overlay().base(id, rank, bsp);
        long last = Math.max(claimed, last(origin, rank, catalog, shard));
        if (last > spec.getMadeSteps(rank)) {
          steps.inherit(rank, bsp, last);
          inherits = true;
        }
      }
    }
    return inherits ? steps.toBytes() : own;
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
    if (sealed != null) {
      return sealed.clock();
    }
    // A parent that the rank had not joined may be a fork itself.
    boolean bsp = parent.inspect(one -> one.getSpec().getConsistency() == Consistency.BSP);
    return Math.max(
        shard.overlay().base(parent.ids().first(), rank, bsp),
        lastIn(parent.inspect(one -> resumed(one, rank)), rank, catalog, shard));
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
