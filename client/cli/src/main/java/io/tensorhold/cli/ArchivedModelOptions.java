package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.archive.Archive;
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
    List<Archive.Held> held = archive.contents(in);
    String model = TensorAt.beginning(text, held.stream().map(Archive.Held::model), "/@");
    for (Archive.Held other : held) {
      if (model.startsWith(other.model() + "@")) {
        Output.error(
            "%s is a model of its own here, and no version of %s".formatted(model, other.model()));
      } else if (model.startsWith(other.model() + "/")
          && find(archive, in, other.model(), text).named().isInModel()) {
        throw new CliFailure(
            "%s names something of the models %s and %s: restore the one that is meant"
                .formatted(text, model, other.model()));
      }
    }
    return find(archive, in, model, text);
  }

  private Found find(Archive archive, String in, String model, String text) throws IOException {
    String rest = text.substring(model.length());
    String version = rest.startsWith("@") ? rest.substring(1).split("/", 2)[0] : null;
    ModelSource source = archive.source(in, model, version, lanes());
    ModelAt at = new ModelAt(source.model(), version);
    return new Found(source, TensorAt.in(at, text.substring(at.label().length())));
  }

  /** The same, of a command that takes whole models. */
  ModelSource model(Archive archive, String in, String text) throws IOException {
    Found found = find(archive, in, text);
    if (found.named().name() != null) {
      throw new CliFailure(
          "name a whole model: value=%s allowed=%s".formatted(text, found.named().at().label()));
    }
    return found.source();
  }
}
