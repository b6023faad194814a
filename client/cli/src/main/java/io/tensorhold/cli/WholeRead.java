package io.tensorhold.cli;

import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.LoadTags;
import java.nio.file.Path;
import java.util.Map;

/**
 * A read of a whole model to a file, which must not pass for one if the next version is loaded into
 * the model meanwhile. Versions never change, and need no check.
 *
 * @param latest id of the model's latest version when the read began
 */
record WholeRead(ModelVersions versions, ModelAt named, long latest) {
  /** Refuses a present state that a load has written a part of. */
  static WholeRead begin(TensorholdClient client, ModelAt named) {
    ModelVersions versions = client.versions(named.model());
    if (named.version() != null) {
      return new WholeRead(versions, named, 0);
    }
    long latest = versions.list().stream().mapToLong(Version::getId).max().orElse(0);
    if (versions.tags().containsKey(LoadTags.UNFINISHED)) {
      throw new CliFailure(
          "model %s has a part of a load that has not finished: name a version, such as %1$s@%s"
              .formatted(named.label(), NextVersion.MAIN));
    }
    return new WholeRead(versions, named, latest);
  }

  /** Fails if a load has begun since. */
  void end(Path file) {
    Map<String, Version> tags = named.version() == null ? versions.tags() : Map.of();
    Version main = tags.getOrDefault(NextVersion.MAIN, Version.getDefaultInstance());
    if (tags.containsKey(LoadTags.UNFINISHED)
        || (main.getId() > latest && main.getModelId() == named.model().id())) {
      throw new CliFailure(
          "model %s got a new version while it was read, and %s may mix the two: write it again, of %1$s@%3$s"
              .formatted(named.label(), file, NextVersion.MAIN));
    }
  }
}
