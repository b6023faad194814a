package io.tensorhold.cli;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import com.google.protobuf.ByteString;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.FolderLayout;
import io.tensorhold.client.checkpoint.SafetensorsFiles;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.UploadedFile;
import io.tensorhold.wire.FileNames;
import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.UUID;
import java.util.function.LongConsumer;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Writes files of a model into a folder as they came, each under its name once it is whole. */
final class FolderExport {
  private static final int PIECE_BYTES = 8 << 20;
  private static final String TEMPORARY = ".tensorhold-%s.tmp";

  /** The only hidden files that are written: others, such as .bashrc, could be run. */
  private static final Set<String> HARMLESS = Set.of(".gitattributes", ".gitignore");

  private final ModelSource source;
  private final ModelHandle model;
  private final Path folder;
  private final LongConsumer progress;

  /** What the names of the weights' files begin with. */
  private final String weights;

  FolderExport(ModelSource source, Path folder, LongConsumer progress) {
    this.source = source;
    this.model = source.model();
    this.folder = folder;
    this.progress = progress;
    this.weights = weights(model);
  }

  /** Makes a folder, and writes to it while no other export or watch does. */
  static void locked(Path folder, Step write) throws IOException {
    Files.createDirectories(folder);
    try (FolderLock lock = FolderLock.take(folder)) {
      if (lock.isHeld()) {
        deleteUnfinished(folder);
      }
      write.run();
    }
  }

  /** Replaces the files of the weights, or fails and leaves them as they are. */
  interface Weights {
    /**
     * Writes them.
     *
     * @param whenFetched runs before any of their files is replaced
     */
    void write(Step whenFetched) throws IOException;
  }

  /** Something that is done to the folder. */
  interface Step {
    void run() throws IOException;
  }

  /**
   * Writes attachments, tables and weights. The folder stays as it is until all have been fetched.
   * Other files change only while it has no weights, so that it never holds a mixture that can be
   * loaded.
   *
   * @param tables as {@link ModelTables#names} gives them
   * @param stale paths of files that are deleted, unless the model has them
   */
  void writeAllWith(Map<String, String> tables, Collection<String> stale, Weights tensors)
      throws IOException {
    try (Batch batch = new Batch()) {
      addAttachments(batch);
      for (Table table : model.tables()) {
        batch.add(tables.get(ModelTables.ENTRY + table.name()), table);
      }
      tensors.write(
          () -> {
            if (!batch.changing().isEmpty() || !others(stale, false).isEmpty()) {
              batch.requirePlaces(others(stale, false));
              deleteWeights();
              deleteOthers(stale, false);
            }
            batch.rename();
          });
    }
  }

  private void deleteWeights() throws IOException {
    try (DirectoryStream<Path> files =
        Files.newDirectoryStream(folder, file -> isAsWeights(file.getFileName().toString()))) {
      for (Path file : files) {
        Files.deleteIfExists(file);
      }
    }
    Batch.force(folder);
  }

  private void addAttachments(Batch batch) throws IOException {
    boolean uploaded = model.model().getSpec().getFilesCount() > 0;
    List<String> hidden = new ArrayList<>();
    for (Map.Entry<String, Parameter> attachment : model.attachments().entrySet()) {
      String name = attachment.getKey();
      if (name.equals(GgufExport.ENTRIES) || (uploaded && isAsWeights(name))) {
        continue;
      }
      if (!uploaded
          && (name.startsWith(".") || name.matches("[^/]*\\.safetensors(\\.index\\.json)?"))) {
        throw notBeside(name);
      }
      if (isHidden(name) && (uploaded || FileNames.isInside(name))) { // the batch refuses others
        hidden.add(quote(name));
        continue;
      }
      batch.add(name, ByteString.EMPTY, List.of(attachment.getValue()), _ -> {});
    }
    if (!hidden.isEmpty()) {
      Output.error("left out: hidden files: " + String.join(", ", hidden));
    }
  }

  /** Whether a model has files as they were uploaded, which are all that it has. */
  static boolean isUploaded(ModelHandle model) {
    return (model.model().getSpec().getFilesCount() > 0 || model.model().getFirstEdition() != 0)
        && (model.parameters().isEmpty() || !model.uploadedWeights().isEmpty());
  }

  private static boolean isHidden(String path) {
    return Stream.of(path.split("/"))
        .anyMatch(part -> part.startsWith(".") && !HARMLESS.contains(part));
  }

  /**
   * Paths of the files that a model has in a folder, but for its tables.
   *
   * @param uploaded whether the weights are in the files that they came in, and not in one
   */
  static Set<String> files(ModelHandle model, boolean uploaded) {
    Set<String> files = new TreeSet<>(model.attachments().keySet());
    if (uploaded && isUploaded(model)) {
      model.uploadedWeights().forEach(file -> files.add(file.getName()));
    } else if (!model.tensors().isEmpty()) {
      files.add(weights(model) + ".safetensors");
    }
    files.removeIf(path -> !FileNames.isInside(path) || isHidden(path));
    return files;
  }

