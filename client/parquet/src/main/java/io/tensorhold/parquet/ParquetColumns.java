package io.tensorhold.parquet;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;
import static java.util.stream.Collectors.joining;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.EnumSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.parquet.ParquetReadOptions;
import org.apache.parquet.column.ColumnDescriptor;
import org.apache.parquet.conf.PlainParquetConfiguration;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.parquet.hadoop.metadata.BlockMetaData;
import org.apache.parquet.hadoop.metadata.ColumnChunkMetaData;
import org.apache.parquet.hadoop.metadata.CompressionCodecName;
import org.apache.parquet.hadoop.metadata.ParquetMetadata;
import org.apache.parquet.io.LocalInputFile;
import org.apache.parquet.schema.LogicalTypeAnnotation;
import org.apache.parquet.schema.LogicalTypeAnnotation.DecimalLogicalTypeAnnotation;
import org.apache.parquet.schema.MessageType;
import org.apache.parquet.schema.PrimitiveType;
import org.apache.parquet.schema.Type;
import org.jspecify.annotations.Nullable;

/**
 * The columns of a Parquet file as tensors, [n] or, of lists that are all of one length, [n, dim].
 * Columns of other types are left out. Of a table, only the columns that make its rows are taken.
 */
final class ParquetColumns implements Checkpoint {
  private static final Set<CompressionCodecName> READ =
      EnumSet.complementOf(EnumSet.of(CompressionCodecName.BROTLI, CompressionCodecName.LZO));

  private static final String KEYS = "keys";

  /** Metadata that every export of a table has. */
  private static final String EXPORTED = "tensorhold.version";

  /** Characters of a reason. */
  private static final int REASON = 300;

  private final Path file;
  private final List<TensorEntry> tensors = new ArrayList<>();
  private final Map<String, Source> sources = new HashMap<>();
  private final Map<String, ColumnCursor> cursors = new HashMap<>();
  private final Map<String, String> metadata;

  private record Source(ColumnDescriptor column, ColumnKind kind, int elements) {}

  private ParquetColumns(Path file, ParquetMetadata footer, @Nullable String keys)
      throws IOException {
    this.file = file;
    this.metadata = Collections.unmodifiableMap(footer.getFileMetaData().getKeyValueMetaData());
    long rows = 0;
    for (BlockMetaData group : footer.getBlocks()) {
      rows = Math.addExact(rows, group.getRowCount());
    }
    MessageType schema = footer.getFileMetaData().getSchema();
    if (keys != null && !keys.equals(KEYS) && !schema.containsField(keys)) {
      String there =
          schema.getFields().stream().map(Type::getName).limit(20).collect(joining(", "));
      throw new CheckpointException(
          file, "has no column %s: name one of %s".formatted(quote(keys), quote(there)));
    }
    ColumnDescriptor texts = null;
    for (ColumnDescriptor column : schema.getColumns()) {
      String own = column.getPath()[0];
      boolean ofKeys = own.equals(keys == null ? KEYS : keys);
      PrimitiveType type = column.getPrimitiveType();
      ColumnKind kind = ofKeys ? ofKeys(type, keys != null) : ColumnKind.of(type);
      if (kind == null || column.getMaxRepetitionLevel() > 1) {
        continue;
      }
      if (!ofKeys && own.equals(ColumnKind.TEXTS) && isTexts(column, kind)) {
        requireReadable(footer, column);
        texts = column;
      } else if (ofKeys || keys == null || isOfRows(column, kind)) {
        requireReadable(footer, column);
        add(ofKeys ? KEYS : own, column, kind, rows, values(footer, column));
      }
    }
    Source keyed = sources.get(KEYS);
    if (keyed != null && isTexts(keyed.column, keyed.kind)) {
      texts = keyed.column;
    } else if (texts != null && keys != null && !areTextsOf(keyed, texts, rows)) {
      texts = null;
    }
    if (texts != null && !sources.containsKey(ColumnKind.TEXTS)) {
      add(ColumnKind.TEXTS, texts, ColumnKind.READABLE, rows, false, 1);
    }
  }

  private static boolean isSingle(ColumnDescriptor column) {
    return column.getPath().length == 1 && column.getMaxRepetitionLevel() == 0;
  }

  private static boolean isTexts(ColumnDescriptor column, ColumnKind kind) {
    return kind == ColumnKind.TEXT && isSingle(column);
  }

