package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.AliasSpec;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * How a checkpoint differs from the model whose next version it is to be, apart from values.
 * Differences are phrases that follow "the checkpoint".
 */
final class CheckpointFit {
  /**
   * Reports of training and evaluation beside the weights, which have another length or name each
   * time. One of these words is in the name, and "config" is not.
   */
  private static final Pattern REPORT =
      Pattern.compile(
          "(?!.*config)(?:[^/]*[_.-])?"
              + "(?:trainer_state|metrics|results?|eval|evaluation|report|history|logs?(?=\\.))"
              + "(?![a-z])[^/]*",
          Pattern.CASE_INSENSITIVE);

  /** Settings and arrays that code beside transformers may read: former ones are not kept. */
  private static final Pattern DATA =
      Pattern.compile(".*config[^/]*\\.(ya?ml|toml)|.*\\.np[yz]", Pattern.CASE_INSENSITIVE);

  /** The weights once more in another format, as an upload may have them; or their index. */
  private static final Pattern WEIGHTS =
      Pattern.compile(
          "(consolidated|(pytorch_|tf_|flax_|adapter_|diffusion_pytorch_)?model)([-.][^/]*)?"
              + "\\.(safetensors|bin|pth|h5|msgpack|onnx|gguf)(\\.index\\.json)?");

  private static final String INDEX = ".safetensors.index.json";

  private final Checkpoint checkpoint;
  private final ModelHandle model;
  private final Map<String, TensorEntry> files = new LinkedHashMap<>();
  private final boolean hasCode;

  CheckpointFit(Checkpoint checkpoint, ModelHandle model) {
    this.checkpoint = checkpoint;
    this.model = model;
    checkpoint.attachments().forEach(file -> files.put(file.name(), file));
    this.hasCode =
        Stream.concat(files.keySet().stream(), model.attachments().keySet().stream())
            .anyMatch(one -> one.endsWith(".py") && !FolderLayout.isOptional(one));
  }

  /** Whether what the model computes may depend on a file. */
  private boolean isNeeded(String file) {
    if (file.endsWith(".py")) { // code for trust_remote_code imports modules of any name
      return hasCode;
    }
    if (file.startsWith("tokenizer.model.")) { // Mistral's end with their version
      return true;
    }
    return !FolderLayout.isOptional(file) && !REPORT.matcher(file).matches();
  }

  private static boolean isData(String file) {
    return DATA.matcher(file).matches() && !REPORT.matcher(file).matches();
  }

  private static boolean isWeights(String file) {
    return WEIGHTS.matcher(file).matches();
  }

  /** Whether a file is the index of the parts that a model's own tensors were uploaded in. */
  static boolean isOwnIndex(ModelHandle model, String file) {
    Map<String, String> metadata = model.model().getSpec().getMetadataMap();
    return file.endsWith(INDEX)
        && file.equals(FolderLayout.of(metadata, model.attachments().keySet()).weights() + INDEX)
        && !model.uploadedWeights().isEmpty();
  }

  /** The model's files that the checkpoint lacks. */
  List<Parameter> missingFiles() {
    return model.attachments().values().stream()
        .filter(file -> !files.containsKey(file.name()) && !isOwnIndex(model, file.name()))
        .toList();
  }

  /**
   * Whether an edition gets a file of the model that the checkpoint lacks. One that comes with
   * files gets documentation alone, so that logs with new names don't pile up.
   */
  boolean carriesOver(Parameter file) {
    return (files.isEmpty() && !isWeights(file.name()))
        || FolderLayout.isDocumentation(file.name());
  }

  /** The model's files that it keeps if the checkpoint is written to its own parameters. */
  List<Parameter> unwrittenFiles() {
    return Stream.concat(missingFiles().stream(), resizedFiles().stream()).toList();
  }

  /** The model's files that have another length in the checkpoint. */
  private List<Parameter> resizedFiles() {
    return model.attachments().values().stream()
        .filter(file -> files.containsKey(file.name()))
        .filter(file -> files.get(file.name()).bytes() != file.bytes())
        .toList();
  }

  /** Names of the checkpoint's files that the model lacks. */
  List<String> addedFiles() {
    return files.keySet().stream().filter(file -> !model.attachments().containsKey(file)).toList();
  }

  /**
   * A file that the weights need, and the checkpoint lacks. Weights that come without any files go
   * with the model's, if they have its tensors.
   */
  Optional<String> lackingFile() {
    if (files.isEmpty() && otherTensors().isEmpty()) {
      return Optional.empty();
    }
    return missingFiles().stream()
        .map(Parameter::name)
        .filter(this::isNeeded)
        .findFirst()
        .map(file -> "has no " + file);
  }

  /** The first reason why the model's parameters can't take the checkpoint. */
  Optional<String> misfit() {
    return otherTensors().or(this::otherLength).or(this::addedFile).or(this::formerWeights);
  }

  private Optional<String> formerWeights() {
    return unwrittenFiles().stream()
        .map(Parameter::name)
        .filter(CheckpointFit::isWeights)
        .findFirst()
        .map("would go with the former weights in %s"::formatted);
  }

