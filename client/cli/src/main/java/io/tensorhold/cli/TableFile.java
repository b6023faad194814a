package io.tensorhold.cli;

import com.google.protobuf.InvalidProtocolBufferException;
import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.CheckpointWriter;
import io.tensorhold.client.checkpoint.ColumnFormat;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import java.io.IOException;
import java.nio.file.Path;
import java.util.Base64;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import org.jspecify.annotations.Nullable;

/**
 * How a table lies in a safetensors file, or a file of columns such as Parquet: n rows in any
 * order, as tensors of n rows each.
 *
 * <pre>
 * keys     I64 [n]
 * values   [n, dim] in the table's stored dtype if that is F32, F16 or BF16, else decoded to F32;
 *          in files of columns always F32
 * steps    U32 [n]      with state: optimizer steps
 * stored   U8 [n, W]    with state, if values were decoded: the weights as they are stored
 * state    U8 [n, S]    with state, if S is not 0: the optimizer state as it is stored
 * texts    F32 [n, 21]  if the table keeps the texts of its keys: see {@link KeyTexts}
 * evicted  I64 [m]      of a file of changes: keys of rows that are gone
 * </pre>
 *
 * The metadata {@value #SPEC} is a ModelSpec of the model with this table alone, as base64, from
 * which the table is created anew; its initializer says the seed, so that rows that were never
 * written are the same. {@value #VERSION} is how far the file has come with the table's changes,
 * and {@value #SINCE} the version of the file before, if it has changes alone.
 */
final class TableFile {
  static final String KEYS = "keys";
  static final String VALUES = "values";
  static final String STEPS = "steps";
  static final String STORED = "stored";
  static final String STATE = "state";
  static final String TEXTS = "texts";
  static final String EVICTED = "evicted";
  static final String SPEC = "tensorhold.table";
  static final String VERSION = "tensorhold.version";
  static final String SINCE = "tensorhold.since";

  private TableFile() {}

  /**
   * Opens a file of a table: as above, as text, or of NumPy's savez.
   *
   * @throws IOException CheckpointException if it is none
   */
  static Checkpoint open(Path file) throws IOException {
    return open(file, KeyColumn.FOUND);
  }

  /** The same, if somebody said which column of a text has the keys, or that they are texts. */
  static Checkpoint open(Path file, KeyColumn keyed) throws IOException {
    Checkpoint table = ofItsKind(file, keyed);
    Boolean said = keyed.texts();
    if (said != null && said != hasTexts(table)) {
      table.close();
      throw new CliFailure(
          "--key-type is for files of text, and %s stores its keys as %s: convert them there"
              .formatted(file, said ? "integers" : "texts"));
    }
    return table;
  }

  /** Whether the keys of a file are hashes of texts that it has. */
  static boolean hasTexts(Checkpoint file) {
    return file.tensors().stream().anyMatch(one -> one.name().equals(TEXTS));
  }

  /** Where a file has its keys, in words. */
  static String keyColumn(Checkpoint file, KeyColumn keyed) {
    String name = file instanceof StreamedTable text ? text.keyName() : nameOf(keyed);
    return name == null ? "the first column" : "the column " + CheckpointException.quote(name);
  }

  private static Checkpoint ofItsKind(Path file, KeyColumn keyed) throws IOException {
    if (TextTable.isNamed(file)) {
      return TextTable.open(file, keyed);
    }
    String name = file.toString().toLowerCase(Locale.ROOT);
    if (isNpz(file)) {
      return NpzTable.open(file, nameOf(keyed));
    }
    Optional<ColumnFormat> columns = format(file);
    if (columns.isPresent()) {
      return columns.get().open(file, nameOf(keyed));
    }
    if (!nameOf(keyed).equals(KEYS)) {
      throw new CliFailure(
          "--key is for text, .parquet and .npz files: call the tensor keys in %s".formatted(file));
    }
    Checkpoint vectors = name.matches(".*\\.bin(\\.gz)?") ? BinaryVectors.open(file, keyed) : null;
    return vectors == null ? Checkpoint.openFile(file) : vectors;
  }

  private static boolean isNpz(Path file) {
    return file.toString().toLowerCase(Locale.ROOT).endsWith(".npz");
  }

  /** Warns of a name that {@link #open} would take for a format that is only read. */
  static void warnOfName(Path file) {
    if (TextTable.isNamed(file) || isNpz(file)) {
      Output.error(
          "%s is written as safetensors, not as its name says: name a .safetensors or .parquet file"
              .formatted(file));
    }
  }

  private static String nameOf(KeyColumn keyed) {
    return keyed.name() == null ? KEYS : keyed.name();
  }

  /** The format of files of columns that a name says; none: tensors. */
  static Optional<ColumnFormat> format(Path file) {
    Optional<ColumnFormat> format = ColumnFormat.of(file);
    if (format.isEmpty() && file.toString().endsWith(".parquet")) {
      throw new CliFailure("Parquet files need tensorhold-parquet on the class path");
    }
    return format;
  }

