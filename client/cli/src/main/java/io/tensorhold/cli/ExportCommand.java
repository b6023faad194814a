package io.tensorhold.cli;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Table;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.archive.Archive;
import io.tensorhold.client.checkpoint.OnnxTemplate;
import io.tensorhold.client.checkpoint.SelectedCheckpoint.Rename;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.Shape;
import io.tensorhold.server.base.ByteSize;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;
import picocli.CommandLine.Command;
import picocli.CommandLine.Mixin;
import picocli.CommandLine.Option;
import picocli.CommandLine.Parameters;

/** Writes a model to a file. */
@Command(
    name = "export",
    mixinStandardHelpOptions = true,
    description =
        "Write a model to a .safetensors file, a .pt file that torch.load(weights_only=True) takes,"
            + " a .gguf file, a folder as Hugging Face has it, or into the graph of an .onnx file.",
    footer = {
      "",
      "Tensors come back in the dtype they were loaded with; what is stored in that dtype comes"
          + " back",
      "byte for byte. A .gguf file takes q8_0 and q4_0 as they are stored. A folder gets the files",
      "that the model was loaded with, such as config.json and tokenizer.json. A model with tables",
      "is always written to a folder, each table as a file of its own; name a version if it is being",
      "trained, so that all is of one moment.",
      "",
      "Examples:",
      "  tensorhold export bert bert.safetensors",
      "  tensorhold export bert bert.pt",
      "  tensorhold export bert bert/ --shard-size 5GB",
      "  tensorhold export clicks@monday clicks/ --tables parquet",
      "  tensorhold export words/rows words.parquet",
      "  tensorhold export bert bert.pt --archive s3://backups/models --name epoch-1",
      "  tensorhold export bert-q8 bert-q8.onnx --template model.onnx"
    })
final class ExportCommand implements Callable<Integer> {
  /** Names of the tensors that transformers ties to its embeddings by itself. */
  private static final Pattern HEAD =
      Pattern.compile(
          ".*(embed|wte|lm_head|proj_out|predictions).*|(.*\\.)?(shared|decoder|output\\w*)\\.(weight|bias)");

  private static final Pattern UNTIED = Pattern.compile("\"tie_word_embeddings\"\\s*:\\s*false");

  @Mixin private Globals globals = new Globals();

  @Parameters(
      index = "0",
      paramLabel = "MODEL[@VERSION]",
      description = "The model, or MODEL/TABLE.")
  private String name = "";

  @Parameters(
      index = "1",
      paramLabel = "FILE",
      description =
          "The file to write, or a folder: one that is there, or a name with / at its end.")
  private String target = "";

  private Path file = Path.of("");

  @Option(names = "--template", description = "The .onnx file whose graph is filled.")
  private @Nullable Path template;

  @Option(
      names = "--shard-size",
      paramLabel = "SIZE",
      description =
          "Write a folder of safetensors files of at most so many bytes, and their index: 5GB.")
  private @Nullable String shardSize;

  @Option(
      names = "--rename",
      paramLabel = "REGEX=TEXT",
      description = "Replace what matches in every name, as load does; may be repeated.")
  private List<String> rename = List.of();

  @Option(
      names = "--tables",
      paramLabel = "FORMAT",
      description = "Format of the files of tables: safetensors (default) or parquet.")
  private String tables = "safetensors";

  @Mixin private ArchivedModelOptions archived = new ArchivedModelOptions();

