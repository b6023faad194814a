package io.tensorhold.cli;

import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Reason;
import io.tensorhold.client.SharedBytes;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.ListModelsResponse;
import io.tensorhold.proto.v1.ModelState;
import io.tensorhold.proto.v1.Parent;
import io.tensorhold.proto.v1.Version;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Deletes models. */
@Command(
    name = "rm",
    mixinStandardHelpOptions = true,
    description =
        "Delete models with their versions, or versions alone. They are gone at once; their space is"
            + " freed in the background.",
    footer = {
      "",
      "Examples:",
      "  tensorhold rm bert bert-q8",
      "  tensorhold rm bert@epoch-1",
      "  tensorhold rm bert --dry-run",
      "  tensorhold rm bert --flatten"
    })
final class RmCommand implements Callable<Integer> {
  private static final int SHOWN = 8;

  @Mixin private Globals globals = new Globals();

  @Parameters(arity = "1..*", paramLabel = "MODEL[@VERSION]", description = "What to delete.")
  private List<String> names = List.of();

  @Option(names = "--loading", description = "Also if it is still being loaded.")
  private boolean loading;

  @Option(
      names = "--flatten",
      description =
          "Also if forks stand on it: they take over the blocks that they read there. That takes"
              + " the space that they shared.")
  private boolean flatten;

  @Option(names = "--dry-run", description = "Only say what would go.")
  private boolean dryRun;

  /** Ids of versions that are deleted, or go with the names so far. */
  private final Set<Long> gone = new HashSet<>();

  /** By the id of a fork: the versions that its parameters read, the nearest first. */
  private final Map<Long, Set<List<Long>>> ancestries = new HashMap<>();

  @Override
  public Integer call() {
    Map<String, List<String>> versions = new LinkedHashMap<>();
    Map<String, List<String>> forks = new LinkedHashMap<>();
    long copied = 0;
    List<String> deleted = new ArrayList<>();
    try (TensorholdClient client = globals.connect()) {
      for (String name : names) {
        ModelAt named = loading ? null : ModelAt.of(client, name);
        if (named != null) {
          if (named.version() == null && ModelAt.hidesVersion(client, name)) {
            throw new CliFailure(
                "%s names a model and a version: neither is deleted".formatted(name));
          }
          look(client, named, name, versions, forks);
          copied += flatten ? copied(client, forks.getOrDefault(name, List.of())) : 0;
        }
        if (dryRun) {
          requireDeletable(client, named);
          continue;
        }
        if (named != null && named.version() != null) {
          client.versions(named.model()).delete(named.requireVersion(), flatten);
        } else {
          client.delete(name, loading, flatten);
        }
        deleted.add(name);
      }
    } catch (RuntimeException e) {
      if (!deleted.isEmpty()) {
        Output.error("before the error, these were deleted: " + String.join(", ", deleted));
      }
      throw e;
    }
    String space = copied == 0 ? "" : " (up to %s more)".formatted(Output.bytes(copied));
    globals
        .output()
        .print(
            Map.of(
                dryRun ? "would_delete" : "deleted",
                names,
                "versions",
                versions,
                "forks",
                forks,
                "copied_bytes",
                copied),
            () ->
                names.forEach(
                    name ->
                        Output.line(
                            "%s %s%s%s%s",
                            name,
                            dryRun ? "would be deleted" : "deleted",
                            listed(", with its versions ", versions.get(name)),
                            listed(
                                flatten
                                    ? "; forks that take over what they read there: "
                                    : ", but forks stand on it, which needs --flatten: ",
                                forks.get(name)),
                            flatten && !forks.getOrDefault(name, List.of()).isEmpty()
                                ? space
                                : "")));
    return 0;
  }

