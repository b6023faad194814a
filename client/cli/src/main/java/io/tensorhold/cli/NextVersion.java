package io.tensorhold.cli;

import io.tensorhold.client.BlockChange;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelCheck;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.function.LongConsumer;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/**
 * The load of a checkpoint as the next version of a model that exists.
 *
 * <p>The blocks that differ are written to the model itself. Readers of its tag {@code main} have
 * the former version until the new one is whole. The loader is the model's only worker meanwhile,
 * so that no other can load, and nobody train with it, at the same time.
 */
final class NextVersion {
  /** What readers get over HTTP who name no revision. */
  static final String MAIN = "main";

  /** What the Trainer of transformers saves beside weights, with another length each time. */
  private static final Pattern TRAINING_LOG =
      Pattern.compile("(?:trainer_state|(?:all|train|eval|test|predict)_results)\\.json");

  private final ModelHandle model;
  private final ModelVersions versions;
  private final String name;

  /**
   * A version that is to be loaded.
   *
   * @param name of the version
   */
  NextVersion(TensorholdClient client, ModelHandle model, String name) {
    this.model = model;
    this.versions = client.versions(model);
    this.name = name;
  }

  /** Loads the checkpoint, whose tensors and files must be the model's. */
  void load(TensorholdClient client, Checkpoint checkpoint, LongConsumer progress)
      throws IOException {
    requireSameTensors(checkpoint);
    sayKeptMetadata(checkpoint.metadata());
    try (Worker writer = client.joinAlone(model, "load " + name)) {
      requireNewName(); // now that no other load can take it
      ModelLoader.requireFinite(checkpoint, model);
      keepPresentState();
      versions.tag(MAIN, LoadTags.UNFINISHED);
      ModelLoader loader = new ModelLoader(client, progress);
      loader.loadRecorded(checkpoint, model, writer.session());
      if (model.model().getSpec().getDurability() == Durability.CHECKPOINTED) {
        client.checkpoint(model); // fails if a leader has lost some of it
      }
      seal(client, writer, loader);
    } catch (TensorholdException e) {
      if (e.reason().equals("RANK_TAKEN")) {
        throw new CliFailure("the version can't be loaded now: " + e.getMessage());
      }
      throw e;
    }
  }

  /** Refuses a name that no loaded version can have. */
  static void checkName(String name) {
    try {
      ModelCheck.checkVersionName("version", name);
    } catch (Refusal refusal) {
      throw new CliFailure("--seal: " + refusal.getMessage());
    }
    if (name.equals(MAIN) || name.equals(LoadTags.UNFINISHED)) {
      throw new CliFailure(
          "--seal: %s is a tag that load sets itself: choose another name".formatted(name));
    }
  }

  private void requireNewName() {
    List<Version> all = versions.list();
    if (all.stream().anyMatch(one -> one.getName().equals(name))) {
      throw new CliFailure("model %s has a version named %s already".formatted(model.name(), name));
    }
    if (versions.tags().containsKey(name)) {
      throw new CliFailure(
          "%s is a tag of model %s: choose another name, and move the tag with tensorhold tag"
              .formatted(name, model.name()));
    }
    if (all.size() + 3 > Limits.VERSIONS) { // the former state, the checked one, and this
      throw new CliFailure(
          "model %s has %d versions, and a load needs 3 more, limit=%d: delete some"
              .formatted(model.name(), all.size(), Limits.VERSIONS));
    }
  }

  /** Seals what the load would overwrite and no version has, and gives readers a main. */
  private void keepPresentState() {
    Map<String, Version> tags = versions.tags();
    Version former = tags.get(LoadTags.UNFINISHED); // then the present state is a mixture
    if (former == null) {
      List<Version> named =
          versions.list().stream().filter(one -> !BackupVersion.is(one.getName())).toList();
      former = !named.isEmpty() && isPresent(named.getLast()) ? named.getLast() : sealFormer(named);
    }
    if (!tags.containsKey(MAIN)) {
      versions.tag(former.getName(), MAIN);
    }
  }

