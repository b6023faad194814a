package io.tensorhold.server.catalog;

import static io.tensorhold.wire.VisibleText.quote;

import io.tensorhold.numerics.Blocks;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.wire.FileNames;
import io.tensorhold.wire.StepNeeds;
import java.nio.charset.StandardCharsets;
import java.util.HashSet;
import java.util.Set;

/** Validation of a model's specification, which also sets the defaults. */
public final class ModelCheck {
  private ModelCheck() {}

  /**
   * The complete form of a specification: every codec, block size and hyper-parameter is set.
   *
   * @throws Refusal naming the first thing that is wrong, the value seen and the value allowed
   */
  public static ModelSpec complete(ModelSpec spec) {
    return complete(spec, Long.MAX_VALUE);
  }

  /**
   * The same up to a size of its parameters, which is checked as they grow: each one with an
   * optimizer of its own gets a copy of the model's settings.
   */
  static ModelSpec complete(ModelSpec spec, long maxBytes) {
    checkName("model", spec.getName());
    long count = (long) spec.getParametersCount() + spec.getAliasesCount();
    if (count > Limits.PARAMETERS) {
      throw Refusal.limit(
          "parameters",
          count,
          Limits.PARAMETERS,
          "parameters of a model, aliases among them: value=%d limit=%d");
    }
    spec.getParametersList().forEach(one -> checkRank(one.getName(), one.getDimsCount()));
    checkMetadata(spec);
    ModelSpec.Builder complete = spec.toBuilder().clearParameters();
    completeTraining(spec, complete);
    Set<String> names = new HashSet<>();
    long bytes = 0;
    for (ParameterSpec parameter : spec.getParametersList()) {
      if (!names.add(parameter.getName())) {
        throw new Refusal(
                Reason.NAME_INVALID,
                "two parameters are named " + quote(parameter.getName()) + ": rename one")
            .with("parameter", parameter.getName());
      }
      ParameterSpec completed = complete(parameter, spec);
      bytes += completed.getSerializedSize();
      checkBytes(bytes, maxBytes);
      complete.addParameters(completed);
    }
    StaleGradientCheck.complete(complete);
    AliasCheck.complete(complete);
    ModelSpec whole = complete.build();
    TableCheck.checkModel(whole);
    if (StepNeeds.of(whole).trust() && whole.getConsistency() != Consistency.BSP) {
      throw new Refusal(
              Reason.OPTIMIZER_INVALID,
              "lamb takes the norms of the workers' mean gradient over all blocks, which only BSP has:"
                  + " consistency value=%s allowed=BSP (workers=1 for a worker alone)"
                      .formatted(whole.getConsistency()))
          .with("value", whole.getConsistency())
          .with("expected", Consistency.BSP);
    }
    return whole;
  }

  /** Comes before any check that copies a shape, or prints it. */
  private static void checkRank(String name, int rank) {
    if (rank > Shape.MAX_RANK) {
      throw invalid(
          Reason.SHAPE_INVALID,
          name,
          rank,
          "shape of %s: too many dimensions: value=" + rank + " limit=" + Shape.MAX_RANK);
    }
  }

  /**
   * Refuses files of a new model whose names lead out of the folder that somebody exports it to.
   *
   * @throws Refusal NAME_INVALID; LIMIT if it lists far more files or tensors than it could have
   */
  static void checkFileNames(ModelSpec spec) {
    if (spec.getFilesCount() > Limits.PARAMETERS) {
      throw Refusal.limit(
          "files", spec.getFilesCount(), Limits.PARAMETERS, "files of a model: value=%d limit=%d");
    }
    long listed = spec.getFilesList().stream().mapToLong(UploadedFile::getTensorsCount).sum();
    if (listed > 2L * Limits.PARAMETERS) {
      throw Refusal.limit(
          "files",
          listed,
          2L * Limits.PARAMETERS,
          "tensors that the files of a model list: value=%d limit=%d");
    }
    for (ParameterSpec file : spec.getParametersList()) {
      if (file.getAttachment() && !FileNames.isInside(file.getName())) {
        throw new Refusal(
                Reason.NAME_INVALID,
                "the file name %s of model %s: allowed are names such as config.json and 1_Pooling/config.json, without .. and a / in front"
                    .formatted(quote(file.getName()), quote(spec.getName())))
            .with("parameter", file.getName());
      }
    }
  }

  /** Refuses a specification that has reached more than a number of bytes. */
  static void checkBytes(long bytes, long maxBytes) {
    if (bytes > maxBytes) {
      throw Refusal.limit(
          "model-bytes",
          bytes,
          maxBytes,
          "bytes of a model's specification: value=%d or more, limit=%d, which is what a message can have: give it fewer parameters, or shorter names");
    }
  }

