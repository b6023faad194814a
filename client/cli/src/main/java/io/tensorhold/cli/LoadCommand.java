package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.internal.copy.ModelWriter;
import io.tensorhold.client.internal.file.FileStamp;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.ClusterMap;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.MeasureModelResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.proto.v1.StragglerPolicy;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelCheck;
import java.io.IOException;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Model.CommandSpec;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;
import picocli.CommandLine.ParseResult;
import picocli.CommandLine.Spec;

/** Stores a checkpoint. */
@Command(
    name = "load",
    mixinStandardHelpOptions = true,
    description =
        "Store a checkpoint: a file of safetensors, PyTorch, GGUF or ONNX, whatever its name, an"
            + " index of such files, or a folder of Hugging Face.",
    footer = {
      "",
      "The model is visible when all of it is stored. A load that was killed can be run again.",
      "",
      "Examples:",
      "  tensorhold load model.safetensors --name bert",
      "  tensorhold load model.onnx --name bert-q8 --codec q8_0",
      "  tensorhold load Qwen2.5-7B/ --name qwen-q4 --codec q4_0 \\",
      "      --codec '*.embed_tokens.*=q8_0' --codec 'lm_head.*=bf16'",
      "  tensorhold load all-MiniLM-L6-v2/ --name minilm --dtype bf16 \\",
      "      --only 'encoder.*'",
      "  tensorhold load checkpoint.pt --name net --within state_dict \\",
      "      --strip-prefix module.",
      "  tensorhold load model.safetensors --name bert-train --optimizer adamw \\",
      "      --hyper lr=1e-4",
      "  tensorhold load finetuned.safetensors --name bert-legal --base bert@v1",
      "  tensorhold load tonight.safetensors --name bert --seal 2026-12-22"
    })