  private static String weights(ModelHandle model) {
    return FolderLayout.of(model.model().getSpec().getMetadataMap(), model.attachments().keySet())
        .weights();
  }

  private boolean isAsWeights(String name) {
    return named(weights, "safetensors").test(name);
  }

  private CliFailure notBeside(String name) {
    return new CliFailure(
        "%s has an attachment %s, which is no name of a file beside weights"
            .formatted(model.name(), quote(name)));
  }

  /**
   * Writes all files as they were uploaded. The folder stays as it is until all have been fetched.
   *
   * @param stale paths of files that are deleted then, besides the former weights
   * @param whenRead may still fail it
   */
  void writeUploaded(Collection<String> stale, Runnable whenRead) throws IOException {
    String whole = weights + ".safetensors";
    try (Batch batch = new Batch()) {
      addAttachments(batch);
      for (UploadedFile file : model.uploadedWeights()) {
        List<Parameter> tensors = file.getTensorsList().stream().map(model::parameter).toList();
        batch.add(file.getName(), file.getHead(), tensors, progress);
      }
      for (String name : model.attachments().keySet().stream().sorted().toList()) {
        if (isAsWeights(name)) { // the index is the last of them
          batch.add(name, ByteString.EMPTY, List.of(model.attachments().get(name)), _ -> {});
        }
      }
      whenRead.run();
      Set<String> gone = new TreeSet<>(stale);
      gone.addAll(replacedWeights());
      if (!model.uploadedWeights().isEmpty()) { // readers would prefer those of an earlier export
        gone.addAll(List.of(whole, whole + ".index.json"));
      }
      batch.requirePlaces(others(gone, true));
      deleteOthers(gone, true);
      List<Path> changing = batch.changing();
      if (changing.size() > 1) { // a kill then leaves some missing, but none of the former version
        for (Path file : changing.reversed()) {
          Files.deleteIfExists(file);
        }
      }
      batch.rename();
    }
  }

  /**
   * Files in the folder that readers could take instead of the uploaded weights of the same name:
   * all of safetensors, which they prefer, and those of PyTorch if the model has no others.
   */
  private List<String> replacedWeights() throws IOException {
    Map<String, Set<String>> byFolder = new TreeMap<>();
    for (String path : files(model, true)) {
      int name = path.lastIndexOf('/') + 1;
      byFolder
          .computeIfAbsent(path.substring(0, name), _ -> new TreeSet<>())
          .add(path.substring(name));
    }
    List<String> replaced = new ArrayList<>();
    for (Map.Entry<String, Set<String>> inner : byFolder.entrySet()) {
      replacedIn(folder.resolve(inner.getKey()), inner.getValue())
          .forEach(name -> replaced.add(inner.getKey() + name));
    }
    return replaced;
  }

  /** The same in one folder, such as a pipeline's unet, which gets files of some names. */
  private static List<String> replacedIn(Path folder, Set<String> own) throws IOException {
    if (!Files.isDirectory(folder)) {
      return List.of();
    }
    List<String> there;
    try (Stream<Path> files = Files.list(folder)) {
      there = files.map(file -> file.getFileName().toString()).toList();
    }
    List<String> replaced = new ArrayList<>();
    for (String name : FolderLayout.names()) {
      Predicate<String> safe = named(name, "safetensors");
      Predicate<String> any = safe.or(named(FolderLayout.pickled(name), "bin"));
      if (own.stream().anyMatch(any)) {
        there.stream().filter(own.stream().anyMatch(safe) ? safe : any).forEach(replaced::add);
      }
    }
    return List.copyOf(replaced);
  }

  /** Matches the one file of some weights, their parts, and the index of those. */
  private static Predicate<String> named(String weights, String ending) {
    return Pattern.compile(
            Pattern.quote(weights) + "(-\\d+-of-\\d+)?\\." + ending + "(\\.index\\.json)?")
        .asMatchPredicate();
  }

  /** Those of some files that are in the folder, and not among the model's {@link #files}. */
  private List<Path> others(Collection<String> paths, boolean uploaded) {
    Set<String> own = files(model, uploaded);
    return paths.stream()
        .filter(path -> !own.contains(path) && FileNames.isInside(path))
        .map(folder::resolve)
        .filter(Files::isRegularFile)
        .toList();
  }

  /** Deletes them, and folders that they leave empty: a file may get their name. */
  private void deleteOthers(Collection<String> paths, boolean uploaded) throws IOException {
    for (Path file : others(paths, uploaded)) {
      Files.deleteIfExists(file);
      Path parent = file.getParent();
      while (!parent.equals(folder) && !Files.isSymbolicLink(parent) && parent.toFile().delete()) {
        parent = parent.getParent();
      }
    }
  }

  /** Deletes what processes that were killed have begun to write to a folder. */
  private static void deleteUnfinished(Path folder) throws IOException {
    deleteMatching(folder, TEMPORARY.formatted("*"));
    Path tables = folder.resolve(ModelTables.FOLDER);
    if (Files.isDirectory(tables)) {
      deleteMatching(tables, TEMPORARY.formatted("*") + ".*");
    }
  }