  /** Whether nothing was changed since a version. */
  private boolean isPresent(Version version) {
    String now = versions.seal(BackupVersion.name()).getName(); // which nobody follows
    try {
      return versions.diff(version.getName(), now).isEmpty();
    } finally {
      versions.delete(now);
    }
  }

  /** Under a name of its own, since a load that was killed may have sealed an earlier state. */
  private Version sealFormer(List<Version> named) {
    Set<String> taken = named.stream().map(Version::getName).collect(Collectors.toSet());
    String former = "before-" + name;
    for (int number = 2; taken.contains(former); number++) {
      former = "before-%s-%s".formatted(name, number);
    }
    return versions.seal(former);
  }

  /** Seals the first version of a model that is still LOADING, so that both appear at once. */
  void sealFirst() {
    versions.tag(versions.seal(name).getName(), MAIN);
  }

  /**
   * Names the present state, and shows it to readers. A writer that was paused beyond its lease may
   * have been followed by another, and a push needs no worker: neither's weights may get this name.
   * So the state is compared with the checkpoint under a name that nobody follows.
   */
  private void seal(TensorholdClient client, Worker writer, ModelLoader loader) {
    String checked = versions.seal(BackupVersion.name()).getName();
    try {
      Optional<Parameter> other = loader.overwritten(versions.reader(checked), model);
      if (!holds(client, writer)) {
        throw overtaken();
      }
      if (other.isPresent()) {
        throw pushedTo(other.get());
      }
      versions.deleteTag(LoadTags.UNFINISHED);
      versions.seal(name);
      if (!holds(client, writer)) {
        versions.delete(name);
        throw overtaken();
      }
      List<BlockChange> since = versions.diff(checked, name);
      if (!since.isEmpty()) {
        versions.delete(name);
        throw pushedTo(since.getFirst().parameter());
      }
      versions.tag(name, MAIN);
    } finally {
      versions.delete(checked);
    }
  }

  private CliFailure pushedTo(Parameter parameter) {
    return new CliFailure(
        "somebody has pushed to %s of model %s during the load, so no version was sealed: load %s again"
            .formatted(parameter.name(), model.name(), name));
  }

  private boolean holds(TensorholdClient client, Worker writer) {
    return client.training(model).sessions().stream()
        .anyMatch(one -> one.getSession() == writer.session().id());
  }

  private CliFailure overtaken() {
    return new CliFailure(
        "the lease of this load on model %s has ended, and others may have written to it: load %s again"
            .formatted(model.name(), name));
  }

  /** Refuses to read a present state that a load has written a part of. */
  static void requireWhole(TensorholdClient client, ModelAt named) {
    if (named.version() == null
        && client.versions(named.model()).tags().containsKey(LoadTags.UNFINISHED)) {
      throw new CliFailure(
          "model %s has a part of a load that has not finished: name a version, such as %1$s@%s"
              .formatted(named.label(), MAIN));
    }
  }

  private void requireSameTensors(Checkpoint checkpoint) {
    if (!model.tables().isEmpty()) {
      throw new CliFailure(
          "model %s has tables: a version of it can't be loaded".formatted(model.name()));
    }
    if (checkpoint.aliases().size() != model.aliases().size()) {
      throw other(
          "ties %d tensors to others, and the model %d"
              .formatted(checkpoint.aliases().size(), model.aliases().size()));
    }
    Map<String, TensorEntry> read = new HashMap<>();
    Stream.of(checkpoint.tensors(), checkpoint.attachments())
        .flatMap(List::stream)
        .forEach(tensor -> read.put(tensor.name(), tensor));
    List<String> kept = new ArrayList<>();
    for (Parameter file : model.attachments().values()) {
      TensorEntry now = read.get(file.name());
      if (now != null && now.shape().equals(file.shape())) {
        continue;
      }
      if (checkpoint.attachments().isEmpty() || !isNeeded(file.name())) {
        read.remove(file.name());
        kept.add(file.name());
      } else if (now != null) {
        throw other(
            "has %s of %d bytes, and the model of %d, which can't change"
                .formatted(file.name(), now.bytes(), file.bytes()));
      }
    }
    Stream.of(model.parameters(), model.attachments().values())
        .flatMap(Collection::stream)
        .filter(parameter -> !kept.contains(parameter.name()))
        .forEach(parameter -> requireSame(parameter, read.remove(parameter.name())));
    if (!kept.isEmpty()) {
      Output.error("kept as the model has them: " + String.join(", ", kept));
    }
    for (TensorAlias alias : checkpoint.aliases()) {
      Parameter tied = model.aliases().get(alias.name());
      if (tied != null) {
        requireSame(tied, read.remove(alias.name()));
        requireSameElements(alias);
      }
    }
    List<String> files = checkpoint.attachments().stream().map(TensorEntry::name).toList();
    List<String> added = files.stream().filter(read::containsKey).toList();
    if (read.size() > added.size()) {
      read.keySet().removeAll(added);
      throw other("has %s, which the model has not".formatted(read.keySet().iterator().next()));
    }
    if (!added.isEmpty()) { // of a model that was loaded without them
      Output.error("left out: files that the model has not: " + String.join(", ", added));
    }
  }

