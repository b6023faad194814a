package io.tensorhold.server.lookup;

import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.catalog.OptimizerCheck;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.shard.ParameterRecords;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.wire.RowShards;
import io.tensorhold.wire.StepNeeds;
import java.time.Duration;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * A decoded model of the catalog, with its parameters by id. Metadata, aliases and files are left
 * out: only clients read them. Immutable.
 *
 * @param model with the hyper-parameters that it was created with
 * @param hyper its present hyper-parameters
 * @param knownAt a time at which the catalog had the model so, in {@link System#nanoTime}
 */
public record CachedModel(
    Model model,
    Map<Long, ParameterRecord> records,
    StepNeeds needs,
    ModelHyper hyper,
    long knownAt) {
  /** A model that the catalog has now. */
  public CachedModel(
      Model model, Map<Long, ParameterRecord> records, StepNeeds needs, ModelHyper hyper) {
    this(model, records, needs, hyper, System.nanoTime());
  }

  static CachedModel of(StoredModel stored) {
    Model model = stored.inspect(CachedModel::slim);
    return new CachedModel(
        model,
        ParameterRecords.of(model),
        StepNeeds.of(model.getSpec()),
        ModelHyper.of(model.getSpec(), stored.hyper()));
  }

  private static Model slim(Model created) {
    Model.Builder slim = created.toBuilder();
    slim.getSpecBuilder().clearMetadata().clearAliases().clearFiles();
    ModelSpec.Builder spec = slim.getSpecBuilder();
    if (hasIdleSchedule(spec.getOptimizer())) {
      spec.getOptimizerBuilder().clearSchedule();
    }
    for (int i = 0; i < spec.getParametersCount(); i++) {
      if (hasIdleSchedule(spec.getParameters(i).getOptimizer())) {
        spec.getParametersBuilder(i).getOptimizerBuilder().clearSchedule();
      }
    }
    return slim.build();
  }

  /** A schedule without an optimizer is not checked, so it can have any size. */
  private static boolean hasIdleSchedule(OptimizerSpec optimizer) {
    return optimizer.hasSchedule() && OptimizerCheck.isNone(optimizer);
  }

  /**
   * How old a replica may be that serves this model: as allowed, and no older than the model. An
   * older one may lack what the catalog says is there, and would read zeros in its place: the
   * version that a fork began with, what a flattened fork has copied, or the end of a load.
   */
  public Duration staleness(Duration allowed) {
    Duration age = Duration.ofNanos(System.nanoTime() - knownAt);
    return age.compareTo(allowed) < 0 ? age : allowed;
  }

  /**
   * The record of a parameter.
   *
   * @throws Refusal PARAMETER_UNKNOWN
   */
  public ParameterRecord record(long id) {
    ParameterRecord record = records.get(id);
    if (record == null) {
      throw new Refusal(
              Reason.PARAMETER_UNKNOWN,
              "model \"%s\" has no parameter with the id %s"
                  .formatted(model.getSpec().getName(), Long.toUnsignedString(id)))
          .with("model", model.getSpec().getName())
          .with("parameter", Long.toUnsignedString(id));
    }
    return record;
  }

  /**
   * The hyper-parameters that a gradient of a parameter changes.
   *
   * @param step what the gradient's step has
   * @param number of the step; 0: none
   */
  public Map<String, Double> hyper(long parameter, ModelHyper step, long number) {
    return step.of((int) (parameter - model.getSpec().getParameters(0).getId()), number);
  }

  /** The specification of a parameter, whose ids are consecutive; null if there is none. */
  private @Nullable ParameterSpec spec(long id) {
    return records.containsKey(id)
        ? model.getSpec().getParameters((int) (id - model.getSpec().getParameters(0).getId()))
        : null;
  }

  /** The id whose hash places the blocks of a parameter on shards: a fork has its parent's. */
  public long placedAs(long id) {
    ParameterSpec spec = spec(id);
    return spec == null || spec.getPlacedAs() == 0 ? id : spec.getPlacedAs();
  }

  /** The shards that hold rows of a table, in a cluster of so many shards. */
  public RowShards rowShards(long table, int shards) {
    ParameterSpec spec = spec(table);
    return RowShards.of(placedAs(table), spec == null ? 0 : spec.getTable().getShards(), shards);
  }

  /** Whether a table reads rows of a parent, and evicts rows by their age. */
  public boolean inheritsExpiringRows(long table) {
    ParameterSpec spec = spec(table);
    return spec != null
        && spec.getParentsCount() > 0
        && spec.getTable().getEviction().getTtlSeconds() > 0;
  }

  /** The name of a parameter; its id in digits if there is none. */
  public String name(long id) {
    ParameterSpec spec = spec(id);
    return spec == null ? Long.toUnsignedString(id) : spec.getName();
  }
}
