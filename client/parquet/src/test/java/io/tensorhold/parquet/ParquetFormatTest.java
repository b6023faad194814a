package io.tensorhold.parquet;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import com.sun.management.ThreadMXBean;
import dev.hardwood.InputFile;
import dev.hardwood.reader.ParquetFileReader;
import dev.hardwood.reader.RowReader;
import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.CheckpointWriter;
import io.tensorhold.client.checkpoint.ColumnFormat;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Random;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Files of ours, which another library reads, and files of others. */
class ParquetFormatTest {
  private static final Path FILES = Path.of("src/test/resources");
  private static final int ROWS = 40_000;
  private static final int DIM = 16;

  /** That reading a damaged file of some kilobytes may take. */
  private static final long MOST_BYTES = 8 << 20;

  @TempDir private Path folder;

  private static ColumnFormat format(Path file) {
    return ColumnFormat.of(file).orElseThrow();
  }

  private static ByteBuffer read(Checkpoint file, String name, long from, int bytes)
      throws IOException {
    TensorEntry tensor =
        file.tensors().stream().filter(one -> one.name().equals(name)).findFirst().orElseThrow();
    int count = bytes < 0 ? Math.toIntExact(tensor.bytes()) : bytes;
    ByteBuffer all = ByteBuffer.allocate(count).order(ByteOrder.LITTLE_ENDIAN);
    file.read(tensor, from, all);
    return all.flip();
  }

  private Path written() throws IOException {
    Path file = folder.resolve("rows.parquet");
    List<TensorSpec> columns =
        List.of(
            new TensorSpec("keys", DType.I64, Shape.of(ROWS)),
            new TensorSpec("values", DType.F32, Shape.of(ROWS, DIM)),
            new TensorSpec("steps", DType.U32, Shape.of(ROWS)),
            new TensorSpec("state", DType.U8, Shape.of(ROWS, 3)));
    try (CheckpointWriter writer = format(file).create(file, columns, Map.of("spec", "text"))) {
      for (int from = 0; from < ROWS; from += 15_000) {
        int count = Math.min(15_000, ROWS - from);
        ByteBuffer keys = ByteBuffer.allocate(8 * count).order(ByteOrder.LITTLE_ENDIAN);
        ByteBuffer values = ByteBuffer.allocate(4 * DIM * count).order(ByteOrder.LITTLE_ENDIAN);
        ByteBuffer steps = ByteBuffer.allocate(4 * count).order(ByteOrder.LITTLE_ENDIAN);
        ByteBuffer state = ByteBuffer.allocate(3 * count);
        for (int row = from; row < from + count; row++) {
          keys.putLong(-row);
          steps.putInt(-1 - row);
          state.put((byte) row).put((byte) 1).put((byte) -1);
          for (int i = 0; i < DIM; i++) {
            values.putFloat(value(row, i));
          }
        }
        writer.write("keys", 8L * from, keys.flip());
        writer.write("values", 4L * DIM * from, values.flip());
        writer.write("steps", 4L * from, steps.flip());
        writer.write("state", 3L * from, state.flip());
      }
      writer.finish();
    }
    return file;
  }

  private static float value(int row, int i) {
    return row + i / 16f;
  }

  @Test
  void anotherLibraryReadsWhatWasWritten() throws IOException {
    Path file = written();
    int rows = 0;
    try (ParquetFileReader reader = ParquetFileReader.open(InputFile.of(file));
        RowReader row = reader.rowReader()) {
      assertThat(reader.getFileMetaData().keyValueMetadata()).containsEntry("spec", "text");
      for (; row.hasNext(); rows++) {
        row.next();
        assertThat(row.getLong("keys")).isEqualTo(-rows);
        float[] values = Objects.requireNonNull(row.getList("values")).floats().toArray();
        assertThat(values).hasSize(DIM);
        assertThat(values[DIM - 1]).isEqualTo(value(rows, DIM - 1));
      }
    }
    assertThat(rows).isEqualTo(ROWS);
    try (Stream<Path> left = Files.list(folder)) {
      assertThat(left).containsExactly(file);
    }
  }

