package io.tensorhold.cli;

import io.tensorhold.client.BlockChange;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.archive.Archive;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Says what differs between two versions, or two models. */
@Command(
    name = "diff",
    mixinStandardHelpOptions = true,
    description =
        "Say which tensors differ between two versions: in how many blocks, by how many bytes, and"
            + " the largest change of an element; and which tables: in how many rows. Or between"
            + " two models: in how many elements, and by how much. Without --json, files that differ are named.",
    footer = {
      "",
      "Examples:",
      "  tensorhold diff bert@epoch-1 epoch-2",
      "  tensorhold diff bert tuned",
      "  tensorhold diff bert@epoch-2 tuned@final",
      "  tensorhold diff --file model.safetensors bert",
      "  tensorhold diff bert bert --archive /backups/models  # what has changed since",
      "  tensorhold diff bert bert --archive /backups --name mon --other-name fri"
    })
final class DiffCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(
      index = "0",
      paramLabel = "MODEL@VERSION",
      description = "The one; or MODEL, as it is now. With --archive it is read from there.")
  private String from = "";

  @Parameters(
      index = "1",
      paramLabel = "VERSION",
      description = "Another version of that model; or another MODEL[@VERSION].")
  private String to = "";

  @Mixin private ArchivedModelOptions archived = new ArchivedModelOptions();

  @Option(
      names = "--other-name",
      paramLabel = "NAME",
      description = "The archive's checkpoint with the other model (default: the servers have it).")
  private @Nullable String otherCheckpoint;

  @Option(names = "--file", description = "The one is a checkpoint: a file or a folder.")
  private boolean file;

  @Override
  public Integer call() throws IOException {
    if (file && archived.given()) {
      throw new CliFailure("diff reads a file or an archive: leave --file or --archive out");
    } else if (archived.given()) {
      try (Archive archive = archived.open()) {
        ofArchived(archive, archived.checkpoint(archive));
      }
      return 0;
    } else if (otherCheckpoint != null) {
      throw new CliFailure("--other-name is the checkpoint of an archive: add --archive ARCHIVE");
    } else if (file) {
      try (FileSource source = FileSource.open(Path.of(from))) {
        withStored(source, from);
      }
      return 0;
    }
    try (TensorholdClient client = globals.connect()) {
      ModelAt named = ModelAt.of(client, from).fixed(client);
      ModelAt other = other(client, named).fixed(client);
      if (named.version() == null
          || other.version() == null
          || named.model().id() != other.model().id()) {
        new ModelDifference(
                named.source(client), named.label(), other.source(client), other.label())
            .print(globals.output());
      } else {
        versions(client, named, other.requireVersion());
      }
    }
    return 0;
  }

  private void ofArchived(Archive archive, String checkpoint) throws IOException {
    ModelSource left = archived.model(archive, checkpoint, from);
    String label = from + " of checkpoint " + checkpoint;
    if (otherCheckpoint != null) {
      ModelSource right = archived.model(archive, otherCheckpoint, to);
      new ModelDifference(left, label, right, to + " of checkpoint " + otherCheckpoint)
          .print(globals.output());
    } else {
      withStored(left, label);
    }
  }

  private void withStored(ModelSource left, String label) {
    try (TensorholdClient client = globals.connect()) {
      ModelAt right = ModelAt.of(client, to).fixed(client);
      new ModelDifference(left, label, right.source(client), right.label()).print(globals.output());
    }
  }

  /** A version or tag of the same model, or else another model. */
  private ModelAt other(TensorholdClient client, ModelAt named) {
    ModelVersions versions = client.versions(named.model());
    if (versions.list().stream().anyMatch(v -> v.getName().equals(to))
        || versions.tags().containsKey(to)) {
      if (client.list(to, false).stream().anyMatch(model -> model.getName().equals(to))) {
        Output.error(
            "comparing with %s@%s, not the model %2$s: for that, name it first or as %2$s@VERSION"
                .formatted(named.model().name(), to));
      }
      return ModelAt.at(client, named.model(), to);
    }
    try {
      return ModelAt.of(client, to);
    } catch (TensorholdException unknown) {
      if (named.version() != null && unknown.reason().equals("MODEL_UNKNOWN")) {
        var _ = versions.get(to); // fails, and names the latest versions
      }
      throw unknown;
    }
  }

  private void versions(TensorholdClient client, ModelAt named, String to) {
    Map<String, List<BlockChange>> byTensor = new LinkedHashMap<>();
    for (BlockChange change : client.versions(named.model()).diff(named.requireVersion(), to)) {
      byTensor.computeIfAbsent(change.parameter().name(), n -> new ArrayList<>()).add(change);
    }
    List<Map<String, Object>> documents = new ArrayList<>();
    List<List<String>> rows = new ArrayList<>();
    byTensor.forEach(
        (tensor, changes) -> {
          int blocks = changes.getFirst().parameter().blocks();
          long bytes = changes.stream().mapToLong(BlockChange::bytes).sum();
          double largest = changes.stream().mapToDouble(BlockChange::largest).max().orElse(0);
          Map<String, Object> document = new LinkedHashMap<>();
          document.put("tensor", tensor);
          document.put("changed_blocks", changes.stream().map(BlockChange::block).toList());
          document.put("blocks", blocks);
          document.put("bytes", bytes);
          document.put("largest_change", Double.isNaN(largest) ? null : largest);
          documents.add(document);
          rows.add(
              List.of(
                  tensor,
                  "%d of %d".formatted(changes.size(), blocks),
                  Output.bytes(bytes),
                  Double.isNaN(largest) ? "" : String.format(Locale.ROOT, "%.3g", largest)));
        });
    List<List<String>> tables = new ArrayList<>();
    for (Table table : named.model().tables()) {
      ChangedRows changed = new ChangedRows();
      client.versions(named.model()).changes(table, named.requireVersion(), to).keys(changed);
      if (changed.updated + changed.evicted > 0) {
        Map<String, Object> document = new LinkedHashMap<>();
        document.put("table", table.name());
        document.put("updated_rows", changed.updated);
        document.put("evicted_rows", changed.evicted);
        documents.add(document);
        tables.add(
            List.of(table.name(), Output.count(changed.updated), Output.count(changed.evicted)));
      }
    }
    ModelAt other = new ModelAt(named.model(), to);
    List<FileDifference> files =
        FileDifference.between(
            named.source(client), named.label(), other.source(client), other.label());
    globals.output().print(documents, () -> print(rows, tables, files));
  }

  private static void print(
      List<List<String>> tensors, List<List<String>> tables, List<FileDifference> files) {
    if (!tensors.isEmpty() || (tables.isEmpty() && files.isEmpty())) {
      Output.table(List.of("TENSOR", "BLOCKS", "BYTES", "LARGEST CHANGE"), tensors);
    }
    if (!tables.isEmpty()) {
      Output.table(List.of("TABLE", "UPDATED ROWS", "EVICTED ROWS"), tables);
    }
    FileDifference.print(files);
  }

  private static final class ChangedRows implements TableScan.Keys {
    private long updated;
    private long evicted;

    @Override
    public void rows(int shard, long[] keys, long[] updates) {
      updated += keys.length;
    }

    @Override
    public void evicted(long[] keys) {
      evicted += keys.length;
    }
  }
}
