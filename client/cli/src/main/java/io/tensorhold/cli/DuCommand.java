package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.SharedBytes;
import io.tensorhold.client.SharedBytes.Reached;
import io.tensorhold.client.SharedBytes.State;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;

/** Says what models, versions and forks store, and what they share. */
@Command(
    name = "du",
    mixinStandardHelpOptions = true,
    description =
        "Say how many bytes each model, version and fork reaches, and how many of them it reaches"
            + " alone: what its deletion frees. Blocks and rows with optimizer state, one replica.",
    footer = {"", "Example: tensorhold du --svg storage.svg"})
final class DuCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Option(names = "--svg", paramLabel = "FILE", description = "Draw it, too.")
  private @Nullable Path svg;

  /** A model as it is now, or a version. */
  record Line(String name, long bytes, long unique) {}

  @Override
  public Integer call() throws IOException {
    try (TensorholdClient client = globals.connect()) {
      SharedBytes shared = client.sharedBytes();
      List<Line> lines = new ArrayList<>();
      for (ListModelsResponse.Entry model : client.list("", false)) {
        add(lines, shared, model.getName(), new State(model.getId(), 0));
        ModelHandle handle = client.model(model.getName());
        for (Version version : client.versions(handle).list()) {
          String name = model.getName() + "@" + version.getName();
          add(lines, shared, name, new State(version.getModelId(), version.getId()));
        }
      }
      if (svg != null) {
        Files.writeString(svg, SharingPicture.of(lines, shared.stored()));
      }
      report(lines, shared);
    }
    return 0;
  }

  private static void add(List<Line> lines, SharedBytes shared, String name, State state) {
    Reached reached = shared.states().getOrDefault(state, new Reached(0, 0));
    lines.add(new Line(name, reached.bytes(), reached.unique()));
  }

  private void report(List<Line> lines, SharedBytes shared) {
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("stored", shared.stored());
    document.put("unreached", shared.unreached());
    document.put("states", lines);
    globals
        .output()
        .print(
            document,
            () -> {
              Output.table(
                  List.of("MODEL", "BYTES", "UNIQUE", "SHARED"),
                  lines.stream()
                      .map(
                          line ->
                              List.of(
                                  line.name,
                                  Output.bytes(line.bytes),
                                  Output.bytes(line.unique),
                                  Output.bytes(line.bytes - line.unique)))
                      .toList());
              long apart = lines.stream().mapToLong(Line::bytes).sum();
              Output.line(
                  "%s stored, %s if nothing were shared",
                  Output.bytes(shared.stored()), Output.bytes(apart));
            });
  }
}