  @Test
  void tensorsAreReadInPiecesForwardsAndBackwards() throws IOException {
    Path file = written();
    try (Checkpoint columns = format(file).open(file)) {
      assertThat(columns.metadata()).containsEntry("spec", "text");
      assertThat(columns.tensors().stream().map(TensorEntry::shape))
          .containsExactly(Shape.of(ROWS), Shape.of(ROWS, DIM), Shape.of(ROWS), Shape.of(ROWS, 3));
      for (int row : new int[] {0, 30_000, 30_001, 39_999, 5}) {
        assertThat(read(columns, "keys", 8L * row, 8).getLong()).isEqualTo(-row);
        assertThat(read(columns, "steps", 4L * row, 4).getInt()).isEqualTo(-1 - row);
        assertThat(read(columns, "state", 3L * row, 2).getShort())
            .isEqualTo((short) ((row & 255) | 256));
        assertThat(read(columns, "values", 4L * (DIM * row + 3), 4).getFloat())
            .isEqualTo(value(row, 3));
      }
    }
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "texts-snappy",
        "int32-zstd",
        "gzip",
        "lz4",
        "lz4-hadoop",
        "lz4-bare",
        "deltas",
        "texts-deltas"
      })
  void filesOfOtherWritersAreRead(String name) throws IOException {
    Path file = FILES.resolve(name + ".parquet");
    try (Checkpoint columns = format(file).open(file)) {
      ByteBuffer keys = read(columns, "keys", 0, -1);
      ByteBuffer values = read(columns, "values", 0, -1);
      for (int row = 0; row < 300; row++) {
        long key = name.startsWith("texts") ? Table.key("word " + row) : row;
        assertThat(keys.getLong()).isEqualTo(key);
        for (int i = 0; i < 8; i++) {
          assertThat(values.getFloat()).isEqualTo(row + i / 8f);
        }
      }
      assertThat(values.hasRemaining()).isFalse();
    }
  }

  @Test
  void anUnfinishedFileLeavesNothing() throws IOException {
    Path file = folder.resolve("rows.parquet");
    List<TensorSpec> columns = List.of(new TensorSpec("keys", DType.I64, Shape.of(2)));
    try (CheckpointWriter writer = format(file).create(file, columns, Map.of())) {
      writer.write("keys", 0, ByteBuffer.allocate(8));
      assertThatThrownBy(writer::finish).hasMessage("1 of 2 rows were written");
    }
    try (Stream<Path> left = Files.list(folder)) {
      assertThat(left).isEmpty();
    }
  }

  /** As nightly exports do of which one takes longer than a day. */
  @Test
  @Tag("long")
  void eachOfTwoExportsToOneFileIsWhole() throws IOException {
    Path file = folder.resolve("rows.parquet");
    List<TensorSpec> columns = List.of(new TensorSpec("keys", DType.I64, Shape.of(1)));
    try (CheckpointWriter first = format(file).create(file, columns, Map.of());
        CheckpointWriter second = format(file).create(file, columns, Map.of())) {
      int number = 1;
      for (CheckpointWriter writer : List.of(first, second)) {
        writer.write("keys", 0, ByteBuffer.allocate(8).put((byte) number).rewind());
        writer.finish();
        try (Checkpoint read = format(file).open(file)) {
          assertThat(read(read, "keys", 0, -1).getLong()).isEqualTo(number++);
        }
      }
    }
  }

  /** Columns of four bytes each, in the schema alone, would become gigabytes. */
  @Test
  void footerThatWouldFillTheHeapIsRefusedBeforeItIsParsed() throws IOException {
    int columns = (int) (Runtime.getRuntime().maxMemory() / 400);
    ByteBuffer file = ByteBuffer.allocate(4 * columns + 24).order(ByteOrder.LITTLE_ENDIAN);
    file.put("PAR1".getBytes(StandardCharsets.US_ASCII)).put(new byte[] {0x15, 2, 0x19, -4});
    int count = columns;
    for (; count > 127; count >>>= 7) {
      file.put((byte) (count | 128));
    }
    file.put((byte) count);
    for (int i = 0; i < columns; i++) {
      file.put(new byte[] {0x48, 1, 'c', 0});
    }
    file.put((byte) 0).putInt(file.position() - 4);
    file.put("PAR1".getBytes(StandardCharsets.US_ASCII));
    Path wide = folder.resolve("wide.parquet");
    Files.write(wide, Arrays.copyOf(file.array(), file.position()));
    assertThat(catchThrowable(() -> format(wide).open(wide)))
        .isInstanceOf(CheckpointException.class)
        .hasMessageContaining("half of this process's heap");
  }

  /** Whatever is changed in a file, it is read or refused, and nothing else happens. */
  @Test
  @Tag("long")
  void damagedFilesAreRefused() throws IOException {
    long seed = System.nanoTime();
    Random random = new Random(seed);
    Path damaged = folder.resolve("damaged.parquet");
    int refused = 0;
    for (String name : new String[] {"texts-snappy", "int32-zstd", "gzip"}) {
      byte[] whole = Files.readAllBytes(FILES.resolve(name + ".parquet"));
      for (int i = 0; i < 70; i++) {
        byte[] bytes = whole.clone();
        for (int j = random.nextInt(4); j >= 0; j--) {
          // The second half has the footer, which says where everything is.
          int at = random.nextInt(random.nextBoolean() ? bytes.length : bytes.length / 2);
          bytes[bytes.length - 1 - at] = (byte) random.nextInt(256);
        }
        Files.write(damaged, bytes);
        Throwable thrown = catchThrowable(() -> readAll(damaged));
        if (thrown != null) {
          assertThat(thrown).as("seed %d", seed).isInstanceOf(CheckpointException.class);
          refused++;
        }
      }
    }
    assertThat(refused).isGreaterThan(20);
  }

  private static void readAll(Path file) throws IOException {
    try (Checkpoint columns = format(file).open(file)) {
      for (TensorEntry tensor : columns.tensors()) {
        if (tensor.bytes() < 1 << 20) {
          read(columns, tensor.name(), 0, -1);
        }
      }
    }
  }

  /** As texts, runs, levels and dictionaries have them; Parquet's library believes them. */
  @ParameterizedTest
  @ValueSource(strings = {"booleans", "deltas"})
  @Tag("long")
  void largeNumbersAnywhereInAFileTakeNoMemory(String name) throws IOException {
    ThreadMXBean threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    byte[] whole = Files.readAllBytes(FILES.resolve(name + ".parquet"));
    Path damaged = folder.resolve("damaged.parquet");
    for (String number : new String[] {"feffff3f", "ffffff07"}) { // even and odd varints
      byte[] large = HexFormat.of().parseHex(number);
      for (int at = 4; at < whole.length - 12; at++) { // between the magic bytes
        byte[] bytes = whole.clone();
        System.arraycopy(large, 0, bytes, at, large.length);
        Files.write(damaged, bytes);
        long taken = Long.MAX_VALUE;
        for (int times = 0; taken >= MOST_BYTES && times < 2; times++) { // the first loads classes
          long before = threads.getCurrentThreadAllocatedBytes();
          Throwable thrown = catchThrowable(() -> readAll(damaged));
          taken = threads.getCurrentThreadAllocatedBytes() - before;
          if (thrown != null) {
            assertThat(thrown).isInstanceOf(CheckpointException.class);
          }
        }
        assertThat(taken).as("%s at byte %d", number, at).isLessThan(MOST_BYTES);
      }
    }
  }
}
