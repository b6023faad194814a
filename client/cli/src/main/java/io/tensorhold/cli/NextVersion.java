package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.NextEdition;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Reason;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.Worker;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.proto.v1.Commit;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelCheck;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import java.io.IOException;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.function.LongConsumer;
import java.util.stream.Collectors;

/**
 * The load of a checkpoint as the next version of a model that exists.
 *
 * <p>If it fits, the blocks that differ are written to the model itself, which can then be trained
 * on, and followed by its changed elements. The loader is the model's only worker meanwhile, so
 * that no other can load, and nobody train with it, at the same time. With other tensors or files
 * it becomes the next edition, as an upload does. Either way, readers of the tag {@code main} have
 * the former version until the new one is whole.
 */
final class NextVersion {
  /** What readers get over HTTP who name no revision. */
  static final String MAIN = "main";

  /** Makes the specification that the checkpoint would have as a new model; it may be large. */
  interface AsNew {
    ModelSpec get() throws IOException;
  }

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

  /**
   * Loads the checkpoint.
   *
   * @return the model as it is in the version
   */
  ModelHandle load(
      TensorholdClient client, Checkpoint checkpoint, AsNew asNew, LongConsumer progress)
      throws IOException {
    ModelHandle loaded = write(client, checkpoint, asNew, progress);
    for (ListModelsResponse.Entry one : client.list("", false)) {
      if (one.getId() == loaded.id() && !one.getName().equals(model.name())) {
        throw new CliFailure(
            "model %s was renamed or rolled back during the load, so the version is %s@%s: load it again if %1$s is to have it"
                .formatted(model.name(), one.getName(), name));
      }
    }
    return loaded;
  }

  private ModelHandle write(
      TensorholdClient client, Checkpoint checkpoint, AsNew asNew, LongConsumer progress)
      throws IOException {
    if (!model.tables().isEmpty()) {
      throw new CliFailure(
          "model %s has tables: a version of it can't be loaded".formatted(model.name()));
    }
    if (isEdition() && !LoadedEdition.isPossible(model)) {
      throw new CliFailure(
          "model %s was uploaded to, and gets its next versions by uploads alone: upload the checkpoint, or load it under another name"
              .formatted(model.name()));
    }
    CheckpointFit fit = new CheckpointFit(checkpoint, model);
    Optional<String> misfit = fit.misfit();
    boolean edition = LoadedEdition.isPossible(model) && (isEdition() || misfit.isPresent());
    Optional<String> obstacle = edition ? fit.lackingFile() : misfit.or(fit::lackingFile);
    if (obstacle.isPresent()) {
      throw refused(obstacle.get());
    }
    if (edition) {
      Map<Boolean, List<Parameter>> missing =
          fit.missingFiles().stream().collect(Collectors.partitioningBy(fit::carriesOver));
      List<Parameter> kept = missing.get(true);
      sayKept(kept);
      say("only in former versions: ", missing.get(false).stream().map(Parameter::name).toList());
      ModelSpec spec = LoadedEdition.spec(model, checkpoint, asNew.get(), kept);
      ModelHandle loaded = loadEdition(client, checkpoint, spec, kept, progress);
      sayLacking(fit.missingTensors());
      return loaded;
    }
    if (model.model().getReadOnly()) {
      throw new CliFailure(
          "another load or upload of model %s has not finished: wait for it, or 15 s if it was killed, and load %s again"
              .formatted(model.name(), name));
    }
    sayKept(fit.unwrittenFiles());
    say("left out: files that the model has not: ", fit.addedFiles());
    say("kept as the model has it, for all of its versions: metadata ", fit.otherMetadata());
    loadInPlace(client, checkpoint, progress);
    return model;
  }

  private boolean isEdition() {
    return model.model().getFirstEdition() != 0;
  }

  private ModelHandle loadEdition(
      TensorholdClient client,
      Checkpoint checkpoint,
      ModelSpec spec,
      List<Parameter> kept,
      LongConsumer progress)
      throws IOException {
    requireNewName();
    if (versions.tags().containsKey(LoadTags.UNFINISHED)) {
      throw new CliFailure(
          "another load of model %s has not finished: wait for it, run it again, or delete the tag %s"
              .formatted(model.name(), LoadTags.UNFINISHED));
    }
    Version present = sealedPresentState();
    Version main = versions.tags().get(MAIN);
    Version base = main == null ? present : main;
    if (base.getModelId() != model.id()) {
      throw new CliFailure(
          "the tag main of %s was moved meanwhile: load %s again".formatted(model.name(), name));
    }
    try (NextEdition next = versions.nextEdition(spec, base)) {
      var _ = sealedPresentState(); // again, now that the model takes no pushes
      try (Session session = client.openSession("load " + model.name())) {
        new ModelLoader(client, progress).load(checkpoint, next.model(), session);
        ModelLoader.copy(versions.reader(base.getName()), kept, next.model(), session);
      }
      var _ = next.publish(name, Commit.newBuilder().setTitle(name).build(), main);
      if (!isEdition()) {
        Output.error(
            "%s has other tensors or files now, and takes no more pushes: fork a version to push to it"
                .formatted(model.name()));
      }
      return next.model();
    }
  }

