package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.wire.LoadTags;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Takes a model back to a version, under its name. */
@Command(
    name = "rollback",
    mixinStandardHelpOptions = true,
    description =
        "Take a model back to a version, under its name: weights, rows, optimizer state and steps."
            + " Nothing is copied or lost.",
    footer = {
      "",
      "A fork of the version takes the name, with that version and the tags that point to it or to"
          + " later ones. Serving copies follow. Workers go on with the former model until they"
          + " are started again.",
      "",
      "Example: tensorhold rollback clicks@monday --aside clicks-bad"
    })
final class RollbackCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "MODEL@VERSION", description = "What it goes back to.")
  private String base = "";

  @Option(
      names = "--aside",
      paramLabel = "NAME",
      required = true,
      description = "The name under which the model stays as it is, with all its versions.")
  private String aside = "";

  @Override
  public Integer call() {
    try (TensorholdClient client = globals.connect()) {
      ModelAt from = ModelAt.version(client, base);
      ModelHandle back = client.rollBack(from.model(), from.requireVersion(), aside);
      globals
          .output()
          .print(
              Map.of("name", back.name(), "id", back.id(), "base", base, "aside", aside),
              () ->
                  Output.line(
                      "%s is as it was in %s; the former model is named %s now",
                      back.name(), from.requireVersion(), aside));
      sayTagsLeft(client, from.model(), back);
    }
    return 0;
  }

  /** Readers of these tags find none under the name any more. */
  private void sayTagsLeft(TensorholdClient client, ModelHandle former, ModelHandle back) {
    Set<String> left = new TreeSet<>(client.versions(former).tags().keySet());
    left.removeAll(client.versions(back).tags().keySet());
    left.remove(LoadTags.UNFINISHED);
    if (!left.isEmpty()) {
      Output.error(
          "tags of earlier versions stay with %s: %s; set those that readers of %s use with tensorhold tag"
              .formatted(aside, String.join(", ", left), back.name()));
    }
  }
}