  @Override
  public Integer call() throws Exception {
    CliFailure.requireName("what to write", target);
    if (target.contains("://")) {
      throw new CliFailure(
          "what to write: value=\"%s\" allowed=a file or folder of this host".formatted(target));
    }
    file = Path.of(target); // which drops a slash at the end
    if (!tables.equals("safetensors") && !tables.equals("parquet")) {
      throw new CliFailure("--tables: value=%s allowed=safetensors, parquet".formatted(tables));
    }
    boolean onnx = file.toString().endsWith(".onnx");
    if (onnx != (template != null)) {
      throw new CliFailure(
          onnx
              ? "an .onnx file needs --template ORIGINAL.onnx: the store keeps tensors, not graphs"
              : "--template goes with a file that ends in .onnx");
    }
    if (onnx && shardSize != null) {
      throw new CliFailure("--shard-size goes with a folder");
    }
    if (onnx && !rename.isEmpty()) {
      throw new CliFailure("--rename: an .onnx file has the names of its template");
    }
    List<Rename> renames = rename.stream().map(Rename::parse).toList();
    if (archived.given()) {
      try (Archive archive = archived.open()) {
        String checkpoint = archived.checkpoint(archive);
        ArchivedModelOptions.Found found = archived.find(archive, checkpoint, name);
        export(found, renames);
        noteOtherMain(archive, checkpoint, found.named().at());
      }
    } else {
      try (TensorholdClient client = globals.connect()) {
        export(client, TensorAt.of(client, name), renames);
      }
    }
    return 0;
  }

  private void export(TensorholdClient client, TensorAt part, List<Rename> renames)
      throws IOException {
    if (part.isTable()) {
      tableCommand(part).write(part.at().model(), part.at().reader(client, Duration.ZERO));
      return;
    } else if (part.name() != null) {
      throw new CliFailure(
          "of a model, all or a table is exported: tensorhold pull %s --out FILE"
              .formatted(Output.shellWord(name)));
    }
    ModelAt named = part.at().fixed(client); // one version, if a tag is moved
    ConcurrentLoadCheck loads = ConcurrentLoadCheck.begin(client, named);
    double seconds = write(loads.source(), renames, loads::requireNone);
    loads.noteEarlierMain();
    report(named.model(), seconds);
  }

  private void export(ArchivedModelOptions.Found found, List<Rename> renames) throws IOException {
    TensorAt part = found.named();
    ModelHandle model = part.at().model();
    if (part.name() == null) {
      report(model, write(found.source(), renames, () -> {}));
      return;
    }
    Table table = model.table(part.requireName());
    if (KeyTexts.of(table) != null) { // they are looked up by key, which only servers can do
      throw new CliFailure(
          "%s keeps the texts of its keys: export all of %s to a folder, or restore it first"
              .formatted(table.name(), model.name()));
    }
    tableCommand(part).write(new TableExport(found.source(), table, false));
  }

  private static void noteOtherMain(Archive archive, String checkpoint, ModelAt named)
      throws IOException {
    if (named.version() == null) {
      archive
          .differingMain(checkpoint, named.label())
          .ifPresent(
              main ->
                  Output.error(
                      "this is the state that was saved; main is %s, which differs: %s@main has that"
                          .formatted(main, named.label())));
    }
  }

  private ExportTableCommand tableCommand(TensorAt table) {
    return new ExportTableCommand(globals, table.at().label(), table.requireName(), file);
  }

  /**
   * Writes a whole model; returns the seconds that it took.
   *
   * @param whenRead may still fail the export, before any file is replaced
   */
  private double write(ModelSource source, List<Rename> renames, Runnable whenRead)
      throws IOException {
    ModelHandle model = source.model();
    ModelExporter.requireFolder(model, file);
    long most = shardSize == null ? 0 : Math.max(1, ByteSize.of("--shard-size", shardSize).bytes());
    boolean toFolder = target.endsWith("/") || most > 0 || !model.tables().isEmpty();
    if (toFolder && template == null) {
      if (Files.isRegularFile(file)) {
        throw new CliFailure(file + " is a file, and this export writes a folder: name another");
      }
      if (target.matches(ModelExporter.FILES)) {
        Output.error(
            "--shard-size makes %s a folder of safetensors files: leave it out for one file"
                .formatted(file));
      }
      Files.createDirectories(file);
    }
    try (Progress progress = new Progress("export " + name, ModelExporter.bytes(model))) {
      if (template != null) {
        fill(template, source, progress, whenRead);
      } else {
        new ModelExporter(source, progress::add, renames, whenRead).write(file, most, "." + tables);
      }
      return progress.seconds();
    }
  }