  /** Writes a checkpoint that fits to the model's own parameters. */
  void loadInPlace(TensorholdClient client, Checkpoint checkpoint, LongConsumer progress)
      throws IOException {
    try (Worker writer = client.joinAlone(model, LoadTags.WORKER_LABEL + name)) {
      requireNewName(); // now that no other load can take it
      ModelLoader.requireFinite(checkpoint, model);
      keepPresentState();
      Reader main = versions.reader(versions.tag(MAIN, LoadTags.UNFINISHED).getName());
      // The present state may have the files of a version that was taken back, or of a killed load.
      List<Parameter> kept = new CheckpointFit(checkpoint, model).unwrittenFiles();
      ModelLoader.copy(main, kept, model, writer.session());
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
    if (all.stream().anyMatch(one -> one.getName().equals(MAIN))) {
      throw new CliFailure(
          "model %s has a version named main, which load needs as a tag: delete that version, or load under another name"
              .formatted(model.name()));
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
    Version unfinished = tags.get(LoadTags.UNFINISHED); // then the present state is a mixture
    Version former = unfinished == null ? sealedPresentState() : unfinished;
    if (!tags.containsKey(MAIN)) {
      versions.tag(former.getName(), MAIN);
    }
  }

  /**
   * Seals what was pushed since the latest version, if the tag main takes the model's name away: no
   * version would lead to it any more.
   */
  static void keepBeforeMain(TensorholdClient client, ModelHandle model, Version main) {
    if (main.getModelId() != model.id()
        && !model.model().getReadOnly()
        && client.training(model).sessions().isEmpty()) { // else the tag is refused
      var _ = new NextVersion(client, model, main.getName()).sealedPresentState();
    }
  }

  /** A version with the present state: the latest, or else a new one. */
  private Version sealedPresentState() {
    List<Version> named =
        versions.list().stream().filter(one -> !BackupVersion.is(one.getName())).toList();
    List<Version> own = named.stream().filter(one -> one.getModelId() == model.id()).toList();
    boolean sealed = !own.isEmpty() && (isEdition() || isPresent(own.getLast()));
    return sealed ? own.getLast() : sealFormer(named);
  }

  /** Whether nothing was changed since a version. */
  private boolean isPresent(Version version) {
    String now = versions.seal(BackupVersion.name()).getName(); // which nobody follows
    try {
      return versions.firstChange(version.getName(), now).isEmpty();
    } finally {
      discard(now);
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
   * have been followed by another, and servers of earlier releases take others' pushes during a
   * load: neither's weights may get this name. So the state is compared with the checkpoint under a
   * name that nobody follows.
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
      try {
        if (!holds(client, writer)) {
          throw overtaken();
        }
        Optional<Parameter> since = versions.firstChange(checked, name);
        if (since.isPresent()) {
          throw pushedTo(since.get());
        }
      } catch (RuntimeException unchecked) {
        discard(name);
        throw unchecked;
      }
      versions.tag(name, MAIN);
    } finally {
      discard(checked);
    }
  }

  /** Deletes a version of this load. Another's fork of it must not change how the load ends. */
  private void discard(String version) {
    try {
      versions.delete(version);
    } catch (TensorholdException e) {
      if (!e.is(Reason.VERSION_UNKNOWN)) {
        Output.error(
            "the version %s is left over, and is to be deleted: %s"
                .formatted(version, e.getMessage()));
      }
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

  private CliFailure refused(String difference) {
    return new CliFailure(
        "the checkpoint %s: load it under another name, which tensorhold mv can put in the place of %s"
            .formatted(difference, model.name()));
  }

  private static void say(String what, Collection<String> names) {
    if (!names.isEmpty()) {
      Output.error(what + String.join(", ", names));
    }
  }

  private void sayLacking(List<String> tensors) {
    if (!tensors.isEmpty()) {
      Output.error(
          "%s lacks %s that the model had, such as %s: if that is a mistake, move the tag main back"
              .formatted(name, Output.few(tensors.size(), "tensor"), tensors.getFirst()));
    }
  }

  private static void sayKept(List<Parameter> files) {
    say("kept as the model has them: ", files.stream().map(Parameter::name).toList());
  }
}
