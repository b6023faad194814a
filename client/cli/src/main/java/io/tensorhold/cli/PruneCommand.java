package io.tensorhold.cli;

import io.tensorhold.client.archive.Archive;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Deletes checkpoints of an archive. */
@Command(
    name = "prune",
    mixinStandardHelpOptions = true,
    description =
        "Delete checkpoints of an archive, and what no other one reaches. Without names and"
            + " --keep-last: only what interrupted checkpoints have left behind.",
    footer = {
      "",
      "Examples:",
      "  tensorhold prune /backups/models --keep-last 14 --dry-run",
      "  tensorhold prune s3://backups/models epoch-1 epoch-2"
    })
final class PruneCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "ARCHIVE", description = "A folder or s3://BUCKET/FOLDER.")
  private String where = "";

  @Parameters(
      index = "1..*",
      arity = "0..*",
      paramLabel = "NAME",
      description = "Checkpoints to delete.")
  private List<String> names = List.of();

  @Option(
      names = "--keep-last",
      paramLabel = "N",
      description = "Delete all checkpoints but the last N.")
  private int keepLast = Integer.MAX_VALUE;

  @Option(names = "--dry-run", description = "Only say what would be deleted.")
  private boolean dryRun;

  @Mixin
  private CheckpointCommand.ArchiveOptions archiveOptions = new CheckpointCommand.ArchiveOptions();

  @Override
  public Integer call() throws Exception {
    if (keepLast < 1 || (keepLast < Integer.MAX_VALUE && !names.isEmpty())) {
      throw new CliFailure(
          "--keep-last: value=%d allowed=1 or more, and no names beside it".formatted(keepLast));
    }
    try (Archive archive = archiveOptions.open(where)) {
      List<String> all = archive.checkpoints();
      List<String> old =
          names.isEmpty() ? all.subList(0, Math.max(0, all.size() - keepLast)) : names;
      if (names.isEmpty()) {
        archive.requireCheckpoints(old);
      }
      Archive.Pruned pruned = archive.prune(old, dryRun, archiveOptions.lanes());
      Map<String, Object> document = new LinkedHashMap<>();
      document.put("checkpoints", pruned.checkpoints());
      document.put("freed_bytes", pruned.freedBytes());
      document.put("kept_bytes", pruned.keptBytes());
      document.put("dry_run", dryRun);
      globals
          .output()
          .print(
              document,
              () -> {
                pruned
                    .checkpoints()
                    .forEach(name -> Output.line("%s%s", name, dryRun ? "" : " deleted"));
                Output.line(
                    "%s %s, %s stay",
                    Output.bytes(pruned.freedBytes()),
                    dryRun ? "would be freed" : "freed",
                    Output.bytes(pruned.keptBytes()));
              });
    }
    return 0;
  }
}