  private static void checkMetadata(ModelSpec spec) {
    long bytes = 0;
    for (var entry : spec.getMetadataMap().entrySet()) {
      bytes += utf8(entry.getKey()) + utf8(entry.getValue());
    }
    if (bytes > Limits.METADATA_BYTES) {
      throw Refusal.limit(
          "metadata",
          bytes,
          Limits.METADATA_BYTES,
          "metadata has %d bytes, limit=%d: keep less with the model");
    }
  }

  private static void completeTraining(ModelSpec spec, ModelSpec.Builder complete) {
    if (spec.hasOptimizer()) {
      complete.setOptimizer(OptimizerCheck.complete(spec.getOptimizer()));
    }
    if (spec.getDurability() == Durability.UNRECOGNIZED
        || spec.getConsistency() == Consistency.UNRECOGNIZED) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "unknown durability or consistency: value=%d, %d"
              .formatted(spec.getDurabilityValue(), spec.getConsistencyValue()));
    }
    if (spec.getDurability() == Durability.DURABILITY_UNSPECIFIED) {
      complete.setDurability(Durability.LOGGED);
    }
    if (spec.getConsistency() == Consistency.CONSISTENCY_UNSPECIFIED) {
      complete.setConsistency(Consistency.ASP);
    }
    completeSteps(spec, complete);
  }

  /** Checks how workers synchronize: their number, the staleness, and stragglers. */
  private static void completeSteps(ModelSpec spec, ModelSpec.Builder complete) {
    boolean together = spec.getConsistency() == Consistency.BSP;
    boolean stale = spec.getConsistency() == Consistency.SSP;
    int fewest = together ? 1 : 0;
    requireInRange("workers", spec.getWorkers(), fewest, Limits.WORKERS);
    requireInRange("made_steps", spec.getMadeStepsCount(), 0, together ? 1 : Limits.WORKERS);
    QuorumCheck.check(spec);
    if (spec.hasQuorum()) {
      completeTimeout(spec, complete);
      return;
    }
    if (!together && !stale) {
      if (spec.getStaleness() != 0
          || spec.getOnStragglerValue() != 0
          || spec.getStragglerTimeoutMs() != 0) {
        throw new Refusal(
            Reason.REQUEST_INVALID,
            "staleness, on_straggler and straggler_timeout_ms are for BSP and SSP: leave them 0");
      }
      return;
    }
    if (stale && spec.getDurability() == Durability.CHECKPOINTED) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "an SSP model is LOGGED: its ranks wait for steps that a change of leader would take"
              + " back");
    }
    if (stale || spec.getStaleness() != 0) {
      requireInRange("staleness", spec.getStaleness(), stale ? 1 : 0, stale ? Limits.STALENESS : 0);
    }
    completeTimeout(spec, complete);
    switch (spec.getOnStraggler()) {
      case STRAGGLER_POLICY_UNSPECIFIED -> complete.setOnStraggler(StragglerPolicy.WAIT);
      case WAIT, PROCEED -> {}
      default -> {
        if (!together || spec.getOnStraggler() != StragglerPolicy.FAIL) {
          Object given =
              spec.getOnStraggler() == StragglerPolicy.UNRECOGNIZED
                  ? spec.getOnStragglerValue()
                  : spec.getOnStraggler();
          throw new Refusal(
                  Reason.REQUEST_INVALID,
                  "on_straggler: value=%s allowed=WAIT, PROCEED%s"
                      .formatted(given, together ? ", FAIL" : ""))
              .with("value", spec.getOnStragglerValue());
        }
      }
    }
  }

  private static void completeTimeout(ModelSpec spec, ModelSpec.Builder complete) {
    requireInRange(
        "straggler_timeout_ms", spec.getStragglerTimeoutMs(), 0, Limits.STRAGGLER_MAX_MS);
    if (spec.getStragglerTimeoutMs() == 0) {
      complete.setStragglerTimeoutMs(Limits.STRAGGLER_DEFAULT_MS);
    }
  }

  static void requireInRange(String name, int value, int min, int max) {
    if (value < min || value > max) {
      throw Refusal.limit(
          name, Integer.toUnsignedLong(value), max, name + ": value=%d allowed=" + min + "..%d");
    }
  }

  private static ParameterSpec complete(ParameterSpec spec, ModelSpec model) {
    String name = spec.getName();
    checkName("parameter", name);
    DType dtype;
    try {
      dtype = DType.ofId(spec.getDtypeValue());
    } catch (IllegalArgumentException e) {
      throw invalid(
          Reason.SHAPE_INVALID, name, spec.getDtypeValue(), "dtype of %s: " + e.getMessage());
    }
    if (spec.getAttachment()
        && (dtype != DType.U8 || spec.getDimsCount() != 1 || spec.hasTable())) {
      throw new Refusal(
              Reason.SHAPE_INVALID,
              "the attachment %s is %s of %d dimensions: allowed is U8 of 1"
                  .formatted(quote(name), dtype, spec.getDimsCount()))
          .with("parameter", name);
    }
    Codec codec = codec(spec, dtype);
    if (spec.hasTable()) {
      return TableCheck.complete(spec, codec, model.getOptimizer());
    }
    int most =
        model.hasDelayCompensation()
            ? Limits.DELAY_BLOCK_ELEMENTS
            : dtype == DType.C128 || model.hasQuorum()
                ? Limits.BLOCK_ELEMENTS / 2
                : Limits.BLOCK_ELEMENTS;
    int blockElements =
        spec.getBlockElements() == 0
            ? Math.min(Blocks.DEFAULT_ELEMENTS, most)
            : spec.getBlockElements();
    if (blockElements < 0 || blockElements > most || blockElements % Blocks.MULTIPLE != 0) {
      throw new Refusal(
              Reason.SHAPE_INVALID,
              "block_elements of %s: value=%d allowed=multiples of %d up to %d"
                  .formatted(
                      quote(name), Integer.toUnsignedLong(blockElements), Blocks.MULTIPLE, most))
          .with("parameter", name)
          .with("value", blockElements)
          .with("limit", most);
    }
    try {
      long[] dims = spec.getDimsList().stream().mapToLong(Long::longValue).toArray();
      long elements = Shape.of(dims).elements();
      codec.bytes(dtype, elements);
      Blocks.count(elements, blockElements);
    } catch (IllegalArgumentException | ArithmeticException e) {
      throw invalid(
          Reason.SHAPE_INVALID, name, spec.getDimsList(), "shape of %s: " + e.getMessage());
    }
    ParameterSpec.Builder complete =
        spec.toBuilder().setCodecValue(codec.id()).setBlockElements(blockElements);
    OptimizerCheck.completeParameter(complete, model.getOptimizer(), model.getStalenessAwareRate());
    return complete.build();
  }

  private static Codec codec(ParameterSpec spec, DType dtype) {
    if (spec.getCodecValue() == 0) {
      return Codec.nativeOf(dtype);
    }
    Codec codec;
    try {
      codec = Codec.ofId(spec.getCodecValue());
    } catch (IllegalArgumentException e) {
      throw invalid(
          Reason.CODEC_INVALID,
          spec.getName(),
          spec.getCodecValue(),
          "codec of %s: " + e.getMessage());
    }
    if (!codec.accepts(dtype)) {
      throw invalid(
          Reason.CODEC_INVALID,
          spec.getName(),
          codec.label(),
          "%s is "
              + dtype
              + " and can't be stored as "
              + codec.label()
              + ": allowed="
              + (dtype.computable() ? Codec.storableLabels() : "raw"));
    }
    return codec;
  }

  /** A refusal of a parameter's value; the message has %s for the parameter's name. */
  static Refusal invalid(Reason reason, String parameter, Object value, String message) {
    return new Refusal(reason, message.replace("%s", quote(parameter)))
        .with("parameter", parameter)
        .with("value", value);
  }

  /**
   * Checks a name of a model or a parameter.
   *
   * @throws Refusal NAME_INVALID if it is empty, too long, or has control characters
   */
  public static void checkName(String what, String name) {
    String wrong = null;
    int bytes = utf8(name);
    if (name.isEmpty()) {
      wrong = "is empty";
    } else if (bytes > Limits.NAME_BYTES) {
      wrong = "has %d bytes, limit=%d".formatted(bytes, Limits.NAME_BYTES);
    } else {
      int at = 0;
      while (at < name.length() && !Character.isISOControl(name.charAt(at))) {
        at++;
      }
      if (at < name.length()) {
        wrong =
            "has the control character U+%04X at position %d".formatted((int) name.charAt(at), at);
      }
    }
    if (wrong != null) {
      throw new Refusal(
              Reason.NAME_INVALID,
              "the %s name %s %s; allowed are 1 to %d bytes of UTF-8 without control characters"
                  .formatted(what, quote(name), wrong, Limits.NAME_BYTES))
          .with("value", quote(name))
          .with("limit", Limits.NAME_BYTES);
    }
  }

  private static int utf8(String text) {
    return text.getBytes(StandardCharsets.UTF_8).length;
  }

  /**
   * Checks the name of a version or a tag.
   *
   * @throws Refusal NAME_INVALID
   */
  public static void checkVersionName(String what, String name) {
    checkName(what, name);
    if (name.contains("@")) {
      throw new Refusal(
              Reason.NAME_INVALID,
              "a %s's name has no @, which stands between the model's and its own: value=\"%s\""
                  .formatted(what, name))
          .with("value", name);
    }
  }
}
