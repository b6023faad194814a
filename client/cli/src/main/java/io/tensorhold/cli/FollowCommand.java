package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.InitializerSpec;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.Shard;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Has a copy of a table follow it, for serving. */
@Command(
    name = "follow",
    mixinStandardHelpOptions = true,
    description = "Have a copy of a table follow it: its rows' values, and its evictions.",
    footer = {
      "",
      "The copy is a table of a model of its own, in the same store or in another, or a file, which"
          + " is",
      "written anew when something has changed. Nobody else may write to it. A table that is not"
          + " there",
      "is created without an optimizer.",
      "How far it has come stands in FILE, or in the file PLACE; who comes too late, when"
          + " evictions",
      "since then are forgotten, takes all rows again. Each turn reads the whole table once.",
      "",
      "Examples:",
      "  tensorhold follow words rows --to serving:7070 --place words.place --every 10s",
      "  tensorhold follow words rows --file /srv/words.safetensors --every 1m"
    })
final class FollowCommand implements Callable<Integer> {
  /** Reasons of failures that pass by themselves. */
  private static final Set<String> AWAY = Set.of("UNAVAILABLE", "NOT_LEADER", "DEADLINE_EXCEEDED");

  private static final String OWN_NAME =
      "a copy in the same store needs a name of its own: --as NAME";

  @Mixin private Globals globals = new Globals();

  @Parameters(index = "0", paramLabel = "NAME", description = "The model.")
  private String name = "";

  @Parameters(index = "1", paramLabel = "TABLE", description = "The table.")
  private String table = "";

  @Option(
      names = "--to",
      paramLabel = "HOST:PORT,...",
      description = "Servers of the copy's cluster (default: the same).")
  private @Nullable String to;

  @Option(names = "--as", paramLabel = "NAME", description = "Name of the copy's model.")
  private @Nullable String as;

  @Option(names = "--place", description = "File that keeps how far the copy has come.")
  private @Nullable Path place;

  @Option(names = "--file", description = "The copy is this .safetensors file.")
  private @Nullable Path file;

  @Option(
      names = "--every",
      converter = TimeSpan.class,
      description = "Time between two turns, such as 10s (default: one turn, and the end).")
  private @Nullable Duration every;

  /** The {@link #overlayTerms} with which this process last wrote the file. */
  private String writtenTerms = "";

  @Override
  public Integer call() throws Exception {
    if ((file == null) == (place == null) || (file != null && (to != null || as != null))) {
      throw new CliFailure("a copy is either --file FILE, or a table with --place FILE");
    }
    if (file == null && to == null && (as == null || as.equals(name))) {
      throw new CliFailure(OWN_NAME);
    }
    try (TensorholdClient from = globals.connect(globals.servers);
        TensorholdClient other = globals.connect(to == null ? globals.servers : to)) {
      turn(from, other);
      while (every != null) {
        Thread.sleep(every);
        try {
          turn(from, other);
        } catch (TensorholdException e) {
          if (!AWAY.contains(e.reason())) {
            throw e;
          }
          Output.error("%s (%s); trying again".formatted(e.getMessage(), e.reason()));
        }
      }
    }
    return 0;
  }

  private void turn(TensorholdClient from, TensorholdClient other) throws IOException {
    Table source = from.model(name).table(table);
    if (file != null) {
      write(from, source, file);
      return;
    }
    Path kept = Objects.requireNonNull(place);
    FollowerPlace before = FollowerPlace.read(kept);
    TableVersion version =
        before == null ? null : continued(from, source, before.version(), before.source(), kept);
    Table copy = copy(other, source);
    String copyId = id(other, copy);
    String copied = copyId + overlayTerms(from, source);
    if (version == null || !Objects.requireNonNull(before).copy().equals(copied)) {
      if (copyId.equals(id(from, source))) {
        throw new CliFailure(OWN_NAME);
      }
      if (before != null && before.version().toString().startsWith(copyId + ":")) {
        throw new CliFailure(
            "%s was the source until now, and would lose its rows: delete %s if it is to be the copy"
                .formatted(copy.model().name(), kept));
      }
      compare(source, copy);
      Files.deleteIfExists(kept); // a copy that is being filled has no version
      version = null;
    }
    TableFollower follower = new TableFollower(from, source, other, copy);
    new FollowerPlace(name + "/" + table, copied, follower.follow(version)).write(kept);
    print(follower.rows(), follower.evicted());
  }

