package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.stream.Stream;
import org.jspecify.annotations.Nullable;

/** A .safetensors file, or a folder with one, that has the whole model. */
final class FollowingFile implements FollowingCopy {
  private final ModelHandle model;
  private final ModelVersions versions;
  private final Path path;
  private final boolean folder;

  /** What the file had last; after a failure also parts of a later version. */
  private @Nullable Version last;

  private boolean whole = true;

  /** Warnings that are not repeated with each version. */
  private final Set<String> warned = new HashSet<>();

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
      boolean folder,
      @Nullable Version present,
      boolean replaced) {
    this.model = model;
    this.versions = versions;
    this.path = path;
    this.folder = folder;
    this.last = present;
    this.replaced = replaced;
  }

  /** Whether --out names a folder; a model with tables gets one by any name but a file's. */
  static boolean isFolder(String out, ModelHandle model) {
    return out.endsWith("/")
        || Files.isDirectory(Path.of(out))
        || (!model.tables().isEmpty() && !out.matches(ModelExporter.FILES));
  }

  /** Refuses a file where a folder is to be, or one that is to have it. */
  static void requireNoFile(String option, Path folder) {
    Path there = folder.toAbsolutePath();
    while (!Files.exists(there)) {
      there = there.getParent();
    }
    if (!Files.isDirectory(there)) {
      throw new CliFailure("%s %s: %s is a file, not a folder".formatted(option, folder, there));
    }
  }

  /** Refuses now what the first version would, which may be days away; then makes the folder. */
  void prepare() throws IOException {
    if (folder) {
      requireNoFile("--out", path);
      requireOwnFolder();
      Files.createDirectories(path);
    } else {
      requireOwnFile();
    }
    Path file = folder ? path.resolve(weights()) : path;
    requireDtypes(file);
    if (last != null && !isCommit() && Files.notExists(file)) {
      Output.error(
          "there is no %s until a version follows %s: leave --since out to have it written now"
              .formatted(file, last.getName()));
    }
    Path written = folder ? path : path.toAbsolutePath().getParent();
    if (!Files.isWritable(written)) {
      throw new CliFailure("--out %s: no permission to write to %s".formatted(path, written));
    }
  }

  /** Refuses a file that would be patched, and has the model's tensors in other dtypes. */
  private void requireDtypes(Path file) throws IOException {
    if (isCommit() || hasEditions() || needsExport(file)) {
      return;
    }
    try (Checkpoint present = Checkpoint.openFile(file)) {
      if (hasShapes(present, model) && !hasTensors(present)) {
        throw new CliFailure(
            "%s has other dtypes than %s: delete it, or export it anew"
                .formatted(file, model.name()));
      }
    }
  }

  private void requireOwnFile() throws IOException {
    String name = path.toString();
    if (!name.matches(ModelExporter.FILES) || name.endsWith(".onnx")) {
      throw new CliFailure(
          ("--out: value=%s allowed=*.safetensors, *.pt, *.pth, *.bin, *.gguf, or a folder: one that"
                  + " is there, or a name with / at its end")
              .formatted(path));
    }
    Path parent = path.toAbsolutePath().getParent();
    if (!Files.isDirectory(parent)) {
      throw new CliFailure(
          "--out %s: there is no folder %s to write it in".formatted(path, parent));
    }
    if (!Files.exists(path) || !name.endsWith(".safetensors")) {
      ModelExporter.requireFolder(model, path);
      return;
    }
    Checkpoint.openFile(path).close();
    if (isOfAnotherModel(path)) {
      throw new CliFailure(
          "%s has other tensors than %s: name another file, or export it anew"
              .formatted(path, model.name()));
    }
  }

  /**
   * Refuses a folder with the weights of another model, whose files would be overwritten. One that
   * lists its files is a copy that this command has made, of this name unless it says another.
   */
  private void requireOwnFolder() throws IOException {
    Optional<String> other = otherOwner();
    if (Files.exists(written()) && other.isEmpty()) {
      return;
    }
    Stream<String> ofOther = // its listed files would be deleted, whatever its kind of model
        other.stream()
            .flatMap(_ -> FolderLayout.names().stream())
            .flatMap(name -> Stream.of(name + ".safetensors", FolderLayout.pickled(name) + ".bin"));
    Optional<Path> found =
        Stream.concat(Stream.of(weights(), "model.safetensors", "pytorch_model.bin"), ofOther)
            .flatMap(name -> Stream.of(name, name + ".index.json"))
            .map(path::resolve)
            .filter(Files::exists)
            .findFirst();
    if (found.isPresent() && isOfAnotherModel(found.get())) {
      throw new CliFailure(
          "%s has other tensors than %s: name another folder, or export it anew"
              .formatted(found.get(), model.name()));
    }
    if (other.isPresent()) {
      takeOver(other.get(), found.isPresent() && !model.tensors().isEmpty());
    }
  }

  /**
   * Warns that another name's copy is replaced.
   *
   * @param alike whether it is known to have this model's tensors; if not, it may lose no weights
   */
  private void takeOver(String other, boolean alike) throws IOException {
    Set<String> stale = mayBeThere();
    stale.removeAll(FolderExport.files(model, isCommit()));
    stale.removeIf(
        file -> !file.matches(ModelExporter.FILES) || Files.notExists(path.resolve(file)));
    if (!alike && !stale.isEmpty()) {
      throw new CliFailure(
          "%s has weights of %s, which would be deleted: %s; name another folder, or empty it"
              .formatted(path, other, String.join(", ", stale)));
    }
    String warning =
        "%s was written for %s, and gets the weights of %s: end that model's watch if it runs"
            .formatted(path, other, model.name());
    if (warned.add(warning)) {
      Output.error(warning);
    }
  }

  /** The name that the folder was written for, if it is not this model's. */
  private Optional<String> otherOwner() throws IOException {
    List<String> listed = Files.exists(written()) ? Files.readAllLines(written()) : List.of();
    return listed.stream()
        .filter(line -> line.startsWith("/") && !line.equals(owner()))
        .map(line -> line.substring(1))
        .findFirst();
  }

  private boolean isOfAnotherModel(Path weights) throws IOException {
    try (Checkpoint present = Checkpoint.open(weights)) {
      if (hasShapes(present, model)) {
        return false;
      }
      List<ModelHandle> known = editions();
      known.add(model);
      Set<String> files = new HashSet<>();
      known.forEach(edition -> files.addAll(edition.attachments().keySet()));
      known.removeIf(edition -> edition.tensors().isEmpty()); // they say nothing about shapes
      if (known.isEmpty()) { // pickled weights would delete a file that the model never had
        return folder
            && files.stream().anyMatch(file -> file.startsWith("pytorch_model"))
            && !files.contains(weights.getFileName().toString());
      }
      return known.stream().noneMatch(edition -> hasShapes(present, edition));
    } catch (CheckpointException | NoSuchFileException e) {
      return false; // incomplete, so nobody uses it
    }
  }

  /** Whether a checkpoint has a model's tensors, whatever their dtypes and ties. */
  private static boolean hasShapes(Checkpoint checkpoint, ModelHandle model) {
    Map<String, Parameter> known = new HashMap<>(model.aliases());
    model.tensors().forEach(one -> known.put(one.name(), one));
    Set<Long> found = new HashSet<>();
    for (TensorEntry tensor : checkpoint.tensors()) {
      Parameter same = known.get(tensor.name());
      if (same != null && same.shape().equals(tensor.shape())) {
        found.add(same.id());
      } else if (tensor.bytes() > 0) {
        return false;
      }
    }
    return model.tensors().stream().allMatch(one -> found.contains(one.id()));
  }

  /** The model as each of its editions has it. */
  private List<ModelHandle> editions() {
    Set<Long> seen = new HashSet<>();
    List<ModelHandle> editions = new ArrayList<>();
    for (Version version : versions.list()) {
      if (seen.add(version.getModelId())) {
        editions.add(versions.model(version));
      }
    }
    return editions;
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
    if (!folder && model.tensors().isEmpty() && FolderExport.isUploaded(model)) {
      // No CliFailure, which would end a running watch: the next commit may have weights again.
      throw new IOException(
          "%s@%s was uploaded without weights in safetensors: its files can only be written to a folder"
              .formatted(model.name(), now.getName()));
    }
    whole = false;
    ModelSource source = versions.reader(now.getName()).source(model);
    if (folder) {
      FolderExport.locked(path, () -> writeFolder(source, now));
      ForeignFiles.warnings(path, model.name(), model.attachments().keySet()).stream()
          .filter(warned::add)
          .forEach(Output::error);
    } else {
      writeFile(source, now);
    }
    replaced = false;
    last = now;
    whole = true;
  }

  private void writeFile(ModelSource source, Version now) throws IOException {
    if (needsExport(path)) {
      new ModelExporter(source, _ -> {}).write(path, 0);
      return;
    }
    ModelTables tables = ModelTables.of(path, model);
    patched(path, now).write(() -> {});
    tables.write(source);
  }

  private void writeFolder(ModelSource source, Version now) throws IOException {
    if (otherOwner().isPresent()) { // another watch may have written since this one began
      requireOwnFolder();
    }
    FolderExport export = new FolderExport(source, path, _ -> {});
    Set<String> listed = mayBeThere();
    if (isCommit()) {
      list(listed);
      export.writeUploaded(listed, () -> {});
    } else {
      Path file = path.resolve(weights());
      boolean anew = needsExport(file);
      Map<String, String> tables =
          anew ? ModelTables.names(model, ".safetensors") : ModelTables.of(file, model).names();
      FolderExport.Weights weights =
          anew ? new ModelExporter(source, _ -> {}).asOneFile(file, tables) : patched(file, now);
      export.writeAllWith(
          tables,
          listed,
          replace ->
              weights.write(
                  () -> {
                    list(listed); // no sooner: a refused folder must not get a list
                    replace.run();
                  }));
    }
    if (!model.tensors().isEmpty()) {
      export.redirectIndex(isCommit());
    }
    list(FolderExport.files(model, isCommit()));
  }

  /** The weights as a copy of a file, for which only changes are fetched. */
  private FolderExport.Weights patched(Path file, Version now) {
    boolean there = last != null && versions.list().contains(last); // it may be deleted by now
    String since = there ? last.getName() : null;
    return whenFetched -> versions.update(file, since, now.getName(), _ -> {}, whenFetched::run);
  }

  /**
   * Whether new values alone would not make a file what an export is: it has another format, or
   * another edition's tensors, or the model's with other ties, or without its tables. Tensors that
   * no edition has are replaced only in a folder that this command has written for the name.
   */
  private boolean needsExport(Path file) throws IOException {
    if (replaced || !Files.exists(file) || !file.toString().endsWith(".safetensors")) {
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
      if (!hasTensors(present)) {
        return isOwnFolder()
            || (hasEditions() && editions().stream().anyMatch(one -> hasShapes(present, one)));
      }
      return !(ties.equals(Set.copyOf(present.aliases()))
          && present.metadata().keySet().containsAll(ModelTables.names(model, "").keySet()));
    } catch (CheckpointException damaged) {
      if (isOwnFolder()) {
        return true;
      }
      throw damaged;
    }
  }

  private boolean isOwnFolder() throws IOException {
    return folder && Files.exists(written()) && Files.readAllLines(written()).contains(owner());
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

  /**
   * An upload never changes, and has all of its files anew. Forks of one go on by changes, and
   * editions that were loaded have no files of weights.
   */
  private boolean isCommit() {
    return FolderExport.isUploaded(model)
        && (model.model().getFirstEdition() != 0 || model.parameters().isEmpty());
  }

  private boolean hasEditions() {
    return model.model().getEditions() > 0;
  }

  /** Lists what this command has written to a folder, and marks the folder as its own. */
  private Path written() {
    return path.resolve(".tensorhold-files");
  }

  /** The line of that list which names the model; it is no path inside the folder. */
  private String owner() {
    return "/" + model.name();
  }

  private void list(Set<String> files) throws IOException {
    Files.write(written(), Stream.concat(Stream.of(owner()), files.stream()).toList());
  }

  /**
   * The files of this version, and those that others may have left: readers would take a former
   * chat template, for example, for this one's.
   */
  private Set<String> mayBeThere() throws IOException {
    Set<String> all = new TreeSet<>(FolderExport.files(model, isCommit()));
    if (Files.exists(written())) {
      Files.readAllLines(written()).stream()
          .filter(line -> !line.startsWith("/"))
          .forEach(all::add);
    } else if (isCommit() || hasEditions()) {
      editions().forEach(edition -> all.addAll(FolderExport.files(edition, true)));
    }
    return all;
  }

  @Override
  public Path path() {
    return path;
  }
}
