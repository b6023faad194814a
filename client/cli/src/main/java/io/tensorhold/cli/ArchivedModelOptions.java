package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.client.archive.ArchiveException;
import java.io.IOException;
import java.util.List;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;

/** The options with which a command reads a model from an archive, and not from the servers. */
final class ArchivedModelOptions {
  @Option(
      names = "--archive",
      paramLabel = "ARCHIVE",
      description =
          "Read the model from this archive, a folder or s3://BUCKET/FOLDER, without restoring it.")
  private @Nullable String where;

  @Option(
      names = "--name",
      paramLabel = "NAME",
      description = "The archive's checkpoint (default: the latest).")
  private @Nullable String checkpoint;

  @Mixin private CheckpointCommand.ArchiveOptions options = new CheckpointCommand.ArchiveOptions();

  /** A model of an archive, and what a text names of it. */
  record Found(ModelSource source, TensorAt named) {}

  /** Whether they name an archive. A checkpoint without one is refused. */
  boolean given() {
    if (where == null && checkpoint != null) {
      throw new CliFailure("--name is the checkpoint of an archive: add --archive ARCHIVE");
    }
    return where != null;
  }

  /** Whether --archive is among them. */
  boolean hasArchive() {
    return where != null;
  }

  /** Whether --name is among them. */
  boolean hasCheckpoint() {
    return checkpoint != null;
  }

  /** Opens the archive that they name. */
  Archive open() throws IOException {
    return open(java.util.Objects.requireNonNull(where));
  }

  Archive open(String archive) throws IOException {
    return options.open(archive);
  }

  int lanes() {
    return options.lanes();
  }

  /** The checkpoint that they name, or the latest. */
  String checkpoint(Archive archive) throws IOException {
    return RestoreCommand.name(archive, checkpoint);
  }

  /** What {@code MODEL[@VERSION][/NAME[PART]]} names in a checkpoint. */
  Found find(Archive archive, String in, String text) throws IOException {
    return find(archive, in, text, true);
  }

  /** Refuses a text with two meanings: the models may be those of different identities. */
  private Found find(Archive archive, String in, String text, boolean takesTensors)
      throws IOException {
    List<String> held = archive.contents(in).stream().map(Archive.Held::model).toList();
    String model = TensorAt.beginning(text, held.stream(), "/@");
    for (String other : held) {
      if (model.startsWith(other + "@") || model.startsWith(other + "/")) {
        TensorAt hidden;
        try {
          hidden = findIn(archive, in, other, text).named();
        } catch (ArchiveException noSuchVersion) {
          Output.error(
              "%s is a model of its own here, and no version of %s".formatted(model, other));
          continue;
        }
        if (takesTensors ? hidden.isInModel() : hidden.name() == null) {
          throw new CliFailure(
              "%s names something of the models %s and %s: restore the one that is meant"
                  .formatted(text, model, other));
        }
      }
    }
    return findIn(archive, in, model, text);
  }

  /** A version's name may have slashes: it ends at the first where the archive has it. */
  private Found findIn(Archive archive, String in, String model, String text) throws IOException {
    String rest = text.substring(model.length());
    for (int end = rest.indexOf('/'); ; end = rest.indexOf('/', end + 1)) {
      String version =
          rest.startsWith("@") ? rest.substring(1, end < 0 ? rest.length() : end) : null;
      try {
        ModelSource source = archive.source(in, model, version, lanes());
        ModelAt at = new ModelAt(source.model(), version);
        return new Found(source, TensorAt.in(at, text.substring(at.label().length())));
      } catch (ArchiveException e) {
        if (version == null
            || end < 0
            || !String.valueOf(e.getMessage()).contains("has no version")) {
          throw e;
        }
      }
    }
  }

  /** The same, of a command that takes whole models. */
  ModelSource model(Archive archive, String in, String text) throws IOException {
    Found found = find(archive, in, text, false);
    if (found.named().name() != null) {
      throw new CliFailure(
          "name a whole model: value=%s allowed=%s".formatted(text, found.named().at().label()));
    }
    return found.source();
  }
}