  /**
   * The terms of a CHECKPOINTED table's leaders; empty for another. A scan of all rows has their
   * pushes since the last checkpoint, and no change tells that these were lost with a leader.
   */
  private static String overlayTerms(TensorholdClient from, Table source) {
    return source.model().model().getSpec().getDurability() == Durability.CHECKPOINTED
        ? " " + from.map().getShardsList().stream().map(Shard::getTerm).toList()
        : "";
  }

  private static String id(TensorholdClient client, Table table) {
    return client.map().getClusterId() + ":" + Long.toUnsignedString(table.id());
  }

  /**
   * The version in a file; null if its names stand for another table now, as after a rollback.
   *
   * @param of MODEL/TABLE, as the file says
   */
  private @Nullable TableVersion continued(
      TensorholdClient from, Table source, TableVersion version, String of, Path kept) {
    if (version.cluster().equals(from.map().getClusterId())) {
      if (version.table() == source.id()) {
        return version;
      }
      if (of.equals(name + "/" + table)) {
        return null;
      }
    }
    throw new CliFailure(
        "%s is of another table than %s/%s of this cluster: name another file, or delete it to take all rows again"
            .formatted(kept, name, table));
  }

  /** Refuses a copy that can't have the rows, and warns of one that gives other values. */
  private static void compare(Table source, Table copy) {
    String advice = "delete model %s to have it made anew".formatted(copy.model().name());
    if (copy.dim() != source.dim()) {
      throw new CliFailure(
          "dim of the copy: value=%d allowed=%d; %s".formatted(copy.dim(), source.dim(), advice));
    }
    if (!initializer(copy).equals(initializer(source))) {
      Output.error(
          "the copy has another initializer or seed, so keys without a row may have other values there: "
              + advice);
    }
  }

  private static InitializerSpec initializer(Table table) {
    InitializerSpec spec = TableFile.alone(table).getParameters(0).getTable().getInitializer();
    return Set.of("", "zeros", "constant").contains(spec.getKind())
        ? spec.toBuilder().clearSeed().build()
        : spec;
  }

  /** The copy's table, which is created if it is not there. */
  private Table copy(TensorholdClient other, Table source) {
    String copyName = as == null ? name : as;
    try {
      return other.model(copyName).table(table);
    } catch (TensorholdException e) {
      if (!e.reason().equals("MODEL_UNKNOWN")) {
        throw e;
      }
    }
    ModelSpec.Builder spec =
        TableFile.asCopy(TableFile.alone(source)).toBuilder().setName(copyName);
    spec.clearOptimizer().getParametersBuilder(0).clearOptimizer();
    return other.create(spec.build()).table(table);
  }

  /** Writes the file anew if something has changed since it was written. */
  private void write(TensorholdClient from, Table source, Path target) throws IOException {
    long[] changed = {0, 0};
    TableVersion version =
        Files.exists(target)
            ? continued(
                from, source, ChangesCommand.version(target), TableFile.origin(target), target)
            : null;
    String terms = overlayTerms(from, source);
    boolean begun = version != null && terms.equals(writtenTerms);
    if (version != null && begun) {
      try {
        from.changes(source, version).keys(counting(changed));
      } catch (TensorholdException e) {
        if (!e.reason().equals("CHANGES_GONE")) {
          throw e;
        }
        begun = false;
      }
    }
    if (!begun || changed[0] + changed[1] > 0) {
      ModelSource model = from.reader(Duration.ZERO).source(source.model());
      long rows = new TableExport(model, source, false).write(target);
      changed[0] = begun ? changed[0] : rows;
      writtenTerms = terms;
    }
    print(changed[0], changed[1]);
  }

  private static TableScan.Keys counting(long[] changed) {
    return new TableScan.Keys() {
      @Override
      public void rows(int shard, long[] keys, long[] updated) {
        changed[0] += keys.length;
      }

      @Override
      public void evicted(long[] keys) {
        changed[1] += keys.length;
      }
    };
  }

  private void print(long rows, long evicted) {
    globals
        .output()
        .print(
            Map.of("name", name, "table", table, "rows", rows, "evicted", evicted),
            () ->
                Output.line(
                    "%s/%s: %s changed, %s evicted",
                    name, table, Output.count(rows, "row"), Output.count(evicted)));
  }
}
