package io.tensorhold.cli;

import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.LoadTags;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Map;

/**
 * Fails a read of a whole model to a file if the next version is loaded into the model meanwhile.
 * Versions never change, and need no check.
 *
 * @param latest id of the model's latest version when the read began
 */
record ConcurrentLoadCheck(ModelVersions versions, ModelAt named, long latest) {
  /** Refuses a present state that a load has written a part of. */
  static ConcurrentLoadCheck begin(TensorholdClient client, ModelAt named) {
    ModelVersions versions = client.versions(named.model());
    if (named.version() != null) {
      return new ConcurrentLoadCheck(versions, named, 0);
    }
    long latest = versions.list().stream().mapToLong(Version::getId).max().orElse(0);
    if (named.isPartlyLoaded(client)) {
      throw new CliFailure(named.partlyLoaded());
    }
    return new ConcurrentLoadCheck(versions, named, latest);
  }

  /** Says so if the present state is later than main, which is what readers over HTTP get. */
  void noteEarlierMain() {
    Version main = named.version() == null ? versions.tags().get(NextVersion.MAIN) : null;
    if (main == null) {
      return;
    }
    versions.list().stream()
        .filter(one -> one.getModelId() == named.model().id() && one.getId() > main.getId())
        .max(Comparator.comparingLong(Version::getId))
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
    Map<String, Version> tags = named.version() == null ? versions.tags() : Map.of();
    Version main = tags.getOrDefault(NextVersion.MAIN, Version.getDefaultInstance());
    return tags.containsKey(LoadTags.UNFINISHED)
        || (main.getId() > latest && main.getModelId() == named.model().id());
  }
}
