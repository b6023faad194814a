package io.tensorhold.cli;

import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.client.archive.ArchiveException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Makes models of a checkpoint's. */
@Command(
    name = "restore",
    mixinStandardHelpOptions = true,
    description = "Restore models from a checkpoint, on any number of shards and servers.",
    footer = {
      "",
      "Optimizer state and steps come back too: workers go on after the last step that is in the"
          + " checkpoint.",
      "A model is seen when all of it is there.",
      "",
      "Examples:",
      "  tensorhold restore /backups/models --list",
      "  tensorhold restore /backups/models  # all models of the latest checkpoint",
      "  tensorhold restore s3://backups/models bert --name epoch-1 --as bert-1"
    })
final class RestoreCommand implements Callable<Integer> {
  /** Reasons for which the next models would fail too, or the cluster may be the wrong one. */
  private static final Set<String> ENDING =
      Set.of(
          "MODEL_EXISTS",
          "UNAVAILABLE",
          "DEADLINE_EXCEEDED",
          "NOT_LEADER",
          "UNAUTHENTICATED",
          "DISK_FULL");

  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "ARCHIVE", description = "A folder or s3://BUCKET/FOLDER.")
  private String where = "";

  @Parameters(
      index = "1..*",
      arity = "0..*",
      paramLabel = "MODEL",
      description = "The models (default: all).")
  private List<String> models = List.of();

  @Option(
      names = "--name",
      paramLabel = "NAME",
      description = "Name of the checkpoint (default: the latest).")
  private @Nullable String name;

  @Option(names = "--as", paramLabel = "NAME", description = "Another name for the one model.")
  private @Nullable String as;

  @Option(names = "--list", description = "Only show the checkpoints and their models.")
  private boolean list;

  @Mixin
  private CheckpointCommand.ArchiveOptions archiveOptions = new CheckpointCommand.ArchiveOptions();

  @Override
  public Integer call() throws Exception {
    try (Archive archive = archiveOptions.open(where)) {
      if (list) {
        return show(archive);
      }
      String checkpoint = name(archive, name);
      List<Archive.Held> held = new ArrayList<>(archive.contents(checkpoint));
      List<String> wanted =
          models.isEmpty() ? held.stream().map(Archive.Held::model).toList() : models;
      if (as != null && wanted.size() != 1) {
        throw new CliFailure("--as names one model: value=%d models".formatted(wanted.size()));
      }
      held.removeIf(model -> !wanted.contains(model.model()));
      long bytes = held.stream().mapToLong(Archive.Held::bytes).sum();
      try (TensorholdClient client = globals.connect();
          Progress progress = new Progress("restore", bytes)) {
        restore(archive, client, checkpoint, wanted, progress);
        Map<String, Object> document =
            new HashMap<>(Map.of("name", checkpoint, "models", wanted, "bytes", bytes));
        if (as != null) {
          document.put("as", as);
        }
        globals
            .output()
            .print(
                document,
                () ->
                    Output.line(
                        "%s: %s restored%s, %s in %.1f s",
                        checkpoint,
                        String.join(", ", wanted),
                        as == null ? "" : " as " + as,
                        Output.bytes(bytes),
                        progress.seconds()));
      }
    }
    return 0;
  }

  /** Goes on after a model that is refused for what it is, and fails at the end. */
  private void restore(
      Archive archive,
      TensorholdClient client,
      String checkpoint,
      List<String> wanted,
      Progress progress)
      throws java.io.IOException {
    List<String> done = new ArrayList<>();
    List<String> refused = new ArrayList<>();
    for (String model : wanted) {
      String target = as == null ? model : as;
      try {
        archive.restore(client, checkpoint, model, target, archiveOptions.lanes(), progress::add);
        done.add(model);
      } catch (java.io.IOException | RuntimeException e) {
        String reason = e instanceof TensorholdException refusal ? refusal.reason() : "";
        if (wanted.size() > 1 && !reason.isEmpty() && !ENDING.contains(reason)) {
          Output.error("%s is not restored: %s".formatted(model, Main.text(e)));
          refused.add(model);
          continue;
        }
        if (!done.isEmpty()) {
          Output.error("before the error, these were restored: " + String.join(", ", done));
        }
        if (as == null && reason.equals("MODEL_EXISTS")) {
          throw new CliFailure(
              "%s; to keep both: tensorhold restore %s --name %s %s --as NAME"
                  .formatted(
                      Main.text(e),
                      Output.shellWord(where),
                      Output.shellWord(checkpoint),
                      Output.shellWord(model)));
        }
        throw e;
      }
    }
    if (!refused.isEmpty()) {
      throw new CliFailure(
          "%d of %d models were restored, all but: %s"
              .formatted(done.size(), wanted.size(), String.join(", ", refused)));
    }
  }

  /** The checkpoint of a name, or the latest. */
  static String name(Archive archive, @Nullable String name) throws java.io.IOException {
    if (name != null) {
      return name;
    }
    List<String> all = archive.checkpoints();
    if (all.isEmpty()) {
      throw new CliFailure(archive + " has no checkpoint");
    }
    return all.getLast();
  }

  /** Lists the checkpoints that can be read, and names the others; returns the exit status. */
  private int show(Archive archive) throws java.io.IOException {
    List<Map<String, Object>> documents = new ArrayList<>();
    List<List<String>> rows = new ArrayList<>();
    List<ArchiveException> refused = new ArrayList<>();
    for (String checkpoint : archive.checkpoints()) {
      List<Archive.Held> contents = List.of();
      try {
        contents = archive.contents(checkpoint);
      } catch (ArchiveException e) {
        refused.add(e);
      }
      for (Archive.Held held : contents) {
        documents.add(
            Map.of(
                "name", checkpoint,
                "model", held.model(),
                "blocks", held.blocks(),
                "bytes", held.bytes(),
                "made_steps", held.madeSteps()));
        long step = held.madeSteps().stream().mapToLong(Long::longValue).min().orElse(0);
        rows.add(
            List.of(
                checkpoint,
                held.model(),
                Output.count(step),
                Output.count(held.blocks()),
                Output.bytes(held.bytes())));
      }
    }
    if (rows.isEmpty() && !refused.isEmpty()) { // as with a wrong key
      throw refused.getFirst();
    }
    globals
        .output()
        .print(
            documents,
            () -> Output.table(List.of("CHECKPOINT", "MODEL", "STEP", "BLOCKS", "BYTES"), rows));
    refused.forEach(e -> Output.error(Main.text(e)));
    return refused.isEmpty() ? 0 : 1;
  }
}
