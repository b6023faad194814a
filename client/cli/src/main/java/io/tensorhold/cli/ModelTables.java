package io.tensorhold.cli;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.internal.file.FileStamp;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.IOException;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.LongConsumer;
import java.util.regex.Pattern;

/**
 * The tables of a model that is exported to a folder: each a {@link TableFile} in {@value #FOLDER}.
 * The checkpoint of its tensors names them, in an entry {@value #ENTRY} and the table's name of its
 * metadata.
 */
final class ModelTables {
  static final String FOLDER = "tables";
  static final String ENTRY = "tensorhold.table:";
  private static final Pattern NAME = Pattern.compile(FOLDER + "/[A-Za-z0-9_-][A-Za-z0-9._-]*");

  static final ModelTables NONE = new ModelTables(Map.of(), Map.of());

  private final Map<String, Path> files;

  /** Of the files, from before the tensors were opened. */
  private final Map<Path, FileStamp> stamps;

  private ModelTables(Map<String, Path> files, Map<Path, FileStamp> stamps) {
    this.files = files;
    this.stamps = stamps;
  }

  /**
   * The stamps of what may be tables of a checkpoint; to be taken before that is opened. An export
   * changes tables only while the folder has no tensors, so those that keep their stamps belong to
   * the tensors that are opened next.
   */
  static Map<Path, FileStamp> stamps(Path checkpoint) throws IOException {
    Map<Path, FileStamp> stamps = new HashMap<>();
    Path tables = folder(checkpoint).resolve(FOLDER);
    if (Files.isDirectory(tables) && Files.isReadable(tables)) {
      try (DirectoryStream<Path> files = Files.newDirectoryStream(tables, Files::isRegularFile)) {
        for (Path file : files) {
          stamps.put(file, FileStamp.of(file));
        }
      }
    }
    return stamps;
  }

  private static Path folder(Path checkpoint) {
    return Files.isDirectory(checkpoint)
        ? checkpoint
        : checkpoint.toAbsolutePath().resolveSibling(".");
  }

  /** Refuses a file that was read, if it may be of another export than the tensors. */
  void requireUnchanged(Path file) throws IOException {
    if (!FileStamp.of(file).equals(stamps.get(file))) {
      throw new CheckpointException(file, "it was changed while it was being read; load it again");
    }
  }

  /**
   * Names of files for the tables of a model, as the metadata of its tensors has them.
   *
   * @param ending of their names, which says the format
   */
  static Map<String, String> names(ModelHandle model, String ending) {
    Map<String, String> names = new LinkedHashMap<>();
    for (Table table : model.tables()) {
      String plain = table.name().replaceAll("[^A-Za-z0-9_-]", "_");
      String stem = FOLDER + "/" + plain.substring(0, Math.min(100, plain.length()));
      String name = stem + ending;
      for (int i = 2; names.containsValue(name); i++) {
        name = stem + "." + i + ending;
      }
      names.put(ENTRY + table.name(), name);
    }
    return names;
  }

  /** The same of the files that these tables are in. */
  Map<String, String> names() {
    Map<String, String> names = new LinkedHashMap<>();
    files.forEach((table, file) -> names.put(ENTRY + table, FOLDER + "/" + file.getFileName()));
    return names;
  }

  /**
   * The tables that belong to a file of tensors, to be written again.
   *
   * @throws IOException CheckpointException if a file is missing, or the model has no such table
   */
  static ModelTables of(Path tensors, ModelHandle model) throws IOException {
    try (Checkpoint file = Checkpoint.open(tensors)) {
      ModelTables tables = of(tensors, file, Map.of());
      for (String table : tables.files.keySet()) {
        if (model.tables().stream().noneMatch(own -> own.name().equals(table))) {
          throw new CheckpointException(
              tensors,
              "has a table %s, which the model %s lacks"
                  .formatted(quote(table), quote(model.name())));
        }
      }
      return tables;
    }
  }

  /** Writes them again, as the source has them. */
  void write(ModelSource source) throws IOException {
    for (Map.Entry<String, Path> table : files.entrySet()) {
      new TableExport(source, source.model().table(table.getKey()), false).write(table.getValue());
    }
  }

  /**
   * The tables that belong to a checkpoint.
   *
   * @param stamps see {@link #stamps}
   * @throws IOException CheckpointException if one is missing, or is not in the folder
   */
  static ModelTables of(Path path, Checkpoint checkpoint, Map<Path, FileStamp> stamps)
      throws IOException {
    Path folder = folder(path);
    Map<String, Path> files = new TreeMap<>();
    for (Map.Entry<String, String> entry : checkpoint.metadata().entrySet()) {
      if (!entry.getKey().startsWith(ENTRY)) {
        continue;
      }
      String table = entry.getKey().substring(ENTRY.length());
      Path file = folder.resolve(NAME.matcher(entry.getValue()).matches() ? entry.getValue() : "");
      if (!Files.isRegularFile(file) || !file.toRealPath().startsWith(folder.toRealPath())) {
        throw new CheckpointException(
            path,
            "has the rows of its table %s in a file %s, which is not there; load --only '*' leaves tables out"
                .formatted(quote(table), quote(entry.getValue())));
      }
      files.put(table, file);
    }
    return new ModelTables(files, stamps);
  }

  /** Their files by name. */
  Map<String, Path> files() {
    return files;
  }

  /** Size of their files. */
  long bytes() throws IOException {
    long bytes = 0;
    for (Path file : files.values()) {
      bytes += Files.size(file);
    }
    return bytes;
  }

  /** Adds the tables to the specification of a model that is made of the checkpoint. */
  void addTo(ModelSpec.Builder spec) throws IOException {
    for (String entry : List.copyOf(spec.getMetadataMap().keySet())) {
      if (entry.startsWith(ENTRY)) {
        spec.removeMetadata(entry);
      }
    }
    for (Map.Entry<String, Path> table : files.entrySet()) {
      try (Checkpoint file = TableFile.open(table.getValue())) {
        ModelSpec written = TableFile.spec(file, spec.getName());
        if (written == null) {
          throw new CheckpointException(table.getValue(), "does not say how to create its table");
        }
        ParameterSpec parameter = written.getParameters(0);
        ParameterSpec.Builder own = parameter.toBuilder().setName(table.getKey());
        spec.addParameters(
            own.getOptimizer().getKind().equals("none") ? own : own.clearOptimizer());
      }
    }
  }

  /**
   * Stores the rows in a model of that specification.
   *
   * @param inherits whether the model began with the rows of another one. Those that the files lack
   *     are evicted
   * @param progress takes bytes of the files
   * @return bytes of the weights
   */
  long load(TensorholdClient client, ModelHandle model, boolean inherits, LongConsumer progress)
      throws IOException {
    long weights = 0;
    for (Map.Entry<String, Path> named : files.entrySet()) {
      long bytes = Files.size(named.getValue());
      try (Checkpoint file = TableFile.open(named.getValue())) {
        long rows = TableImport.rows(file);
        long rowBytes = bytes / Math.max(1, rows);
        Table table = model.table(named.getKey());
        TableImport load =
            new TableImport(client, file, count -> progress.accept(count * rowBytes));
        load.into(table);
        if (inherits) {
          load.evictOthers(table);
        }
        requireUnchanged(named.getValue());
        weights += rows * table.rowBytes(table.codec());
      } catch (BadTable bad) {
        throw bad.of(named.getValue());
      }
    }
    return weights;
  }
}
