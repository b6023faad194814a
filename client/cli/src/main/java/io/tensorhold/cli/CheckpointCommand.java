package io.tensorhold.cli;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.proto.v1.ListModelsResponse;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.time.Instant;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.regex.Pattern;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Takes a checkpoint of models. */
@Command(
    name = "checkpoint",
    mixinStandardHelpOptions = true,
    description =
        "Take a checkpoint of models, with optimizer state and steps, to a folder or an"
            + " S3-compatible store.",
    footer = {
      "",
      "Training goes on meanwhile: each model is sealed first, and is in the checkpoint as it was"
          + " at that moment.",
      "Blocks that the archive's latest checkpoint has are not written again.",
      "S3 takes credentials, region and AWS_ENDPOINT_URL_S3 from where every AWS tool does.",
      "",
      "Examples:",
      "  tensorhold checkpoint bert /backups/models",
      "  tensorhold checkpoint bert@epoch-1 s3://backups/models --name epoch-1",
      "  tensorhold checkpoint --all /backups/models --except words"
    })
final class CheckpointCommand implements Callable<Integer> {
  /** Credentials before a URL's host, and its query: an address with these is refused. */
  private static final Pattern SECRETS = Pattern.compile("(?<=//)([^/]*|[^/:]+:.*)@|\\?.*");

  private static final DateTimeFormatter NAME =
      DateTimeFormatter.ofPattern("yyyyMMdd'T'HHmmss.SSS'Z'").withZone(ZoneOffset.UTC);

  @Mixin private Globals globals = new Globals();

  @Parameters(
      arity = "1..*",
      paramLabel = "MODEL... ARCHIVE",
      description = "The models, or versions of them as MODEL@VERSION; last the archive.")
  private List<String> named = List.of();

  @Option(names = "--all", description = "All models; name the archive alone.")
  private boolean all;

  @Option(names = "--except", paramLabel = "MODEL", description = "Left out of --all.")
  private List<String> except = List.of();

  @Option(
      names = "--name",
      paramLabel = "NAME",
      description = "Name of the checkpoint (default: the time).")
  private String name = NAME.format(Instant.now());

  @Option(
      names = "--metrics-file",
      paramLabel = "FILE",
      description =
          "Write to FILE when the last checkpoint ended, for the textfile collector of Prometheus' node exporter: an alert can"
              + " then notice that there is none.")
  private @Nullable Path metricsFile;

  @Mixin private ArchiveOptions archiveOptions = new ArchiveOptions();

  /** Options that the commands of archives share. */
  static final class ArchiveOptions {
    @Option(
        names = "--key-file",
        paramLabel = "FILE",
        description =
            "The key of an encrypted archive: 64 hexadecimal digits (default:"
                + " $TENSORHOLD_ARCHIVE_KEY_FILE; without either, it is not encrypted).")
    private @Nullable String keyFile = System.getenv("TENSORHOLD_ARCHIVE_KEY_FILE");

    @Option(
        names = "--lanes",
        paramLabel = "N",
        defaultValue = "4",
        description = "So many transfers side by side, 1 to 64 (default: ${DEFAULT-VALUE}).")
    private int lanes = 4;

    Archive open(String where) throws IOException {
      CliFailure.requireName("the archive", where);
      if ("".equals(keyFile)) { // a variable of a script that was not set, or meant so
        Output.error("the name of the key file is empty: %s is not encrypted".formatted(where));
      }
      return keyFile == null || keyFile.isEmpty()
          ? Archive.open(where)
          : Archive.open(where, Path.of(keyFile));
    }

    int lanes() {
      if (lanes < 1 || lanes > 64) {
        throw new CliFailure("--lanes: value=%d allowed=1..64".formatted(lanes));
      }
      return lanes;
    }
  }

  @Override
  public Integer call() throws Exception {
    List<String> models = named.subList(0, named.size() - 1);
    if (all != models.isEmpty() || (!all && !except.isEmpty())) {
      throw new CliFailure("checkpoint takes MODEL... ARCHIVE, or --all ARCHIVE");
    }
    try (Archive archive = archiveOptions.open(named.getLast());
        TensorholdClient client = globals.connect()) {
      warnOfSlips(client);
      if (all) {
        saveAll(client, archive);
      } else {
        save(client, archive, models);
      }
    } catch (IOException | RuntimeException e) {
      noteFailure(e);
      throw e;
    }
    if (metricsFile != null) {
      writeMetrics(metricsFile, Instant.now());
    }
    return 0;
  }

