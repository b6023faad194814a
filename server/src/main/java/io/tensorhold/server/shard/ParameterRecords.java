package io.tensorhold.server.shard;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.UpdateRule;
import io.tensorhold.proto.v1.AdmissionSpec;
import io.tensorhold.proto.v1.InitializerSpec;
import io.tensorhold.proto.v1.Model;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.OptimizerSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.QuorumSpec;
import io.tensorhold.proto.v1.TableSpec;
import io.tensorhold.server.catalog.ModelSizes;
import io.tensorhold.server.catalog.OptimizerCheck;
import io.tensorhold.server.catalog.StaleGradientCheck;
import io.tensorhold.server.catalog.TableCheck;
import io.tensorhold.server.shard.command.Admission;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.ParameterKind;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.RoundRule;
import io.tensorhold.server.shard.command.SharedRecords;
import io.tensorhold.server.shard.command.TableSettings;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
import org.jspecify.annotations.Nullable;

/** Conversion of a model's parameters from the catalog's form to that of shards. */
public final class ParameterRecords {
  private ParameterRecords() {}

  /** The records of all parameters by id, in the order of the specification. */
  public static Map<Long, ParameterRecord> of(Model model) {
    Map<Long, ParameterRecord> records = new LinkedHashMap<>();
    Map<String, Optional<UpdateRule>> rules = new HashMap<>();
    Function<OptimizerSpec, Optional<UpdateRule>> rule =
        spec ->
            Optional.ofNullable(
                StaleGradientCheck.rule(model.getSpec(), OptimizerCheck.rule(spec)));
    String common = OptimizerCheck.key(model.getSpec().getOptimizer());
    RoundRule rounds = rounds(model.getSpec());
    for (ParameterSpec spec : model.getSpec().getParametersList()) {
      Codec codec = Codec.ofId(spec.getCodecValue());
      OptimizerSpec optimizer =
          spec.hasOptimizer() ? spec.getOptimizer() : model.getSpec().getOptimizer();
      String key = spec.hasOptimizer() ? OptimizerCheck.key(optimizer) : common;
      UpdateRule updates =
          codec.computable()
              ? rules.computeIfAbsent(key, _ -> rule.apply(optimizer)).orElse(null)
              : null;
      records.put(
          spec.getId(),
          new ParameterRecord(
              spec.getId(),
              DType.ofId(spec.getDtypeValue()),
              codec,
              ModelSizes.elements(spec),
              spec.getBlockElements(),
              updates,
              kind(spec),
              spec.getParentsList().stream()
                  .map(p -> new ForkParent(p.getParameterId(), p.getVersion(), p.getWeightsOnly()))
                  .toList(),
              updates == null ? null : rounds));
    }
    return records;
  }

  private static @Nullable RoundRule rounds(ModelSpec spec) {
    QuorumSpec quorum = spec.getQuorum();
    return spec.hasQuorum()
        ? new RoundRule(quorum.getDropLate(), quorum.getMerge() == QuorumSpec.Merge.DIRECTION)
        : null;
  }

  private static ParameterKind kind(ParameterSpec spec) {
    if (!spec.hasTable()) {
      return ParameterKind.Tensor.DENSE;
    }
    InitializerSpec initializer = spec.getTable().getInitializer();
    return new TableSettings(
        spec.getTable().getDim(),
        SharedRecords.intern(TableCheck.initializer(spec.getName(), spec.getTable())),
        initializer.getSeed() == 0 ? ModelSizes.placedAs(spec) : initializer.getSeed(),
        admission(spec.getTable()));
  }

  private static Admission admission(TableSpec table) {
    AdmissionSpec spec = table.getAdmission();
    return table.hasAdmission()
        ? new Admission(spec.getProbability(), spec.getCount(), spec.getWindow())
        : Admission.ALL;
  }
}