  /** Whether a column has the values of a table, or optimizer state in the types of an export. */
  private static boolean isOfRows(ColumnDescriptor column, ColumnKind kind) {
    return switch (column.getPath()[0]) {
      case "values" -> true;
      case "steps" -> kind == ColumnKind.U32 && isSingle(column);
      case "stored", "state" -> kind == ColumnKind.BYTES && isSingle(column);
      default -> false;
    };
  }

  /**
   * Whether keys are the hashes of a column's texts. An export says so by its metadata, which
   * pandas drops; then the first text that is neither empty nor cut short decides.
   */
  private boolean areTextsOf(@Nullable Source keys, ColumnDescriptor texts, long rows)
      throws IOException {
    if (keys == null || keys.kind != ColumnKind.I64 || !isSingle(keys.column)) {
      return false;
    }
    if (metadata.containsKey(EXPORTED)) {
      return true;
    }
    ByteBuffer bytes =
        ByteBuffer.allocate(Float.BYTES * KeyTexts.DIM).order(ByteOrder.LITTLE_ENDIAN);
    float[] encoded = new float[KeyTexts.DIM];
    try (ColumnCursor ofTexts = new ColumnCursor(file, texts, ColumnKind.READABLE, KeyTexts.DIM);
        ColumnCursor ofKeys = new ColumnCursor(file, keys.column, keys.kind, 1)) {
      for (long row = 0; row < rows; row++) {
        ofTexts.read(row * bytes.capacity(), bytes.clear());
        bytes.flip().asFloatBuffer().get(encoded);
        String text = KeyTexts.decode(encoded, 0);
        if (text != null && !text.endsWith("…")) {
          ofKeys.read(row * Long.BYTES, bytes.clear().limit(Long.BYTES));
          return bytes.getLong(0) == Table.key(text);
        }
      }
    }
    return false;
  }

  /**
   * The kind of a column of keys; null if it is left out.
   *
   * @param needed whether the file is read as a table, which can't leave it out
   */
  private @Nullable ColumnKind ofKeys(PrimitiveType type, boolean needed)
      throws CheckpointException {
    LogicalTypeAnnotation logical = type.getLogicalTypeAnnotation();
    ColumnKind kind =
        type.getPrimitiveTypeName() == PrimitiveType.PrimitiveTypeName.DOUBLE
            ? ColumnKind.F64
            : ColumnKind.of(type);
    // These are stored as integers that are some powers of ten larger.
    boolean scaled =
        logical instanceof DecimalLogicalTypeAnnotation decimal && decimal.getScale() != 0;
    if (scaled || (needed && kind == null)) {
      throw new CheckpointException(
          file,
          "column keys: value=%s allowed=integers, floats, texts: convert it"
              .formatted(logical == null ? type.getPrimitiveTypeName() : logical));
    }
    return kind;
  }

  /**
   * Opens a file.
   *
   * @param keys of a table, the column that is to be called keys; null: all columns are taken
   */
  static ParquetColumns open(Path file, @Nullable String keys) throws IOException {
    if (!Files.exists(file)) {
      throw new CheckpointException(file, "no such file");
    }
    try {
      FooterSize.check(file);
      try (ParquetFileReader reader = reader(file)) {
        ParquetMetadata footer = reader.getFooter();
        checkExtents(file, footer);
        return new ParquetColumns(file, footer, keys);
      }
    } catch (CheckpointException e) {
      throw e;
    } catch (IOException | RuntimeException e) {
      throw damaged(file, e);
    }
  }

  static ParquetFileReader reader(Path file) throws IOException {
    return ParquetFileReader.open(
        new LocalInputFile(file),
        ParquetReadOptions.builder(new PlainParquetConfiguration())
            .withAllocator(new BoundedAllocator())
            .withCodecFactory(new Codecs())
            .usePageChecksumVerification(true)
            .build());
  }

  static CheckpointException damaged(Path file, Exception why) {
    return new CheckpointException(
        file,
        "can't be read as Parquet: fetch it again, or write it anew (%s)".formatted(brief(why)),
        why);
  }

  /** What a failure says, without the whole footer that the library adds to some. */
  private static String brief(Exception why) {
    String text = why.getMessage() == null ? "it is damaged" : why.getMessage();
    return text.length() <= REASON ? text : text.substring(0, REASON) + "…";
  }

