package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Renames a model. */
@Command(
    name = "mv",
    mixinStandardHelpOptions = true,
    description =
        "Rename a model, or put it in the place of another one at one moment. Clients that have"
            + " opened a model go on with it.",
    footer = {
      "",
      "Examples:",
      "  tensorhold mv bert bert-2026",
      "  tensorhold mv tuned bert --aside bert-old"
    })
final class MvCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "MODEL", description = "The model.")
  private String model = "";

  @Parameters(index = "1", paramLabel = "NAME", description = "Its new name.")
  private String name = "";

  @Option(
      names = "--aside",
      paramLabel = "NAME",
      description = "A third name, for the model that has the new one so far.")
  private String aside = "";

  @Override
  public Integer call() {
    try (TensorholdClient client = globals.connect()) {
      boolean exists = client.list(name, false).stream().anyMatch(m -> m.getName().equals(name));
      ModelHandle renamed = client.replace(client.model(model), name, aside);
      Map<String, Object> document = new LinkedHashMap<>();
      document.put("name", renamed.name());
      document.put("id", renamed.id());
      if (exists && !aside.isEmpty()) {
        document.put("aside", aside);
      }
      globals
          .output()
          .print(
              document,
              () ->
                  Output.line(
                      "%s is named %s now%s",
                      model,
                      name,
                      document.containsKey("aside") ? ", and the former one " + aside : ""));
    }
    return 0;
  }
}
