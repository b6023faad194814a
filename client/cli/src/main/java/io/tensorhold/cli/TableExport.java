package io.tensorhold.cli;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.ModelSource;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.checkpoint.CheckpointWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.BiConsumer;
import org.jspecify.annotations.Nullable;

/**
 * Writes the rows of a table to a file. How many there are is known when all have come, and the
 * file's header says it, so the rows wait in a file beside it, which is removed at the end. Memory
 * is bounded, whatever the size of the table.
 */
final class TableExport {
  private static final int CHUNK_BYTES = 4 << 20;

  private final ModelSource source;
  private final Table table;
  private final boolean withState;
  private final int weightBytes;
  private @Nullable TableScan changes;
  private @Nullable TableVersion since;
  private @Nullable BiConsumer<long[], float[]> texts;
  private long rows;
  private long evicted;
  private int wholeBytes;

  /** An export of all rows. */
  TableExport(ModelSource source, Table table, boolean withState) {
    this.source = source;
    this.table = table;
    this.withState = withState;
    this.weightBytes = Math.toIntExact(table.rowBytes(table.codec()));
    this.wholeBytes = STEP_BYTES + weightBytes;
  }

  private static final int STEP_BYTES = 4;

  /** A run of bytes of each spooled row that becomes a tensor, decoded if need be. */
  private record Column(
      String name, DType dtype, int elements, int at, int bytes, boolean decoded) {
    TensorSpec spec(long rows) {
      Shape shape = elements == 1 ? Shape.of(rows) : Shape.of(rows, elements);
      return new TensorSpec(name, dtype, shape);
    }

    int outBytes() {
      return Math.toIntExact(dtype.bytes(elements));
    }
  }

  /** Has the file hold only what has changed since a version. */
  TableExport since(Reader reader, TableVersion version) {
    since = version;
    changes = reader.changes(table, version);
    return this;
  }

  /** Has the file hold the texts of the keys, too, if the table keeps them. */
  TableExport withTexts(Reader reader) {
    Table kept = KeyTexts.of(table);
    texts = kept == null ? null : (keys, rows) -> reader.pullWrittenRows(kept, keys, rows).join();
    return this;
  }

  private @Nullable TableVersion scan(TableScan.Whole sink) {
    if (changes == null) {
      return source.scanWhole(table, sink);
    }
    changes.whole(sink);
    return changes.version();
  }

  /** Writes the file; gives the number of rows. */
  long write(Path target) throws IOException {
    TableFile.warnOfName(target);
    Path folder = target.toAbsolutePath().getParent();
    if (folder == null || !Files.isDirectory(folder)) {
      throw new CliFailure("there is no folder to write %s in".formatted(target));
    }
    if (since != null && TableFile.format(target).isPresent()) {
      throw new CliFailure("changes have rows and evicted keys: write them to a .safetensors file");
    }
    Path spool = Files.createTempFile(folder, "." + target.getFileName() + ".", ".rows");
    try (FileChannel rowsFile =
            FileChannel.open(
                spool,
                StandardOpenOption.READ,
                StandardOpenOption.WRITE,
                StandardOpenOption.DELETE_ON_CLOSE);
        KeySpool gone = new KeySpool(folder)) {
      TableVersion reached =
          scan(
              new TableScan.Whole() {
                @Override
                public void rows(long[] keys, MemorySegment whole) {
                  spool(rowsFile, keys, whole);
                }

                @Override
                public void evicted(long[] keys) {
                  gone.add(keys);
                }
              });
      evicted = gone.keys();
      List<Column> columns = columns(target);
      List<TensorSpec> specs = new ArrayList<>();
      columns.forEach(column -> specs.add(column.spec(rows)));
      if (since != null) {
        specs.add(new TensorSpec(TableFile.EVICTED, DType.I64, Shape.of(evicted)));
      }
      if (texts != null) {
        specs.add(new TensorSpec(TableFile.TEXTS, DType.F32, Shape.of(rows, KeyTexts.DIM)));
      }
      try (CheckpointWriter writer =
          TableFile.create(target, specs, TableFile.metadata(table, since, reached))) {
        fill(rowsFile, writer, columns);
        gone.copyTo(writer, TableFile.EVICTED);
        writer.finish();
      }
    } catch (UncheckedIOException e) {
      throw e.getCause();
    } finally {
      Files.deleteIfExists(spool);
    }
    return rows;
  }

  /** Keys of evicted rows that the file has. */
  long evicted() {
    return evicted;
  }