  /** Whether what the model computes may depend on one of its files. */
  private boolean isNeeded(String file) {
    if (file.endsWith(".py")) { // code for trust_remote_code imports modules of any name
      return model.attachments().keySet().stream()
          .anyMatch(one -> one.endsWith(".py") && !FolderLayout.isOptional(one));
    }
    return !FolderLayout.isOptional(file) && !TRAINING_LOG.matcher(file).matches();
  }

  /** Says which tensors get another dtype, since a model's dtypes never change. */
  static void sayConverted(Checkpoint checkpoint, ModelHandle model) {
    Map<String, DType> had = new HashMap<>();
    model.tensors().forEach(one -> had.put(one.name(), one.dtype()));
    List<TensorEntry> other =
        checkpoint.tensors().stream()
            .filter(one -> one.dtype().computable() || one.dtype() == DType.F64)
            .filter(one -> had.getOrDefault(one.name(), one.dtype()) != one.dtype())
            .toList();
    if (!other.isEmpty()) {
      TensorEntry first = other.getFirst();
      Output.error(
          "converted to the model's dtypes: %d tensors, such as %s from %s to %s"
              .formatted(other.size(), first.name(), first.dtype(), had.get(first.name())));
    }
  }

  /** All versions of a model share its metadata, and an export has them. */
  private void sayKeptMetadata(Map<String, String> read) {
    Map<String, String> had = model.model().getSpec().getMetadataMap();
    Set<String> differing = new TreeSet<>(had.keySet());
    differing.addAll(read.keySet());
    differing.removeIf(key -> Objects.equals(had.get(key), read.get(key)));
    if (!differing.isEmpty()) {
      Output.error(
          "kept as the model has it, for all of its versions: metadata "
              + String.join(", ", differing));
    }
  }

  private void requireSame(Parameter parameter, @Nullable TensorEntry tensor) {
    if (tensor == null) {
      throw other("has no " + parameter.name());
    }
    boolean converted = tensor.dtype().computable() || tensor.dtype() == DType.F64;
    if (!tensor.shape().equals(parameter.shape())
        || (tensor.dtype() != parameter.dtype()
            && !(converted && parameter.dtype().computable()))) {
      throw other(
          "has %s as %s%s, and the model as %s%s"
              .formatted(
                  parameter.name(),
                  tensor.dtype(),
                  tensor.shape(),
                  parameter.dtype(),
                  parameter.shape()));
    }
  }

  /** A name may be tied to another tensor, or to other elements, than in the model. */
  private void requireSameElements(TensorAlias read) {
    AliasSpec had =
        model.model().getSpec().getAliasesList().stream()
            .filter(alias -> alias.getName().equals(read.name()))
            .findFirst()
            .orElseThrow();
    if (!had.getOf().equals(read.of()) || had.getFirstElement() != read.firstElement()) {
      throw other(
          "ties %s to %s from element %d on, and the model to %s from element %d on"
              .formatted(
                  read.name(), read.of(), read.firstElement(), had.getOf(), had.getFirstElement()));
    }
  }

  private CliFailure other(String difference) {
    return new CliFailure(
        "the checkpoint %s: load it under another name, which tensorhold mv can put in the place of %s"
            .formatted(difference, model.name()));
  }
}