  private Optional<String> addedFile() {
    return addedFiles().stream()
        .filter(this::isNeeded)
        .findFirst()
        .map("has %s, which the model has not"::formatted);
  }

  /** Names of the model's tensors that the checkpoint lacks. */
  List<String> missingTensors() {
    Set<String> read =
        checkpoint.tensors().stream().map(TensorEntry::name).collect(Collectors.toSet());
    return model.tensors().stream()
        .map(Parameter::name)
        .filter(one -> !read.contains(one))
        .toList();
  }

  private Optional<String> otherLength() {
    return resizedFiles().stream()
        .filter(file -> isNeeded(file.name()) || isData(file.name()))
        .findFirst()
        .map(
            file ->
                "has %s of %d bytes, and the model of %d"
                    .formatted(file.name(), files.get(file.name()).bytes(), file.bytes()));
  }

  private Optional<String> otherTensors() {
    if (checkpoint.aliases().size() != model.aliases().size()) {
      return Optional.of(
          "ties %d tensors to others, and the model %d"
              .formatted(checkpoint.aliases().size(), model.aliases().size()));
    }
    Map<String, TensorEntry> read = new LinkedHashMap<>();
    checkpoint.tensors().forEach(tensor -> read.put(tensor.name(), tensor));
    for (Parameter parameter : model.parameters()) {
      Optional<String> other = otherTensor(parameter, read.remove(parameter.name()));
      if (other.isPresent()) {
        return other;
      }
    }
    for (TensorAlias alias : checkpoint.aliases()) {
      Parameter tied = model.aliases().get(alias.name());
      Optional<String> other =
          tied == null
              ? Optional.empty()
              : otherTensor(tied, read.remove(alias.name())).or(() -> otherTie(alias));
      if (other.isPresent()) {
        return other;
      }
    }
    return read.keySet().stream().findFirst().map("has %s, which the model has not"::formatted);
  }

  private static Optional<String> otherTensor(Parameter parameter, @Nullable TensorEntry tensor) {
    if (tensor == null) {
      return Optional.of("has no " + parameter.name());
    }
    return tensor.shape().equals(parameter.shape()) && takes(parameter, tensor)
        ? Optional.empty()
        : Optional.of(
            "has %s as %s%s, and the model as %s%s"
                .formatted(
                    parameter.name(),
                    tensor.dtype(),
                    tensor.shape(),
                    parameter.dtype(),
                    parameter.shape()));
  }

  /** Whether the values of a tensor can be stored in the dtype of a parameter. */
  static boolean takes(Parameter parameter, TensorEntry tensor) {
    return tensor.dtype() == parameter.dtype()
        || (isFloat(tensor) && parameter.dtype().computable());
  }

  private static boolean isFloat(TensorEntry tensor) {
    return tensor.dtype().computable() || tensor.dtype() == DType.F64;
  }

  /** A name may be tied to another tensor, or to other elements, than in the model. */
  private Optional<String> otherTie(TensorAlias read) {
    AliasSpec had =
        model.model().getSpec().getAliasesList().stream()
            .filter(alias -> alias.getName().equals(read.name()))
            .findFirst()
            .orElseThrow();
    return had.getOf().equals(read.of()) && had.getFirstElement() == read.firstElement()
        ? Optional.empty()
        : Optional.of(
            "ties %s to %s from element %d on, and the model to %s from element %d on"
                .formatted(
                    read.name(),
                    read.of(),
                    read.firstElement(),
                    had.getOf(),
                    had.getFirstElement()));
  }

  /** Says which tensors get another dtype, since a model's dtypes stay. */
  void sayConverted() {
    sayOther("dtypes", TensorEntry::dtype, Parameter::dtype);
  }

  /** Says which tensors of a GGUF file get another codec: its ggml types are a choice of codecs. */
  void sayRequantized() {
    if (checkpoint.format().equals("gguf")) {
      sayOther("codecs", one -> one.codec().label(), one -> one.codec().label());
    }
  }

  private void sayOther(String what, Function<TensorEntry, ?> read, Function<Parameter, ?> stored) {
    Map<String, Parameter> had = new HashMap<>();
    model.tensors().forEach(one -> had.put(one.name(), one));
    List<TensorEntry> other =
        checkpoint.tensors().stream()
            .filter(one -> had.containsKey(one.name()) && takes(had.get(one.name()), one))
            .filter(one -> !stored.apply(had.get(one.name())).equals(read.apply(one)))
            .toList();
    if (!other.isEmpty()) {
      TensorEntry first = other.getFirst();
      Output.error(
          "converted to the model's %s: %s, such as %s from %s to %s"
              .formatted(
                  what,
                  Output.few(other.size(), "tensor"),
                  first.name(),
                  read.apply(first),
                  stored.apply(had.get(first.name()))));
    }
  }

  /** Keys of the metadata whose values differ. */
  Set<String> otherMetadata() {
    Map<String, String> had = model.model().getSpec().getMetadataMap();
    Map<String, String> read = checkpoint.metadata();
    Set<String> differing = new TreeSet<>(had.keySet());
    differing.addAll(read.keySet());
    differing.removeIf(key -> Objects.equals(had.get(key), read.get(key)));
    return differing;
  }
}