  private void spool(FileChannel file, long[] keys, MemorySegment whole) {
    wholeBytes = Math.toIntExact(whole.byteSize() / keys.length);
    int record = Long.BYTES + wholeBytes;
    ByteBuffer out = ByteBuffer.allocate(record * keys.length).order(ByteOrder.LITTLE_ENDIAN);
    for (int i = 0; i < keys.length; i++) {
      out.putLong(keys[i]);
      out.put(whole.asSlice((long) i * wholeBytes, wholeBytes).asByteBuffer());
    }
    out.flip();
    try {
      while (out.hasRemaining()) {
        file.write(out);
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
    rows += keys.length;
  }

  private List<Column> columns(Path target) {
    List<Column> columns = new ArrayList<>();
    columns.add(new Column(TableFile.KEYS, DType.I64, 1, 0, Long.BYTES, false));
    int weights = Long.BYTES + STEP_BYTES;
    boolean plain =
        TableFile.format(target).isPresent()
            ? table.codec() == Codec.F32
            : TableFile.plain(table.codec());
    columns.add(
        new Column(
            TableFile.VALUES,
            plain ? TableFile.dtype(table.codec()) : DType.F32,
            table.dim(),
            weights,
            weightBytes,
            !plain));
    if (withState) {
      columns.add(new Column(TableFile.STEPS, DType.U32, 1, Long.BYTES, STEP_BYTES, false));
      if (!plain) {
        columns.add(
            new Column(TableFile.STORED, DType.U8, weightBytes, weights, weightBytes, false));
      }
      int stateBytes = wholeBytes - STEP_BYTES - weightBytes;
      if (stateBytes > 0) {
        columns.add(
            new Column(
                TableFile.STATE, DType.U8, stateBytes, weights + weightBytes, stateBytes, false));
      }
    }
    return columns;
  }

  /** Reads the rows again, some at a time, and writes each column's part of them. */
  private void fill(FileChannel file, CheckpointWriter writer, List<Column> columns)
      throws IOException {
    int record = Long.BYTES + wholeBytes;
    int most = Math.max(1, CHUNK_BYTES / Math.max(record, 4 * table.dim()));
    ByteBuffer some = ByteBuffer.allocateDirect(most * record);
    int widest = columns.stream().mapToInt(Column::outBytes).max().orElse(1);
    ByteBuffer out = ByteBuffer.allocateDirect(most * widest);
    for (long done = 0; done < rows; ) {
      int count = (int) Math.min(most, rows - done);
      some.clear().limit(count * record);
      for (long at = done * record; some.hasRemaining(); ) {
        int read = file.read(some, at);
        if (read < 0) {
          throw new IOException("the rows that were set aside are cut short");
        }
        at += read;
      }
      for (Column column : columns) {
        copy(column, some, record, count, out.clear());
        writer.write(column.name(), done * column.outBytes(), out.flip());
      }
      if (texts != null) {
        writeTexts(texts, writer, some, count, done);
      }
      done += count;
    }
  }

  private void writeTexts(
      BiConsumer<long[], float[]> of,
      CheckpointWriter writer,
      ByteBuffer rowsBytes,
      int count,
      long done)
      throws IOException {
    ByteBuffer records = rowsBytes.duplicate().clear().order(ByteOrder.LITTLE_ENDIAN);
    long[] keys = new long[count];
    Arrays.setAll(keys, i -> records.getLong(i * (Long.BYTES + wholeBytes)));
    float[] values = new float[count * KeyTexts.DIM];
    of.accept(keys, values);
    ByteBuffer out =
        ByteBuffer.allocateDirect(Float.BYTES * values.length).order(ByteOrder.LITTLE_ENDIAN);
    out.asFloatBuffer().put(values);
    writer.write(TableFile.TEXTS, done * KeyTexts.DIM * Float.BYTES, out);
  }

  private void copy(Column column, ByteBuffer rowsBytes, int record, int count, ByteBuffer out) {
    MemorySegment from = MemorySegment.ofBuffer(rowsBytes.clear());
    MemorySegment to = MemorySegment.ofBuffer(out);
    int outBytes = column.outBytes();
    for (int i = 0; i < count; i++) {
      long at = (long) i * record + column.at();
      if (column.decoded()) {
        Codec codec = table.codec();
        codec.decode(Kernels.best(), from, at, to, (long) i * outBytes, table.dim());
      } else {
        MemorySegment.copy(from, at, to, (long) i * outBytes, outBytes);
      }
    }
    out.position(count * outBytes);
  }
}
