package io.tensorhold.cli;

import io.tensorhold.client.Reader;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.checkpoint.Checkpoint;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Writes what has changed of a table since another file of it was written. */
@Command(
    name = "changes",
    mixinStandardHelpOptions = true,
    description =
        "Write the rows of a table that changed since a file of it was written, and the keys of"
            + " those that were evicted.",
    footer = {
      "",
      "The file before is one of export-table or of changes; import-table applies the new one to a",
      "table that has all files before. When the table has forgotten some evictions since then,"
          + " that",
      "is said, and export-table has to begin anew.",
      "",
      "Example:",
      "  tensorhold export-table words rows day0.safetensors",
      "  tensorhold changes words rows day1.safetensors --since day0.safetensors",
      "  tensorhold import-table day1.safetensors serving"
    })
final class ChangesCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "NAME", description = "The model.")
  private String name = "";

  @Parameters(index = "1", paramLabel = "TABLE", description = "The table.")
  private String table = "";

  @Parameters(index = "2", paramLabel = "FILE", description = "The .safetensors file to write.")
  private Path file = Path.of("");

  @Option(names = "--since", required = true, description = "The file before.")
  private Path before = Path.of("");

  @Option(names = "--state", description = "With optimizer state and steps of each row.")
  private boolean state;

  @Override
  public Integer call() throws Exception {
    try (TensorholdClient client = globals.connect()) {
      Table changed = client.model(name).table(table);
      Reader reader = client.reader(Duration.ZERO);
      TableExport export =
          new TableExport(reader.source(changed.model()), changed, state)
              .since(reader, version(before))
              .withTexts(reader);
      long rows = export.write(file);
      globals
          .output()
          .print(
              Map.of(
                  "name", name,
                  "table", table,
                  "file", file.toString(),
                  "rows", rows,
                  "evicted", export.evicted()),
              () ->
                  Output.line(
                      "%s: %s changed, %s evicted",
                      file, Output.count(rows, "row"), Output.count(export.evicted())));
    }
    return 0;
  }

  /** The version that a file holds all changes up to. */
  static TableVersion version(Path file) throws IOException {
    try (Checkpoint written = TableFile.open(file)) {
      String version = written.metadata().get(TableFile.VERSION);
      if (version == null) {
        throw new CliFailure(
            "%s does not say the version of its table: write it with export-table".formatted(file));
      }
      return TableVersion.parse(version);
    }
  }
}
