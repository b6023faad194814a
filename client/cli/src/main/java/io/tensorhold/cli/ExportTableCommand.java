package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Reader;
import io.tensorhold.client.TensorholdClient;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Writes a table to a file. */
@Command(
    name = "export-table",
    mixinStandardHelpOptions = true,
    description =
        "Write the rows of a table that were ever written to a .safetensors or .parquet file.",
    footer = {
      "",
      "The file has tensors, or columns, keys and values, and with --state what its optimizer knows"
          + " of each row;",
      "import-table makes the table of it again, on any number of shards.",
      "While it is written, as much space again is needed beside it.",
      "",
      "Example:",
      "  tensorhold export-table words rows words.safetensors --state",
      "  tensorhold export-table words rows words.parquet  # for pandas"
    })
final class ExportTableCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "NAME", description = "The model, or MODEL@VERSION.")
  private String name = "";

  @Parameters(index = "1", paramLabel = "TABLE", description = "The table.")
  private String table = "";

  @Parameters(index = "2", paramLabel = "FILE", description = "The file to write.")
  private Path file = Path.of("");

  @Option(names = "--state", description = "With optimizer state and steps of each row.")
  private boolean state;

  ExportTableCommand() {}

  /** The same as a part of another command. */
  ExportTableCommand(Globals globals, String name, String table, Path file) {
    this.globals = globals;
    this.name = name;
    this.table = table;
    this.file = file;
  }

  @Override
  public Integer call() throws Exception {
    try (TensorholdClient client = globals.connect()) {
      ModelAt named = ModelAt.of(client, name);
      write(named.model(), named.reader(client, Duration.ZERO));
    }
    return 0;
  }

  void write(ModelHandle model, Reader reader) throws IOException {
    write(new TableExport(reader.source(model), model.table(table), state).withTexts(reader));
  }

  void write(TableExport export) throws IOException {
    long begun = System.nanoTime();
    long rows = export.write(file);
    long bytes = Files.size(file);
    double seconds = (System.nanoTime() - begun) / 1e9;
    globals
        .output()
        .print(
            Map.of(
                "name", name,
                "table", table,
                "file", file.toString(),
                "rows", rows,
                "bytes", bytes,
                "seconds", seconds),
            () ->
                Output.line(
                    "%s: %s, %s in %.1f s",
                    file, Output.count(rows, "row"), Output.bytes(bytes), seconds));
  }
}
