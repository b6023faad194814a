package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.proto.v1.Version;
import io.tensorhold.wire.LoadTags;
import java.util.Map;
import java.util.concurrent.Callable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Points a tag to a version of a model. */
@Command(
    name = "tag",
    mixinStandardHelpOptions = true,
    description =
        "Point a tag, such as production, to a version of a model. It can be moved: whoever reads"
            + " MODEL@TAG gets the one version or the other. A version with a tag can't be deleted.",
    footer = {
      "",
      "Over HTTP, a model's revision \"main\" is its present state, or the version with the tag main.",
      "",
      "Examples:",
      "  tensorhold tag bert@epoch-3 production",
      "  tensorhold tag bert@production --delete"
    })
final class TagCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(
      index = "0",
      paramLabel = "MODEL@VERSION",
      description = "The version; with --delete, the tag: MODEL@TAG.")
  private String version = "";

  @Parameters(index = "1", arity = "0..1", paramLabel = "TAG", description = "Name of the tag.")
  private String tag = "";

  @Option(names = "--delete", description = "Delete a tag; its version stays.")
  private boolean delete;

  @Override
  public Integer call() {
    if (delete != tag.isEmpty()) {
      throw new CliFailure(
          "tensorhold tag takes MODEL@VERSION and a TAG, or MODEL@TAG and --delete");
    }
    try (TensorholdClient client = globals.connect()) {
      ModelAt named = ModelAt.version(client, version);
      ModelVersions versions = client.versions(named.model());
      if (delete) {
        versions.deleteTag(named.requireVersion());
        globals
            .output()
            .print(Map.of("deleted", version), () -> Output.line("tag %s deleted", version));
        return 0;
      }
      if (tag.equals(NextVersion.MAIN)) {
        ModelHandle present = client.model(named.model().name());
        NextVersion.keepBeforeMain(client, present, versions.get(named.requireVersion()));
      }
      Version tagged = versions.tag(named.requireVersion(), tag);
      if (tag.equals(LoadTags.UNFINISHED)) {
        Output.error(
            "this tag marks the present state as half loaded: it takes no pushes, and the next load discards it, unless you delete the tag");
      }
      String model = named.model().name();
      globals
          .output()
          .print(
              Map.of("model", model, "tag", tag, "version", tagged.getName()),
              () -> Output.line("%s@%s is %s now", model, tag, tagged.getName()));
    }
    return 0;
  }
}