  private static void deleteMatching(Path folder, String glob) throws IOException {
    try (DirectoryStream<Path> left = Files.newDirectoryStream(folder, glob)) {
      for (Path file : left) {
        Files.deleteIfExists(file);
      }
    }
  }

  /**
   * Points an index to the one file of all tensors, if the folder has an index or parts besides it.
   * vLLM and SGLang read the files that an index names, and without one all that there are.
   */
  void redirectIndex(boolean uploaded) throws IOException {
    String whole = weights + ".safetensors";
    String index = whole + ".index.json";
    boolean parts;
    try (Stream<Path> files = Files.list(folder)) {
      parts =
          files
              .map(file -> file.getFileName().toString())
              .anyMatch(name -> isAsWeights(name) && !name.equals(whole));
    }
    if (parts && files(model, uploaded).contains(whole)) {
      List<TensorSpec> tensors =
          model.tensors().stream()
              .map(p -> new TensorSpec(p.name(), p.dtype(), p.shape()))
              .toList();
      byte[] content = new SafetensorsFiles(Map.of(whole, tensors)).index(Map.of());
      try (Batch batch = new Batch()) {
        batch.add(index, ByteString.copyFrom(content), List.of(), _ -> {});
        batch.rename();
      }
    }
  }

  /** Files that are written under other names first, and get theirs one right after another. */
  private final class Batch implements Closeable {
    private final Map<Path, Path> temporaries = new LinkedHashMap<>();

    void add(String name, ByteString head, List<Parameter> parts, LongConsumer told)
        throws IOException {
      if (!FileNames.isInside(name)
          || (!head.isEmpty() && !isAsWeights(name) && !name.matches("[^./][^/]*\\.safetensors"))) {
        throw notBeside(name);
      }
      // Not createTempFile, whose files only their owner can read, whatever the umask says.
      Path temporary = folder.resolve(TEMPORARY.formatted(UUID.randomUUID()));
      temporaries.put(temporary, folder.resolve(name));
      try (FileChannel out =
          FileChannel.open(temporary, StandardOpenOption.CREATE_NEW, StandardOpenOption.WRITE)) {
        FilePlaces.keepPermissions(folder.resolve(name), temporary);
        writeAll(out, head.asReadOnlyByteBuffer());
        long largest = parts.stream().mapToLong(ModelExporter::bytes).max().orElse(0);
        ByteBuffer piece = ByteBuffer.allocate((int) Math.min(PIECE_BYTES, largest));
        for (Parameter part : parts) {
          for (long at = 0; at < ModelExporter.bytes(part); at += piece.limit()) {
            source.read(part, Codec.nativeOf(part.dtype()), at, piece.clear());
            writeAll(out, piece.flip());
            told.accept(piece.limit());
          }
        }
        out.force(false);
      }
    }

    void add(String name, Table table) throws IOException {
      Path file = folder.resolve(name);
      String ending = name.substring(name.lastIndexOf('.')); // which says the format
      Path temporary = file.resolveSibling(TEMPORARY.formatted(UUID.randomUUID()) + ending);
      Files.createDirectories(file.resolveSibling("."));
      temporaries.put(temporary, file);
      new TableExport(source, table, false).write(temporary);
      FilePlaces.keepPermissions(file, temporary);
    }

    /** The names under which the folder has other bytes, or none. */
    List<Path> changing() throws IOException {
      List<Path> changing = new ArrayList<>();
      for (Map.Entry<Path, Path> file : temporaries.entrySet()) {
        Path former = file.getValue();
        if (!Files.isRegularFile(former)
            || !Files.isReadable(former)
            || Files.mismatch(file.getKey(), former) >= 0) {
          changing.add(former);
        }
      }
      return changing;
    }

    /** Fails for what would fail a rename, while the former weights are still there. */
    void requirePlaces(Collection<Path> going) throws IOException {
      for (Path file : temporaries.values()) {
        FilePlaces.require(file, going);
      }
    }

    void rename() throws IOException {
      for (Map.Entry<Path, Path> file : temporaries.entrySet()) {
        Files.createDirectories(file.getValue().toAbsolutePath().getParent());
        Files.move(file.getKey(), file.getValue(), StandardCopyOption.ATOMIC_MOVE);
      }
      temporaries.values().stream()
          .map(file -> file.resolveSibling("."))
          .distinct()
          .forEach(Batch::force);
    }

    private static void force(Path folder) {
      try (FileChannel names = FileChannel.open(folder)) {
        names.force(true);
      } catch (IOException e) {
        return; // not every system lets a folder be forced; the files are in place
      }
    }

    @Override
    public void close() throws IOException {
      for (Path temporary : temporaries.keySet()) {
        Files.deleteIfExists(temporary);
      }
    }
  }

  private static void writeAll(FileChannel out, ByteBuffer bytes) throws IOException {
    while (bytes.hasRemaining()) {
      out.write(bytes);
    }
  }
}
