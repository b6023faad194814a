package io.tensorhold.cli;

import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.ModelSpec;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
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

  @Override
  public Integer call() throws Exception {
    if ((file == null) == (place == null) || (file != null && (to != null || as != null))) {
      throw new CliFailure("a copy is either --file FILE, or a table with --place FILE");
    }
    if (file == null && to == null && (as == null || as.equals(name))) {
      throw new CliFailure("a copy in the same store needs a name of its own: --as NAME");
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
    TableVersion version =
        Files.exists(kept) ? TableVersion.parse(Files.readString(kept).strip()) : null;
    TableFollower follower = new TableFollower(from, source, other, copy(other, source));
    TableVersion now = follower.follow(version);
    Path next = kept.resolveSibling(kept.getFileName() + ".new");
    Files.writeString(next, now + "\n");
    Files.move(next, kept, StandardCopyOption.ATOMIC_MOVE, StandardCopyOption.REPLACE_EXISTING);
    print(follower.rows(), follower.evicted());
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
    ModelSpec.Builder spec = TableFile.alone(source).toBuilder().setName(copyName);
    spec.clearOptimizer().getParametersBuilder(0).clearOptimizer();
    spec.getParametersBuilder(0).getTableBuilder().clearAdmission().clearEviction();
    return other.create(spec.build()).table(table);
  }

  /** Writes the file anew if something has changed since it was written. */
  private void write(TensorholdClient from, Table source, Path target) throws IOException {
    long[] changed = {0, 0};
    boolean begun = Files.exists(target);
    if (begun) {
      try {
        from.changes(source, ChangesCommand.version(target)).keys(counting(changed));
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