  /** Refuses a version that the servers would not delete. */
  private static void requireDeletable(TensorholdClient client, @Nullable ModelAt named) {
    if (named == null || named.version() == null) {
      return;
    }
    ModelVersions versions = client.versions(named.model());
    long id = versions.get(named.requireVersion()).getId();
    versions
        .tags()
        .forEach(
            (tag, version) -> {
              if (version.getId() == id) {
                throw new CliFailure(
                    "%s would not be deleted: it has the tag %s".formatted(named.label(), tag));
              }
            });
  }

  /** Finds what goes with a model or version, and the forks that stand on it. */
  private void look(
      TensorholdClient client,
      ModelAt named,
      String name,
      Map<String, List<String>> versions,
      Map<String, List<String>> forks) {
    List<Version> all =
        client.versions(named.model()).list().stream()
            .filter(one -> named.version() == null || one.getName().equals(named.version()))
            .toList();
    if (named.version() == null) {
      versions.put(name, all.stream().map(Version::getName).toList());
    }
    Set<Long> ids = all.stream().map(Version::getId).collect(Collectors.toSet());
    List<ListModelsResponse.Entry> models = client.list("", true);
    Set<Long> present = models.stream().map(one -> one.getId()).collect(Collectors.toSet());
    models.stream() // of deleted models, whose forks may not have taken over yet
        .filter(one -> !present.contains(one.getBase().getModelId()))
        .forEach(one -> gone.add(one.getBase().getVersion()));
    // Without these options the servers name indirect forks, which hold no commit of an upload.
    boolean indirect =
        (dryRun || flatten) && (named.version() == null || !FolderExport.isUploaded(named.model()));
    forks.put(
        name,
        models.stream()
            .filter(one -> one.getState() != ModelState.DELETING)
            .filter(one -> !one.getName().equals(named.model().name()))
            .filter(one -> !names.subList(0, names.indexOf(name)).contains(one.getName()))
            .filter(
                one ->
                    ids.contains(one.getBase().getVersion())
                        || (indirect && readsNext(client, one, ids)))
            .map(ListModelsResponse.Entry::getName)
            .toList());
    gone.addAll(ids);
  }

  /** Whether a fork reads one of some versions directly, once those that are gone are left out. */
  private boolean readsNext(TensorholdClient client, ListModelsResponse.Entry fork, Set<Long> ids) {
    return fork.hasBase()
        && ancestries.computeIfAbsent(fork.getId(), _ -> ancestry(client, fork.getName())).stream()
            .flatMap(parents -> parents.stream().filter(id -> !gone.contains(id)).limit(1))
            .anyMatch(ids::contains);
  }

  private static Set<List<Long>> ancestry(TensorholdClient client, String fork) {
    try {
      return client.loadingModel(fork).model().getSpec().getParametersList().stream()
          .map(one -> one.getParentsList().stream().map(Parent::getVersion).toList())
          .collect(Collectors.toSet());
    } catch (TensorholdException e) {
      if (!e.is(Reason.MODEL_UNKNOWN)) {
        throw e;
      }
      return Set.of(); // deleted since it was listed
    }
  }

  /** Bytes that forks read of others now, at most: each gets them for itself. */
  private static long copied(TensorholdClient client, List<String> forks) {
    if (forks.isEmpty()) {
      return 0;
    }
    SharedBytes shared = client.sharedBytes();
    return forks.stream()
        .mapToLong(fork -> client.loadingModel(fork).id())
        .map(
            id -> {
              SharedBytes.Reached all = shared.states().get(new SharedBytes.State(id, 0));
              return all == null ? 0 : all.bytes() - shared.models().getOrDefault(id, 0L);
            })
        .map(bytes -> Math.max(0, bytes))
        .sum();
  }

  private static String listed(String before, @Nullable List<String> all) {
    if (all == null || all.isEmpty()) {
      return "";
    }
    return before
        + String.join(", ", all.subList(0, Math.min(SHOWN, all.size())))
        + (all.size() > SHOWN ? " and %d more".formatted(all.size() - SHOWN) : "");
  }
}
