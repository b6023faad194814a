package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.FileNames;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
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
    if (Files.isDirectory(path) && !model.tensors().isEmpty()) {
      new FolderExport(versions.reader(now.getName()), model, path, bytes -> {}).redirectIndex();
    }
    replaced = false;
    last = now;
    whole = true;
  }

  private void write(Version now) throws IOException {
    Path file = Files.isDirectory(path) ? path.resolve(weights()) : path;
    ModelExporter exporter = new ModelExporter(versions.reader(now.getName()), model, bytes -> {});
    if (!file.equals(path) && hasCommits()) {
      writeCommit(exporter);
      return;
    }
    if (!file.equals(path)) {
      exporter.writeAttachments(path);
    }
    if (replaced || !Files.exists(file)) {
      exporter.write(model.tables().isEmpty() ? file : path, 0);
      return;
    }
    ModelTables tables = ModelTables.of(file, model);
    boolean there = last != null && versions.list().contains(last); // it may be deleted by now
    versions.update(file, there ? last.getName() : null, now.getName(), bytes -> {});
    tables.write(versions.reader(now.getName()), model);
  }

  /** Whether the model has files as they were uploaded, or the folder has had such. */
  private boolean hasCommits() {
    return model.model().getSpec().getFilesCount() > 0
        || model.model().getEditions() > 0
        || Files.exists(written());
  }

  /** Lists what this command has written to a folder, once commits can delete files. */
  private Path written() {
    return path.resolve(".tensorhold-files");
  }

  /** Writes all files, and deletes those of earlier versions that this one has not. */
  private void writeCommit(ModelExporter exporter) throws IOException {
    Set<String> now = FolderExport.files(model);
    Set<String> all = new TreeSet<>(now);
    all.addAll(
        Files.exists(written())
            ? Files.readAllLines(written())
            : FolderExport.files(versions.model(versions.list().getFirst())));
    Files.write(written(), all);
    for (String gone : all.stream().filter(one -> !now.contains(one)).toList()) {
      Path file = path.resolve(gone);
      if (FileNames.isInside(gone) && Files.isRegularFile(file)) {
        Files.delete(file);
        while (!file.getParent().equals(path) && file.getParent().toFile().delete()) {
          file = file.getParent(); // it was empty, and may be a file's name now
        }
      }
    }
    exporter.write(path, 0);
    Files.write(written(), now);
  }

  @Override
  public Path path() {
    return path;
  }
}
