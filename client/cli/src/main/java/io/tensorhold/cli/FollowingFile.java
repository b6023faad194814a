package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/** A .safetensors file, or a folder with one, that has the whole model. */
final class FollowingFile implements FollowingCopy {
  private final ModelHandle model;
  private final ModelVersions versions;
  private final Path path;

  /** What the file had last; after a failure also parts of a later version. */
  private @Nullable Version last;

  private boolean whole = true;

  /** Whether the file is that of another model, which may have other tensors and metadata. */
  private boolean replaced;

  /**
   * The file as it is.
   *
   * @param present version that it has; null: that is not known
   */
  FollowingFile(
      ModelHandle model,
      ModelVersions versions,
      Path path,
      @Nullable Version present,
      boolean replaced) {
    this.model = model;
    this.versions = versions;
    this.path = path;
    this.last = present;
    this.replaced = replaced;
  }

  @Override
  public @Nullable Version present() {
    return last;
  }

  @Override
  public boolean whole() {
    return whole;
  }

  private String weights() {
    Map<String, String> metadata = model.model().getSpec().getMetadataMap();
    return FolderLayout.of(metadata, model.attachments().keySet()).weights() + ".safetensors";
  }

  @Override
  public void update(Version now) throws IOException {
    whole = false;
    write(now);
    if (Files.exists(written())
        && model.model().getFirstEdition() == 0) { // back before all commits
      new FolderExport(versions.reader(now.getName()), model, path, bytes -> {})
          .deleteOthers(mayBeThere(), isCommit());
      Files.delete(written());
    }
    if (Files.isDirectory(path) && !model.tensors().isEmpty()) {
      new FolderExport(versions.reader(now.getName()), model, path, bytes -> {})
          .redirectIndex(isCommit());
    }
    replaced = false;
    last = now;
    whole = true;
  }

  private void write(Version now) throws IOException {
    Path file = Files.isDirectory(path) ? path.resolve(weights()) : path;
    ModelExporter exporter = new ModelExporter(versions.reader(now.getName()), model, bytes -> {});
    if (file.equals(path)) {
      writeWeights(file, now, exporter);
      return;
    }
    FolderExport.deleteUnfinished(path);
    if (isCommit()) {
      writeCommit(now);
      return;
    }
    writeWeights(file, now, exporter); // first: it takes long, and refuses another model's file
    exporter.writeAttachments(path);
  }

  private void writeWeights(Path file, Version now, ModelExporter exporter) throws IOException {
    if (replaced || !Files.exists(file) || needsExport(file)) {
      exporter.write(model.tables().isEmpty() ? file : path, 0);
      return;
    }
    ModelTables tables = ModelTables.of(file, model);
    boolean there = last != null && versions.list().contains(last); // it may be deleted by now
    versions.update(file, there ? last.getName() : null, now.getName(), bytes -> {});
    tables.write(versions.reader(now.getName()), model);
  }

  /**
   * Whether new values alone would not make a file what an export is: it has another format, or it
   * has the model's tensors with other ties, or without its tables.
   */
  private boolean needsExport(Path file) throws IOException {
    if (!file.toString().endsWith(".safetensors")) {
      return true;
    }
    if (file.equals(path) && !model.tables().isEmpty()) { // only a folder can be exported
      return false;
    }
    Set<TensorAlias> ties = new HashSet<>();
    model
        .aliases()
        .forEach(
            (name, of) -> ties.add(new TensorAlias(name, of.tensor().name(), of.firstElement())));
    try (Checkpoint present = Checkpoint.openFile(file)) {
      return hasTensors(present)
          && !(ties.equals(Set.copyOf(present.aliases()))
              && present.metadata().keySet().containsAll(ModelTables.names(model, "").keySet()));
    }
  }

  /** Whether a file has the model's tensors, and no others, however it ties them. */
  private boolean hasTensors(Checkpoint file) {
    Set<TensorSpec> found = new HashSet<>();
    file.tensors().forEach(one -> found.add(new TensorSpec(one.name(), one.dtype(), one.shape())));
    for (Parameter one : model.tensors()) {
      if (!found.remove(new TensorSpec(one.name(), one.dtype(), one.shape()))) {
        return false;
      }
    }
    Set<String> tied = new HashSet<>(model.aliases().keySet());
    file.aliases().forEach(alias -> tied.add(alias.name()));
    return found.stream().allMatch(one -> tied.contains(one.name()));
  }

  /** A commit never changes, and has all of its files anew. Forks of one go on by changes. */
  private boolean isCommit() {
    return model.model().getFirstEdition() != 0
        || (model.parameters().isEmpty() && FolderExport.isUploaded(model));
  }

  /** Lists what this command has written to a folder, once commits can delete files. */
  private Path written() {
    return path.resolve(".tensorhold-files");
  }

  private void writeCommit(Version now) throws IOException {
    new FolderExport(versions.reader(now.getName()), model, path, bytes -> {})
        .writeUploaded(mayBeThere());
    Files.write(written(), FolderExport.files(model, isCommit()));
  }

  /** The files that any version may have left in the folder; they are noted before more come. */
  private Set<String> mayBeThere() throws IOException {
    Set<String> all = new TreeSet<>(FolderExport.files(model, isCommit()));
    if (Files.exists(written())) {
      all.addAll(Files.readAllLines(written()));
    } else {
      Set<Long> editions = new HashSet<>();
      for (Version version : versions.list()) {
        if (editions.add(version.getModelId())) {
          all.addAll(FolderExport.files(versions.model(version), true));
        }
      }
    }
    Files.write(written(), all);
    return all;
  }

  @Override
  public Path path() {
    return path;
  }
}