  private void report(ModelHandle model, double seconds) throws IOException {
    if (model.attachments().containsKey(GgufExport.ENTRIES)
        && (Files.isDirectory(file) || !file.toString().endsWith(".gguf"))) {
      Output.error(
          "left out: the entries of GGUF, such as architecture and tokenizer: export to a .gguf"
              + " file to keep them");
    }
    ForeignFiles.warnings(file, name, model.attachments().keySet()).forEach(Output::error);
    warnOfAliases(model);
    long size = Files.isDirectory(file) ? folderBytes(model) : Files.size(file);
    globals
        .output()
        .print(
            Map.of("name", name, "file", file.toString(), "bytes", size, "seconds", seconds),
            () ->
                Output.line(
                    "%s: %s%s, %s in %.1f s",
                    file,
                    Output.few(model.tensors().size(), "tensor"),
                    Output.more(model.tables().size(), "table", "tables"),
                    Output.bytes(size),
                    seconds));
  }

  /** An alias is metadata, which transformers does not read: it fills the tensor at random. */
  private void warnOfAliases(ModelHandle model) throws IOException {
    Path config = file.resolve("config.json");
    if (model.aliases().isEmpty()
        || !model.attachments().containsKey("config.json")
        || !Files.isRegularFile(config)) {
      return;
    }
    boolean untied = UNTIED.matcher(Files.readString(config, StandardCharsets.ISO_8859_1)).find();
    List<String> lost =
        model.aliases().keySet().stream()
            .filter(one -> untied || !HEAD.matcher(one).matches())
            .toList();
    if (!lost.isEmpty()) {
      Output.error(
          "transformers may not find %s, such as %s, which config.json does not tie: export to a .pt file, or load over HTTP"
              .formatted(Output.few(lost.size(), "shared tensor"), lost.getFirst()));
    }
  }

  private long folderBytes(ModelHandle model) throws IOException {
    long bytes = ModelExporter.bytes(model);
    Set<String> own = FolderExport.files(model, true);
    for (Map.Entry<String, Parameter> attachment : model.attachments().entrySet()) {
      if (own.contains(attachment.getKey()) && Files.exists(file.resolve(attachment.getKey()))) {
        bytes += attachment.getValue().bytes();
      }
    }
    for (String table : ModelTables.names(model, "." + tables).values()) {
      bytes += Files.size(file.resolve(table));
    }
    return bytes;
  }

  private void fill(Path graph, ModelSource source, Progress progress, Runnable whenRead)
      throws IOException {
    ModelHandle model = source.model();
    Set<String> names =
        model.parameters().stream().map(Parameter::name).collect(Collectors.toSet());
    names.addAll(model.aliases().keySet());
    try (OnnxTemplate onnx = OnnxTemplate.open(graph, names::contains)) {
      for (TensorEntry wanted : onnx.tensors()) {
        if (wanted.bytes() > 0 && names.contains(wanted.name())) {
          requireFitting(model.parameter(wanted.name()), wanted);
        }
      }
      onnx.fill(
          (tensor, offset, target) -> {
            int count = target.remaining();
            Parameter stored = model.parameter(tensor);
            source.read(stored, Codec.nativeOf(stored.dtype()), offset, target);
            progress.add(count);
          },
          file,
          whenRead);
    }
  }

  /** Whether two shapes have the same dimensions in another order, apart from those of 1. */
  static boolean isTransposed(Shape one, Shape other) {
    long[] first = Arrays.stream(one.dims()).filter(dim -> dim != 1).toArray();
    long[] second = Arrays.stream(other.dims()).filter(dim -> dim != 1).toArray();
    boolean inOrder = Arrays.equals(first, second);
    Arrays.sort(first);
    Arrays.sort(second);
    return !inOrder && Arrays.equals(first, second);
  }

  /** Refuses a tensor whose bytes would mean other values in the template. A reshape does not. */
  private static void requireFitting(Parameter stored, TensorEntry wanted) {
    if (stored.dtype() != wanted.dtype()
        || stored.elements() != wanted.shape().elements()
        || isTransposed(stored.shape(), wanted.shape())) {
      throw new CliFailure(
          "%s is %s%s in the model, and %s%s in the template: name a template with the model's dtypes and shapes"
              .formatted(
                  wanted.name(), stored.dtype(), stored.shape(), wanted.dtype(), wanted.shape()));
    }
  }
}