final class LoadCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Spec private @Nullable CommandSpec command;

  @Parameters(paramLabel = "FILE", description = "The checkpoint.")
  private Path file = Path.of("");

  @Option(names = "--name", required = true, description = "Name of the model.")
  private String name = "";

  @Option(
      names = "--codec",
      paramLabel = "<codec>",
      description =
          "Store f32, f16 and bf16 tensors as f32, f16, bf16, fp8_e4m3, q8_0, q8_linear, q4_0 or"
              + " nf4 (default: each as it is, or as the base has it). Norms, biases and other"
              + " vectors are left out, unless it is f32, f16 or bf16. PATTERN=CODEC is for the"
              + " tensors whose names match, * being any characters; may be repeated, and the first"
              + " pattern that matches counts.")
  private List<String> codecs = List.of();

  @Option(
      names = "--dtype",
      description = "Turn tensors of f64, f32, f16 and bf16 into f32, f16 or bf16.")
  private @Nullable String dtype;

  @Option(
      names = "--seal",
      paramLabel = "VERSION",
      description =
          "Then seal a version, and have the tag main point to it. If the model exists, it becomes"
              + " its next version: what differs is stored, and readers of MODEL@main, as over HTTP,"
              + " get it when it is whole.")
  private @Nullable String version;

  @Mixin private SelectionOptions selection = new SelectionOptions();

  @Option(
      names = "--base",
      paramLabel = "MODEL@VERSION",
      description =
          "Store only the blocks that differ from those of a version, which then can't be deleted"
              + " before this model.")
  private @Nullable String base;

  @Mixin private OptimizerOptions optimizer = new OptimizerOptions();

  @Option(names = "--durability", description = "logged (default) or checkpointed.")
  private Durability durability = Durability.LOGGED;

  @Option(names = "--consistency", description = "asp (default), bsp, ssp or quorum.")
  private Consistency consistency = Consistency.ASP;

  @Mixin private QuorumOptions quorum = new QuorumOptions();

  @Option(names = "--workers", description = "Ranks; bsp needs them, others: 0, as many as join.")
  private int workers;

  @Option(names = "--staleness", description = "Steps that an ssp worker may be ahead.")
  private int staleness;

  @Option(
      names = "--staleness-aware-rate",
      description = "asp, ssp: divide the learning rate of a stale gradient by 1 + its staleness.")
  private boolean stalenessAwareRate;

  @Option(
      names = "--delay-compensation",
      paramLabel = "LAMBDA",
      description =
          "asp, ssp: make a stale gradient g up for what it has not seen: g + LAMBDA·g·g·(w - w"
              + " pulled).")
  private @Nullable Double delayCompensation;

  @Option(
      names = "--delay-steps",
      paramLabel = "N",
      description =
          "Steps that blocks remember their weights of for it, 1 to 16; each takes the weights'"
              + " bytes once more (default: as many as workers).")
  private int delaySteps;

  @Option(names = "--on-straggler", description = "wait (default), proceed or, with bsp, fail.")
  private StragglerPolicy onStraggler = StragglerPolicy.STRAGGLER_POLICY_UNSPECIFIED;

  @Option(
      names = "--straggler-timeout",
      paramLabel = "MS",
      description = "Milliseconds until a rank is late; default 30000.")
  private int stragglerTimeout;

  @Option(
      names = "--allow-nonfinite",
      description = "Take NaN and infinities, in the file and in later pushes.")
  private boolean allowNonfinite;

  @Override
  public Integer call() throws Exception {
    DType turned = dtype == null ? null : DType.ofName(dtype.toUpperCase(Locale.ROOT));
    if (turned != null && !turned.computable()) {
      throw new CliFailure("--dtype: value=%s allowed=f32, f16, bf16".formatted(dtype));
    }
    selection.renames();
    if (version != null) {
      NextVersion.checkName(version);
    }
    CliFailure.requireName("what to load", file.toString());
    Map<Path, FileStamp> stamps = ModelTables.stamps(file);
    try (Checkpoint whole = Checkpoint.open(file)) {
      ModelTables tables =
          selection.takesAll() ? ModelTables.of(file, whole, stamps) : ModelTables.NONE;
      load(selection.select(file, whole), tables, turned);
      whole.leftOut().forEach(what -> Output.error("left out: " + what));
    }
    return 0;
  }

  /** The options that say how a model is trained, and what each sets. */
  private static final Map<String, Function<ModelSpec, Object>> SETTINGS =
      Map.ofEntries(
          Map.entry("--durability", ModelSpec::getDurability),
          Map.entry("--consistency", ModelSpec::getConsistency),
          Map.entry("--workers", ModelSpec::getWorkers),
          Map.entry("--staleness", ModelSpec::getStaleness),
          Map.entry("--staleness-aware-rate", ModelSpec::getStalenessAwareRate),
          Map.entry("--delay-compensation", ModelSpec::getDelayCompensation),
          Map.entry("--delay-steps", ModelSpec::getDelayCompensation),
          Map.entry("--on-straggler", ModelSpec::getOnStraggler),
          Map.entry("--straggler-timeout", ModelSpec::getStragglerTimeoutMs),
          Map.entry("--quorum", ModelSpec::getQuorum),
          Map.entry("--grace", ModelSpec::getQuorum),
          Map.entry("--weighting", ModelSpec::getQuorum),
          Map.entry("--drop-late", ModelSpec::getQuorum),
          Map.entry("--merge", ModelSpec::getQuorum),
          Map.entry("--allow-nonfinite", ModelSpec::getAllowNonfinite),
          Map.entry("--optimizer", ModelSpec::getOptimizer),
          Map.entry("--hyper", ModelSpec::getOptimizer),
          Map.entry("--schedule", ModelSpec::getOptimizer),
          Map.entry("--schedule-hyper", ModelSpec::getOptimizer),
          Map.entry("--clip-value", ModelSpec::getOptimizer),
          Map.entry("--clip-norm", ModelSpec::getOptimizer),
          Map.entry("--state-codec", ModelSpec::getOptimizer),
          Map.entry("--stochastic-rounding", ModelSpec::getOptimizer));

  /** The model whose next version this is; null: it is a new one. */
  private @Nullable ModelHandle existing(TensorholdClient client, ModelTables tables)
      throws IOException {
    if (version == null || client.list(name, false).stream().noneMatch(this::isNamed)) {
      return null;
    }
    if (tables.bytes() > 0) {
      throw new CliFailure("a version with tables can't be loaded into a model that exists");
    }
    return client.model(name);
  }

  /**
   * Refuses options that would make another model than the one that exists. Those that it was
   * created with pass, so that one command line serves for every version.
   */
  private void requireSameOptions(
      TensorholdClient client, ModelHandle model, Checkpoint checkpoint, @Nullable DType turned)
      throws IOException {
    ParseResult given = Objects.requireNonNull(command).commandLine().getParseResult();
    ModelAt from = base == null ? null : ModelAt.version(client, base);
    if (from != null) {
      long asked = client.versions(from.model()).get(from.requireVersion()).getId();
      requireSame("--base", standsOn(model, asked));
    }
    List<String> settings =
        SETTINGS.keySet().stream().filter(given::hasMatchedOption).sorted().toList();
    if (settings.isEmpty() && codecs.isEmpty() && turned == null) {
      return;
    }
    ModelSpec had = model.model().getSpec();
    ModelSpec asked;
    try {
      asked = ModelCheck.complete(spec(checkpoint, ModelTables.NONE, turned, from));
    } catch (Refusal refusal) {
      throw new CliFailure(String.valueOf(refusal.getMessage()));
    }
    for (String option : settings) {
      Function<ModelSpec, Object> setting = SETTINGS.get(option);
      requireSame(option, setting.apply(asked).equals(setting.apply(had)));
    }
    Map<String, ParameterSpec> stored = new HashMap<>();
    had.getParametersList().forEach(one -> stored.put(one.getName(), one));
    for (ParameterSpec one : asked.getParametersList()) {
      ParameterSpec same = stored.getOrDefault(one.getName(), one);
      requireSame("--dtype", turned == null || one.getDtypeValue() == same.getDtypeValue());
      boolean alike =
          one.getCodecValue() == same.getCodecValue() || (isExact(one) && isExact(same));
      requireSame("--codec", codecs.isEmpty() || alike);
    }
  }

  /** Whether a version is a model's base, or that of the model that it was rolled back from. */
  private static boolean standsOn(ModelHandle model, long version) {
    return model.model().getBase().getVersion() == version
        || model.model().getSpec().getParametersList().stream()
            .flatMap(one -> one.getParentsList().stream())
            .anyMatch(parent -> parent.getVersion() == version);
  }

  /** Whether a tensor is stored in its dtype, as a norm beside quantized weights is. */
  private static boolean isExact(ParameterSpec tensor) {
    return tensor.getCodecValue() == Codec.nativeOf(DType.ofId(tensor.getDtypeValue())).id();
  }

  private void requireSame(String option, boolean same) {
    if (!same) {
      throw new CliFailure(
          "model %s exists, and is not as %s says: leave it out, or load under another name"
              .formatted(name, option));
    }
  }

  private boolean isNamed(ListModelsResponse.Entry model) {
    return model.getName().equals(name);
  }

  private void load(Checkpoint checkpoint, ModelTables tables, @Nullable DType turned)
      throws IOException {
    try (TensorholdClient client = globals.connect()) {
      Set<String> aliases =
          checkpoint.aliases().stream().map(TensorAlias::name).collect(Collectors.toSet());
      long bytes =
          tables.bytes()
              + Stream.concat(checkpoint.tensors().stream(), checkpoint.attachments().stream())
                  .filter(tensor -> !aliases.contains(tensor.name()))
                  .mapToLong(TensorEntry::bytes)
                  .sum();
      long[] ofRows = {0};
      ModelHandle model;
      double seconds;
      ModelHandle existing = existing(client, tables);
      try (Progress progress = new Progress("load " + name, bytes)) {
        if (existing != null && version != null) {
          requireSameOptions(client, existing, checkpoint, turned);
          CheckpointFit fit = new CheckpointFit(checkpoint, existing);
          if (turned == null) {
            fit.sayConverted();
          }
          if (turned == null && codecs.isEmpty()) {
            fit.sayRequantized();
          }
          NextVersion.AsNew asNew = () -> spec(checkpoint, tables, turned, null);
          NextVersion next = new NextVersion(client, existing, version);
          report(
              next.load(client, checkpoint, asNew, progress::add), bytes, -1, progress.seconds());
          return;
        }
        String meant = ModelAt.lookalike(client, name);
        if (meant != null) {
          Output.error(
              "%s will be a model of its own: the next version of %s is loaded with --name %2$s --seal %3$s"
                  .formatted(name, meant, name.substring(meant.length() + 1)));
        }
        // Nothing holds the specification afterwards: of many tensors it is large.
        ModelAt from = base == null ? null : ModelAt.version(client, base);
        ModelHandle loading = create(client, from, spec(checkpoint, tables, turned, from));
        model =
            ModelWriter.fill(
                client,
                loading,
                () -> {
                  ofRows[0] = tables.load(client, loading, base != null, progress::add);
                  new ModelLoader(client, progress::add).load(checkpoint, loading);
                  if (version != null) {
                    new NextVersion(client, loading, version).sealFirst();
                  }
                });
        seconds = progress.seconds();
      }
      report(model, bytes, base == null ? ofRows[0] + blocks(model) : own(client, model), seconds);
    }
  }

  private static long blocks(ModelHandle model) {
    return model.parameters().stream().mapToLong(Parameter::bytes).sum();
  }

  /** Bytes of the weights that a fork does not share with its base. */
  private static long own(TensorholdClient client, ModelHandle model) {
    ClusterMap map = client.map();
    long replicas = Math.max(1, Math.min(map.getReplication(), map.getServersCount()));
    return client.measure(model).values().stream()
            .mapToLong(MeasureModelResponse::getWeightBytes)
            .sum()
        / replicas;
  }

  private ModelSpec spec(
      Checkpoint checkpoint, ModelTables tables, @Nullable DType turned, @Nullable ModelAt from)
      throws IOException {
    ModelSpec.Builder spec =
        ModelLoader.spec(name, checkpoint, codecs, turned, from == null ? null : from.model());
    spec.setDurability(durability).setConsistency(consistency).setWorkers(workers);
    spec.setStaleness(staleness).setOnStraggler(onStraggler);
    spec.setStragglerTimeoutMs(stragglerTimeout);
    quorum.addTo(spec);
    spec.setStalenessAwareRate(stalenessAwareRate);
    if (delayCompensation != null) {
      spec.getDelayCompensationBuilder().setLambda(delayCompensation).setSteps(delaySteps);
    }
    spec.setAllowNonfinite(allowNonfinite);
    spec.setOptimizer(optimizer.spec());
    tables.addTo(spec);
    return spec.build();
  }

  private static ModelHandle create(
      TensorholdClient client, @Nullable ModelAt from, ModelSpec spec) {
    return from == null
        ? client.recreateLoading(spec)
        : client.versions(from.model()).reforkLoading(from.requireVersion(), spec);
  }

  /**
   * Says what was loaded.
   *
   * @param stored bytes of one replica; −1: what differed from before, which is not counted
   */
  private void report(ModelHandle model, long read, long stored, double seconds) {
    long elements = model.parameters().stream().mapToLong(Parameter::elements).sum();
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("name", name);
    document.put("id", model.id());
    document.put("tensors", model.tensors().size());
    document.put("tables", model.tables().size());
    document.put("aliases", model.aliases().size());
    document.put("attachments", model.attachments().size());
    document.put("elements", elements);
    document.put("bytes_read", read);
    if (stored >= 0) {
      document.put("bytes_stored", stored);
    }
    document.put("seconds", seconds);
    String adapterOf = model.model().getSpec().getMetadataMap().get("adapter_of");
    if (adapterOf != null) {
      document.put("adapter_of", adapterOf);
    }
    globals
        .output()
        .print(
            document,
            () -> {
              Output.line(
                  "%s: %s%s%s%s, %s, %s read%s in %.1f s, %s/s",
                  name,
                  Output.few(model.tensors().size(), "tensor"),
                  Output.more(model.tables().size(), "table", "tables"),
                  Output.more(model.aliases().size(), "alias", "aliases"),
                  Output.more(model.attachments().size(), "file", "files"),
                  Output.count(elements, "element"),
                  Output.bytes(read),
                  stored < 0 ? "" : ", %s stored (one replica)".formatted(Output.bytes(stored)),
                  seconds,
                  Output.bytes((long) (read / Math.max(seconds, 1e-3))));
              if (adapterOf != null) {
                Output.line(
                    "%s is an adapter of %s, whose own weights are not in it",
                    name, CheckpointException.quote(adapterOf));
              }
            });
  }
}
