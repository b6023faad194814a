package io.tensorhold.cli;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.internal.copy.ModelWriter;
import io.tensorhold.proto.v1.EvictionSpec;
import io.tensorhold.proto.v1.ModelSpec;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Makes a table of a file. */
@Command(
    name = "import-table",
    mixinStandardHelpOptions = true,
    description =
        "Store the rows of a table: a .safetensors, .parquet, .npz, .csv or .tsv file, or word"
            + " vectors.",
    footer = {
      "",
      "A model that is not there is created as the file of an export-table says, and is visible"
          + " when",
      "all rows are stored; an import that was killed can be run again. The rows of a file from",
      "elsewhere go into a table that was created before: tensors keys, [n], and values, [n, dim];",
      "in Parquet a column keys of integers or of texts, which are hashed, and one values of"
          + " lists;",
      "as text a key and its values in each line. Files of text may be gzipped. Keys are integers if",
      "all are, also as 1001.0; unsigned ones past 2^63-1 are the negative ones of the same bits.",
      "",
      "Examples:",
      "  tensorhold import-table words.safetensors words",
      "  tensorhold create-table glove --dim 50 --texts",
      "  tensorhold import-table glove.6B.50d.txt glove",
      "  tensorhold import-table users.csv clicks --table users --key user_id"
    })
final class ImportTableCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "FILE", description = "The file.")
  private Path file = Path.of("");

  @Parameters(index = "1", paramLabel = "NAME", description = "The model.")
  private String name = "";

  @Option(names = "--table", description = "The table, if the model has several.")
  private @Nullable String table;

  @Option(
      names = "--key",
      paramLabel = "COLUMN",
      description =
          "The column, or array of a .npz file, that has the keys (default: keys). In a text,"
              + " columns before it are left out (default: the first).")
  private @Nullable String column;

  @Option(
      names = "--key-type",
      description =
          "In files of text: integer, or text, of which the hash is the key (default: integer if"
              + " all are integers).")
  private @Nullable KeyType type;

  @Option(
      names = "--header",
      negatable = true,
      description = "Whether the first line of a text names the columns (default: as it looks).")
  private @Nullable Boolean header;

  @Option(
      names = "--copy",
      description = "Create the table without admission and eviction, to take files of changes.")
  private boolean copy;

  /** What keys are. */
  enum KeyType {
    INTEGER,
    TEXT;

    @Override
    public String toString() {
      return name().toLowerCase(Locale.ROOT);
    }
  }

  @Override
  public Integer call() throws Exception {
    if (column != null && header != null && !header) {
      throw new CliFailure("--key names a column of the header: leave it out, or --no-header");
    }
    KeyColumn keyed = new KeyColumn(column, type == null ? null : type == KeyType.TEXT, header);
    try (Checkpoint checkpoint = TableFile.open(file, keyed);
        TensorholdClient client = globals.connect()) {
      long rows = TableImport.rows(checkpoint);
      ModelHandle existing = existing(client);
      if (existing != null && type == null && checkpoint instanceof StreamedTable guessed) {
        guessed.requireKeysAsIn(client, chosen(existing));
      }
      if (existing != null && (copy || checkpoint.metadata().containsKey(TableFile.SINCE))) {
        warnOfEviction(chosen(existing));
      }
      boolean state;
      double seconds;
      try (Progress progress = new Progress("import " + name, bytes(checkpoint))) {
        long rowBytes = bytes(checkpoint) / Math.max(1, rows);
        TableImport load =
            new TableImport(client, checkpoint, count -> progress.add(count * rowBytes));
        state = existing == null ? created(client, checkpoint, load) : load.into(chosen(existing));
        seconds = progress.seconds();
      }
      String keys = (TableFile.hasTexts(checkpoint) ? KeyType.TEXT : KeyType.INTEGER).toString();
      globals
          .output()
          .print(
              Map.of("name", name, "rows", rows, "keys", keys, "state", state, "seconds", seconds),
              () ->
                  Output.line(
                      "%s: %s%s under %ss of %s in %.1f s",
                      name,
                      Output.count(rows, "row"),
                      state ? " with their state" : "",
                      keys,
                      TableFile.keyColumn(checkpoint, keyed),
                      seconds));
    } catch (BadTable bad) {
      throw bad.of(file);
    }
    return 0;
  }

  private void warnOfEviction(Table target) {
    if (!target.table().getEviction().equals(EvictionSpec.getDefaultInstance())
        && !target.model().model().getEvictionPaused()) {
      Output.error(
          "%s evicts by itself, so it may lack rows that its source has: delete it, and import all rows with --copy"
              .formatted(name));
    }
  }

  private static long bytes(Checkpoint checkpoint) {
    return checkpoint.tensors().stream().mapToLong(tensor -> tensor.bytes()).sum();
  }

  private @Nullable ModelHandle existing(TensorholdClient client) {
    try {
      return client.model(name);
    } catch (TensorholdException e) {
      if (e.reason().equals("MODEL_UNKNOWN")) {
        return null;
      }
      throw e;
    }
  }

  private boolean created(TensorholdClient client, Checkpoint checkpoint, TableImport load)
      throws IOException {
    ModelSpec spec = TableFile.spec(checkpoint, name);
    if (spec == null) {
      throw new CliFailure(
          "there is no model %s, and the file does not say how to create one: create-table first"
              .formatted(name));
    }
    ModelHandle model = client.recreateLoading(copy ? TableFile.asCopy(spec) : spec);
    boolean[] state = {false};
    var _ = ModelWriter.fill(client, model, () -> state[0] = load.into(chosen(model)));
    return state[0];
  }

  private Table chosen(ModelHandle model) {
    List<Table> tables = model.tables().stream().filter(one -> !KeyTexts.isOne(one)).toList();
    if (table == null && tables.size() != 1) {
      throw new CliFailure(
          "%s has %d tables (%s): name one with --table"
              .formatted(name, tables.size(), tables.stream().map(Table::name).toList()));
    }
    return table == null ? tables.getFirst() : model.table(table);
  }
}
