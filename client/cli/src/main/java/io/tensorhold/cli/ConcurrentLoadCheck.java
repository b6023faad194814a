package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.BackupVersion;
import io.tensorhold.wire.LoadTags;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Comparator;
import java.util.Optional;

/**
 * Fails a read of a whole model to a file if the next version is loaded into the model meanwhile,
 * and warns if anything else has written to it.
 *
 * <p>Whether the file is of one moment is asked of the blocks, since versions and tags can be taken
 * back. Versions and editions never change, and need no check.
 */
final class ConcurrentLoadCheck {
  private final TensorholdClient client;
  private final ModelAt named;
  private final ModelHandle model;
  private final ModelVersions versions;
  private final SeenBlocks seen = new SeenBlocks();

  /** Id of the model's latest version when the read began. */
  private final long latest;

  private ConcurrentLoadCheck(TensorholdClient client, ModelAt named) {
    this.client = client;
    this.named = named;
    this.model = named.model();
    this.versions = client.versions(model);
    this.latest = canChange() ? latest().map(Version::getId).orElse(0L) : 0;
  }

  /** Refuses a present state that a load has written a part of. */
  static ConcurrentLoadCheck begin(TensorholdClient client, ModelAt named) {
    ConcurrentLoadCheck check = new ConcurrentLoadCheck(client, named);
    if (named.isPartlyLoaded(client)) {
      throw new CliFailure(named.partlyLoaded());
    }
    return check;
  }

  private boolean canChange() {
    return named.version() == null && model.model().getFirstEdition() == 0;
  }

  private Optional<Version> latest() {
    return versions.list().stream()
        .filter(one -> one.getModelId() == model.id() && !BackupVersion.is(one.getName()))
        .max(Comparator.comparingLong(Version::getId));
  }

  /** The model; what is read of it is checked. */
  ModelSource source() {
    return canChange()
        ? client.reader(Duration.ZERO).source(model, seen::add)
        : named.source(client);
  }

  /** Has all tensors checked as they are now, for who reads them in another way. */
  void coverAllTensors() {
    if (canChange()) {
      client
          .reader(Duration.ZERO)
          .pullChecksums(
              model,
              model.tensors().stream()
                  .map(one -> TensorholdClient.range(one, 0, one.blocks()))
                  .toList(),
              null,
              (header, _) -> seen.add(header));
    }
  }

  /** Says so if the present state is later than main, which is what readers over HTTP get. */
  void noteEarlierMain() {
    Version main = named.version() == null ? versions.tags().get(NextVersion.MAIN) : null;
    if (main == null) {
      return;
    }
    latest()
        .filter(one -> one.getId() > main.getId())
        .ifPresent(
            later ->
                Output.error(
                    "this is the present state, that of %s or later; main is %s: %s@main has that"
                        .formatted(later.getName(), main.getName(), named.label())));
  }

  /** Fails if a load has begun since; for when all is read, and no file is replaced yet. */
  void requireNone() {
    if (overtaken()) {
      throw new CliFailure(
          "model %s got a new version while it was read, so nothing was replaced: write it again, of %1$s@%s"
              .formatted(named.label(), NextVersion.MAIN));
    }
  }

  /** The same for a file that is written already. */
  void end(Path file) {
    if (overtaken()) {
      throw new CliFailure(
          "model %s got a new version while it was read, and %s may mix the two: write it again, of %1$s@%3$s"
              .formatted(named.label(), file, NextVersion.MAIN));
    }
  }

  private boolean overtaken() {
    if (!canChange()) {
      return false;
    }
    if (named.isPartlyLoaded(client)) { // first: a load that has ended by now shows in the blocks
      return true;
    }
    if (seen.arePresent(client.reader(Duration.ZERO), model)) {
      return false;
    }
    boolean sealed = latest().filter(one -> one.getId() > latest).isPresent();
    if (named.isPartlyLoaded(client) || (sealed && !isTrained())) {
      return true;
    }
    Output.error(
        "model %s was written to while it was read, so its tensors are of different moments: name a version for those of one"
            .formatted(named.label()));
    return false;
  }

  private boolean isTrained() {
    return client.training(model).sessions().stream()
        .anyMatch(worker -> !worker.getLabel().startsWith(LoadTags.WORKER_LABEL));
  }
}
