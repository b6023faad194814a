package io.tensorhold.cli;

import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Version;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Parameters;

/** Lists the versions of a model. */
@Command(
    name = "versions",
    mixinStandardHelpOptions = true,
    description = "List the versions of a model, oldest first.",
    footer = {"", "Example: tensorhold versions bert"})
final class VersionsCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(paramLabel = "MODEL", description = "The model.")
  private String name = "";

  @Override
  public Integer call() {
    try (TensorholdClient client = globals.connect()) {
      ModelVersions versions = client.versions(client.model(name));
      Map<String, Version> tags = versions.tags();
      List<Map<String, Object>> documents = new ArrayList<>();
      List<List<String>> rows = new ArrayList<>();
      List<Version> all = versions.list();
      List<String> columns = new ArrayList<>(List.of("VERSION", "SEALED", "STEP", "TAGS"));
      if (all.stream().anyMatch(Version::hasCommit)) {
        columns.addAll(List.of("AUTHOR", "COMMIT"));
      }
      for (Version version : all) {
        Instant sealed = Instant.ofEpochMilli(version.getSealedUnixMs());
        Map<String, Object> document = new LinkedHashMap<>();
        document.put("name", version.getName());
        document.put("id", version.getId());
        document.put("sealed", sealed.toString());
        document.put("step", version.getStep());
        List<String> tagged =
            tags.entrySet().stream()
                .filter(tag -> tag.getValue().getId() == version.getId())
                .map(Map.Entry::getKey)
                .toList();
        document.put("tags", tagged);
        if (version.hasCommit()) {
          document.put("title", version.getCommit().getTitle());
          document.put("description", version.getCommit().getDescription());
          document.put("author", version.getCommit().getAuthor());
        }
        documents.add(document);
        List<String> row =
            List.of(
                version.getName(),
                sealed.truncatedTo(ChronoUnit.SECONDS).toString(),
                version.getStep() == 0 ? "" : Output.count(version.getStep()),
                String.join(", ", tagged),
                version.getCommit().getAuthor(),
                version.getCommit().getTitle());
        rows.add(row.subList(0, columns.size()));
      }
      globals.output().print(documents, () -> Output.table(columns, rows));
    }
    return 0;
  }
}