  /** Begins a file of these columns, in the format that its name says. */
  static CheckpointWriter create(Path file, List<TensorSpec> columns, Map<String, String> metadata)
      throws IOException {
    Optional<ColumnFormat> format = format(file);
    return format.isPresent()
        ? format.get().create(file, columns, metadata)
        : SafetensorsWriter.create(file, columns, metadata);
  }

  /** What the values' tensor is made of. */
  static DType dtype(Codec codec) {
    return switch (codec) {
      case F16 -> DType.F16;
      case BF16 -> DType.BF16;
      default -> DType.F32;
    };
  }

  /** Whether the values' tensor has the stored bytes. */
  static boolean plain(Codec codec) {
    return codec == Codec.F32 || codec == Codec.F16 || codec == Codec.BF16;
  }

  /** The metadata of a file of a table, or of its changes since a version. */
  static Map<String, String> metadata(
      Table table, @Nullable TableVersion since, @Nullable TableVersion version) {
    String spec = Base64.getEncoder().encodeToString(alone(table).toByteArray());
    if (version == null) { // of an archive, which has no later changes
      return Map.of(SPEC, spec);
    }
    return since == null
        ? Map.of(SPEC, spec, VERSION, version.toString())
        : Map.of(VERSION, version.toString(), SINCE, since.toString());
  }

  /** A model of a table alone, whose rows begin as its do. */
  static ModelSpec alone(Table table) {
    ModelSpec whole = table.model().model().getSpec();
    ParameterSpec.Builder alone = own(table).toBuilder().clearId().clearDims();
    alone.getTableBuilder().getInitializerBuilder().setSeed(seed(table));
    return whole.toBuilder()
        .clearParameters()
        .addParameters(alone)
        .clearAliases()
        .clearFiles()
        .clearMetadata()
        .clearMadeSteps() // of a fork or a restored model
        .build();
  }

  /** A model of one table that keeps whatever rows it is given of its source, and only those. */
  static ModelSpec asCopy(ModelSpec alone) {
    ModelSpec.Builder copy = alone.toBuilder().setDurability(Durability.LOGGED);
    copy.getParametersBuilder(0).getTableBuilder().clearAdmission().clearEviction();
    return copy.setAllowNonfinite(true).build();
  }

  /** The model to create for a file's table; null: the file does not say. */
  static @Nullable ModelSpec spec(Checkpoint file, String name) {
    ModelSpec spec = written(file);
    if (spec == null) {
      return null;
    }
    // Files of earlier releases have the aliases of the whole model.
    ModelSpec.Builder named = spec.toBuilder().setName(name).clearMadeSteps().clearAliases();
    return hasTexts(file)
        ? named.addParameters(KeyTexts.spec(spec.getParameters(0).getName())).build()
        : named.build();
  }

  /** MODEL/TABLE of a file's rows; empty if it does not say. */
  static String origin(Path path) throws IOException {
    try (Checkpoint file = open(path)) {
      ModelSpec spec = written(file);
      return spec == null ? "" : spec.getName() + "/" + spec.getParameters(0).getName();
    }
  }

  private static @Nullable ModelSpec written(Checkpoint file) {
    String written = file.metadata().get(SPEC);
    if (written == null) {
      return null;
    }
    try {
      ModelSpec spec = ModelSpec.parseFrom(Base64.getDecoder().decode(written));
      if (spec.getParametersCount() != 1 || !spec.getParameters(0).hasTable()) {
        throw new BadTable(
            "its metadata %s is of no single table: export it again".formatted(SPEC));
      }
      return spec;
    } catch (IllegalArgumentException | InvalidProtocolBufferException e) {
      throw new BadTable(
          "its metadata %s can't be read: export it again (%s)".formatted(SPEC, e.getMessage()));
    }
  }

  /** A tensor of the file, if it is there and has n rows of so many elements. */
  static @Nullable TensorEntry find(
      Checkpoint file, String name, DType dtype, long rows, long elements) {
    for (TensorEntry tensor : file.tensors()) {
      if (tensor.name().equals(name)) {
        boolean otherRows = tensor.shape().rank() > 1 && tensor.shape().dim(0) != rows;
        if (tensor.dtype() != dtype || tensor.shape().elements() != rows * elements || otherRows) {
          throw new BadTable(
              "tensor %s: value=%s %s expected=%s [%d, %d]: correct it, or create a table that fits"
                  .formatted(name, tensor.dtype(), tensor.shape(), dtype, rows, elements));
        }
        return tensor;
      }
    }
    return null;
  }

  private static ParameterSpec own(Table table) {
    return table.model().model().getSpec().getParametersList().stream()
        .filter(parameter -> parameter.getId() == table.id())
        .findFirst()
        .orElseThrow();
  }

  /** The seed of a table's initializer; by default its id, or that of the base of a fork. */
  static long seed(Table table) {
    long named = table.table().getInitializer().getSeed();
    long base = own(table).getPlacedAs();
    return named != 0 ? named : base != 0 ? base : table.id();
  }
}
