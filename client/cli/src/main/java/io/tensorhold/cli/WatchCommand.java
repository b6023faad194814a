package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Reason;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Version;
import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Names each new version of a model as soon as it is sealed, and keeps a file at the latest. */
@Command(
    name = "watch",
    mixinStandardHelpOptions = true,
    description =
        "Wait for new versions of a model, or for a tag to be moved, and print the name of each"
            + " version, one a line.",
    footer = {
      "",
      "Examples:",
      "  tensorhold watch bert --count 1 && tensorhold fork bert@epoch-2 tuned",
      "  tensorhold watch bert --out bert.safetensors --run 'systemctl reload engine'",
      "  tensorhold watch bert@production --out bert.safetensors",
      "  tensorhold watch llama --deltas /srv/llama --for vllm --run ./update"
    })
final class WatchCommand implements Callable<Integer> {
  @Mixin private Globals globals = new Globals();

  @Parameters(
      paramLabel = "MODEL",
      description = "The model; MODEL@TAG: the versions that the tag is moved to.")
  private String name = "";

  @Option(
      names = "--since",
      paramLabel = "VERSION",
      description = "Begin after this version (default: after the latest that there is).")
  private @Nullable String since;

  @Option(names = "--count", paramLabel = "N", description = "End after so many versions.")
  private int count = Integer.MAX_VALUE;

  @Option(
      names = "--out",
      paramLabel = "FILE",
      description =
          "Keep this .safetensors file, or model.safetensors in this folder, at the latest version,"
              + " which is named when the file is whole; only what has changed travels. A folder"
              + " also gets the files that the model was loaded with, and its tables, which are"
              + " written anew.")
  private @Nullable String out;

  @Mixin private FollowingEngine.Options engine = new FollowingEngine.Options();

  @Option(
      names = "--run",
      paramLabel = "COMMAND",
      description =
          "Run this in a shell after each update, with $TENSORHOLD_VERSION, $TENSORHOLD_OUT and, for"
              + " --deltas, $TENSORHOLD_NUMBER. If it fails, it is run again until it succeeds or there is a newer version.")
  private @Nullable String command;

  /** Decided once: a folder that somebody deletes is made again. */
  private boolean outIsFolder;

  @Override
  public Integer call() throws IOException, InterruptedException {
    engine.check(out != null);
    if (count < 0) {
      throw new CliFailure("--count: value=%d allowed=0 or more".formatted(count));
    }
    if ("".equals(out)) {
      throw new CliFailure("--out is empty: name a file or a folder, such as . for this one");
    }
    if (command != null && out == null && !engine.used()) {
      throw new CliFailure("--run needs --out or --deltas: it runs when that is up to date");
    }
    try (TensorholdClient client = globals.connect()) {
      ModelAt named = ModelAt.of(client, name);
      ModelVersions versions = client.versions(named.model());
      checkTag(named, versions);
      Version first = since == null ? null : versions.get(since);
      outIsFolder = out != null && FollowingFile.isFolder(out, named.model());
      if (out == null && !engine.used()) {
        watch(client, named, first);
        return 0;
      }
      try (Following copy = new Following(client, named, first, command, this::copy)) {
        copy.follow(count, this::print);
      }
    }
    return 0;
  }

  /** Refuses a version in the place of a tag, and says if the tag is still to come. */
  private static void checkTag(ModelAt named, ModelVersions versions) {
    String tag = named.version();
    String model = named.model().name();
    if (tag == null || versions.tags().containsKey(tag)) {
      return;
    }
    if (versions.list().stream().anyMatch(version -> version.getName().equals(tag))) {
      throw new CliFailure(
          "%s is a version, which never changes: allowed=MODEL or MODEL@TAG; for later versions: tensorhold watch %s --since %s"
              .formatted(named.label(), Output.shellWord(model), Output.shellWord(tag)));
    }
    Output.error("%s has no tag %s yet".formatted(model, tag));
  }

  private FollowingCopy copy(
      ModelAt named, ModelVersions versions, @Nullable Version present, boolean replaced)
      throws IOException {
    if (out == null) {
      return engine.open(named, versions, present);
    }
    FollowingFile file =
        new FollowingFile(named.model(), versions, Path.of(out), outIsFolder, present, replaced);
    if (!replaced) {
      file.prepare();
    }
    return file;
  }

  private void watch(TensorholdClient client, ModelAt named, @Nullable Version first)
      throws InterruptedException {
    String tag = named.version();
    ModelHandle model = named.model();
    ModelVersions versions = client.versions(model);
    Version last = first;
    if (last == null) {
      List<Version> known = versions.list();
      last = tag != null ? versions.tags().get(tag) : known.isEmpty() ? null : known.getLast();
    }
    TransientFailures failures = new TransientFailures();
    for (int seen = 0; seen < count && !System.out.checkError() && !Terminal.readerHasLeft(); ) {
      List<Version> sealed = List.of();
      try {
        List<Version> next = List.of();
        try {
          next = Following.next(versions, tag, last);
        } catch (TensorholdException e) {
          if (!e.is(Reason.MODEL_UNKNOWN)
              || Following.firstEdition(underItsName(client, model))
                  == Following.firstEdition(model)) {
            throw e;
          }
        }
        ModelHandle now = underItsName(client, model);
        if (Following.firstEdition(now) != Following.firstEdition(model)) { // as by a rollback
          Version present = Following.present(client.versions(now), tag);
          next = present == null ? List.of() : List.of(present);
          versions = client.versions(now);
          last = null;
        }
        model = now;
        sealed = next;
        failures.passed();
      } catch (TensorholdException e) {
        if (!TransientFailures.mayPass(e)) {
          throw e;
        }
        failures.await(Main.text(e) + "; trying again");
      }
      for (Version version : sealed) {
        last = version;
        if (seen++ < count) {
          print(version);
        }
      }
    }
  }

  /** The model that has the name of one now; that one if it was only renamed. */
  private static ModelHandle underItsName(TensorholdClient client, ModelHandle model) {
    try {
      return Following.hasItsName(client, model) ? model : client.model(model.name());
    } catch (TensorholdException e) {
      if (e.is(Reason.MODEL_UNKNOWN)) {
        return model;
      }
      throw e;
    }
  }

  private void print(Version version) {
    Output output = globals.output();
    output.print(
        Map.of("version", version.getName(), "step", version.getStep()),
        () -> Output.line("%s", version.getName()));
  }
}