  private void warnOfSlips(TensorholdClient client) {
    String where = named.getLast();
    boolean newFolder = !where.contains("://") && !Files.exists(Path.of(where));
    if (!newFolder && except.isEmpty()) {
      return;
    }
    List<String> known =
        client.list("", false).stream().map(ListModelsResponse.Entry::getName).toList();
    if (newFolder && known.contains(where)) {
      Output.error(where + " is a model, but as the last argument it is taken as a new archive");
    }
    except.stream()
        .filter(model -> !known.contains(model))
        .forEach(model -> Output.error("--except: no model has the name " + model));
  }

  private void saveAll(TensorholdClient client, Archive archive) throws IOException {
    List<ListModelsResponse.Entry> models =
        client.list("", false).stream().filter(model -> !except.contains(model.getName())).toList();
    if (models.isEmpty() && holdsModels(archive)) {
      throw new CliFailure(
          "--all finds no model, and the latest checkpoint of %s has some: check --servers and the token. An empty checkpoint would have prune --keep-last delete that one"
              .formatted(archive));
    }
    long weights = models.stream().mapToLong(ListModelsResponse.Entry::getBytes).sum();
    try (Progress progress = new Progress("checkpoint", weights)) {
      Archive.Saved saved =
          archive.saveListed(client, name, models, archiveOptions.lanes(), progress::add);
      print(saved, archive.contents(name).stream().map(Archive.Held::model).toList(), progress);
    }
  }

  private void save(TensorholdClient client, Archive archive, List<String> models)
      throws IOException {
    long weights = 0;
    for (String model : models) {
      ModelHandle handle = ModelAt.of(client, model).model();
      weights += handle.parameters().stream().mapToLong(p -> p.bytes()).sum();
    }
    try (Progress progress = new Progress("checkpoint", weights)) {
      print(
          archive.save(client, name, models, archiveOptions.lanes(), progress::add),
          models,
          progress);
    }
  }

  private static boolean holdsModels(Archive archive) throws IOException {
    List<String> checkpoints = archive.checkpoints();
    return !checkpoints.isEmpty() && !archive.contents(checkpoints.getLast()).isEmpty();
  }

  /** No alert fires on a metric that was never written. */
  private void noteFailure(Exception failure) {
    try {
      if (metricsFile != null && Files.notExists(metricsFile)) {
        writeMetrics(metricsFile, Instant.EPOCH);
      }
    } catch (IOException e) {
      failure.addSuppressed(e);
    }
  }

  /**
   * The collector reads whole files alone, whose names end with {@code .prom}. It refuses the same
   * labels in two of them.
   */
  private void writeMetrics(Path file, Instant ended) throws IOException {
    String where = named.getLast();
    String archive = where.contains("://") ? SECRETS.matcher(where).replaceAll("") : where;
    Path whole = file.resolveSibling(file.getFileName() + ".new");
    Files.writeString(
        whole,
        """
        # HELP tensorhold_checkpoint_timestamp_seconds When the last checkpoint to an archive ended, in Unix time.
        # TYPE tensorhold_checkpoint_timestamp_seconds gauge
        tensorhold_checkpoint_timestamp_seconds{archive="%s",file="%s"} %d
        """
            .formatted(
                label(archive), label(String.valueOf(file.getFileName())), ended.getEpochSecond()));
    // The collector is another user, and a job that handles keys has a strict umask.
    var _ = whole.toFile().setReadable(true, false);
    Files.move(whole, file, StandardCopyOption.ATOMIC_MOVE);
  }

  private static String label(String value) {
    return value.replace("\\", "\\\\").replace("\"", "\\\"").replace("\n", "\\n");
  }

  private void print(Archive.Saved saved, List<String> models, Progress progress) {
    double seconds = progress.seconds();
    Map<String, Object> document = new LinkedHashMap<>();
    document.put("name", saved.name());
    document.put("models", models);
    document.put("blocks", saved.blocks());
    document.put("bytes", saved.bytes());
    document.put("new_bytes", saved.newBytes());
    document.put("seconds", seconds);
    globals
        .output()
        .print(
            document,
            () ->
                Output.line(
                    "%s: %s, %s, %s, of which %s were new, in %.1f s",
                    saved.name(),
                    Output.few(models.size(), "model"),
                    Output.count(saved.blocks(), "block"),
                    Output.bytes(saved.bytes()),
                    Output.bytes(saved.newBytes()),
                    seconds));
  }
}