  /** What the footer says of the file's size is believed no further than the file is long. */
  private static void checkExtents(Path file, ParquetMetadata footer) throws IOException {
    long size = Files.size(file);
    for (BlockMetaData group : footer.getBlocks()) {
      if (group.getRowCount() == 0) {
        continue; // its columns begin nowhere, and are not read
      }
      for (ColumnChunkMetaData chunk : group.getColumns()) {
        long begin = chunk.getStartingPos();
        if (begin < 4 || chunk.getTotalSize() < 0 || chunk.getTotalSize() > size - begin) {
          throw new CheckpointException(
              file,
              "column %s: begin=%d bytes=%d file=%d: fetch it again"
                  .formatted(chunk.getPath(), begin, chunk.getTotalSize(), size));
        }
      }
    }
  }

  /** Refuses a column whose compression is not read. */
  private void requireReadable(ParquetMetadata footer, ColumnDescriptor column)
      throws CheckpointException {
    for (BlockMetaData group : footer.getBlocks()) {
      for (ColumnChunkMetaData chunk : group.getColumns()) {
        if (group.getRowCount() > 0 && isOf(chunk, column) && !READ.contains(chunk.getCodec())) {
          throw new CheckpointException(
              file,
              "column %s is compressed with %s, which is not read: write it with zstd or snappy"
                  .formatted(chunk.getPath(), chunk.getCodec()));
        }
      }
    }
  }

  private static boolean isOf(ColumnChunkMetaData chunk, ColumnDescriptor column) {
    return List.of(chunk.getPath().toArray()).equals(List.of(column.getPath()));
  }

  private static long values(ParquetMetadata footer, ColumnDescriptor column) {
    long values = 0;
    for (BlockMetaData group : footer.getBlocks()) {
      for (ColumnChunkMetaData chunk : group.getColumns()) {
        if (isOf(chunk, column)) {
          values = Math.addExact(values, chunk.getValueCount());
        }
      }
    }
    return values;
  }

  private void add(String name, ColumnDescriptor column, ColumnKind kind, long rows, long values)
      throws IOException {
    boolean list = column.getMaxRepetitionLevel() == 1;
    long elements = list ? values / Math.max(1, rows) : 1;
    if (elements * rows != values) {
      throw new CheckpointException(
          file,
          "column %s: value=%d values of %d rows: give each row as many"
              .formatted(name, values, rows));
    }
    add(name, column, kind, rows, list, elements);
  }

  private void add(
      String name, ColumnDescriptor column, ColumnKind kind, long rows, boolean list, long elements)
      throws IOException {
    int width =
        switch (kind) {
          case BYTES -> column.getPrimitiveType().getTypeLength();
          case READABLE -> KeyTexts.DIM;
          default -> Math.toIntExact(elements);
        };
    Shape shape = list || kind.isWide() ? Shape.of(rows, width) : Shape.of(rows);
    tensors.add(new TensorEntry(name, kind.dtype(), shape, kind.dtype().bytes(rows * width)));
    if (sources.put(name, new Source(column, kind, width)) != null) {
      throw new CheckpointException(
          file, "column %s has several parts: write it as one list".formatted(name));
    }
  }

  @Override
  public String format() {
    return "parquet";
  }

  @Override
  public List<TensorEntry> tensors() {
    return List.copyOf(tensors);
  }

  @Override
  public Map<String, String> metadata() {
    return metadata;
  }

  /** Going on where the last read of a tensor ended is fast; going back begins anew. */
  @Override
  public synchronized void read(TensorEntry tensor, long byteOffset, ByteBuffer dst)
      throws IOException {
    Source source = sources.get(tensor.name());
    if (source == null || byteOffset < 0 || dst.remaining() > tensor.bytes() - byteOffset) {
      throw new IllegalArgumentException(
          "bytes [%d, +%d) of column %s".formatted(byteOffset, dst.remaining(), tensor.name()));
    }
    try {
      ColumnCursor cursor = cursors.get(tensor.name());
      if (cursor == null || cursor.position() > byteOffset) {
        if (cursor != null) {
          cursor.close();
        }
        cursor = new ColumnCursor(file, source.column, source.kind, source.elements);
        cursors.put(tensor.name(), cursor);
      }
      cursor.read(byteOffset, dst);
    } catch (CheckpointException e) {
      throw e;
    } catch (IOException | RuntimeException e) {
      throw damaged(file, e);
    }
  }

  @Override
  public synchronized void close() throws IOException {
    for (ColumnCursor cursor : cursors.values()) {
      cursor.close();
    }
    cursors.clear();
  }
}
