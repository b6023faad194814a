package io.tensorhold.cli;

import static org.assertj.core.api.Assertions.assertThat;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.management.ThreadMXBean;
import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.TensorEntry;
import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.MessageDigest;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.List;
import java.util.Random;
import java.util.TreeMap;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.TestFactory;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/**
 * Tables as people have them: what import-table takes of each file. {@code
 * src/test/saved/tables/expected.json} has the SHA-256 of keys and values in the order of the keys,
 * or what the message names that refuses the file; where it has both, either is right. {@code
 * -Dtensorhold.saved-tables=FOLDER} adds the files that {@code src/test/python/saved_tables.py
 * FOLDER} has the formats' own libraries write.
 */
class SavedTablesTest {
  private static final int MILLI = 1_000_000;
  private static final Path SAVED = Path.of("src/test/saved/tables");
  private static final String MORE = System.getProperty("tensorhold.saved-tables", "");
  private static final int AT_ONCE = 99;

  /** What tells people how to go on. */
  private static final Pattern WAY_ON =
      Pattern.compile(
          "(save|fetch|use|decompress|extract|write|correct|leave|convert|name|export|load|give|is this)\\b|allowed");

  @TestFactory
  Stream<DynamicTest> isReadWholeOrRefusedByName() throws IOException {
    return MORE.isEmpty() ? tests(SAVED) : Stream.concat(tests(SAVED), tests(Path.of(MORE)));
  }

  private static Stream<DynamicTest> tests(Path folder) throws IOException {
    JsonNode expected = new ObjectMapper().readTree(folder.resolve("expected.json").toFile());
    return expected.properties().stream()
        .map(
            file ->
                DynamicTest.dynamicTest(
                    file.getKey(), () -> check(folder.resolve(file.getKey()), file.getValue())));
  }

  /**
   * Good files, damaged at random: each is read, or refused in words, within a second of processor
   * time and without allocating more than 8 times its size and what the reader always takes. {@code
   * -Dtensorhold.fuzz=1000000} makes so many of each kind.
   */
  @ParameterizedTest
  @CsvSource({
    "text, .*(txt|vec|csv|tsv|gz), 1",
    "word2vec, .*bin.*, 1",
    "npz, .*npz, 1",
    "parquet, .*parquet, 4"
  })
  @Tag("long")
  void damagedFilesAreRefusedInWords(String kind, String names, int fixedMiB) throws IOException {
    Random random = new Random(27);
    List<Path> files = new ArrayList<>();
    for (Path folder : List.of(SAVED, Path.of("../parquet/src/test/resources"))) {
      try (Stream<Path> all = Files.list(folder)) {
        all.filter(one -> one.toString().matches(names) && one.toFile().length() < 1 << 16)
            .sorted()
            .forEach(files::add);
      }
    }
    for (Path file : files) {
      read(file); // classes are loaded before anything is measured
    }
    ThreadMXBean threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
    Path memory = Path.of("/dev/shm");
    Path folder = Files.createTempDirectory(Files.isWritable(memory) ? memory : SAVED, "fuzz");
    long slowest = 0;
    long most = 0;
    int inputs = Integer.getInteger("tensorhold.fuzz", kind.equals("parquet") ? 1000 : 4000);
    for (int i = 0; i < inputs; i++) {
      Path file = files.get(i % files.size());
      byte[] bytes = Files.readAllBytes(file);
      for (int left = random.nextInt(4); left >= 0 && bytes.length > 0; left--) {
        bytes = damaged(bytes, random);
      }
      Path damaged = Files.write(folder.resolve(file.getFileName().toString()), bytes);
      long start = threads.getCurrentThreadCpuTime();
      long taken;
      int times = 0;
      do { // once more if it was the first to need some classes
        long allocated = threads.getCurrentThreadAllocatedBytes() + 8L * bytes.length;
        try {
          read(damaged);
        } catch (RuntimeException | Error e) {
          throw new AssertionError("%s: input %d, %s".formatted(kind, i, damaged), e);
        }
        taken = threads.getCurrentThreadAllocatedBytes() - allocated;
      } while (taken >= (long) fixedMiB << 20 && ++times < 2);
      long millis = (threads.getCurrentThreadCpuTime() - start) / MILLI;
      assertThat(millis).as("%s: ms for input %d, %s", kind, i, damaged).isLessThan(1000);
      assertThat(taken).as("%s: input %d, %s", kind, i, damaged).isLessThan((long) fixedMiB << 20);
      slowest = Math.max(slowest, millis);
      most = Math.max(most, taken);
      Files.delete(damaged);
    }
    Files.delete(folder);
    System.out.printf(
        "fuzz %s: %d inputs, the slowest took %d ms, allocated at most %d KiB and 8 times the size%n",
        kind, inputs, slowest, most >> 10);
  }

  private static byte[] damaged(byte[] file, Random random) {
    int at = random.nextInt(file.length);
    int end = Math.min(file.length, at + 1 + random.nextInt(16));
    switch (random.nextInt(6)) {
      case 0 -> {
        return Arrays.copyOf(file, at);
      }
      case 1 -> {
        byte[] longer = Arrays.copyOf(file, file.length + end - at); // some bytes twice
        System.arraycopy(file, at, longer, end, file.length - at);
        return longer;
      }
      case 2 ->
          Arrays.fill(file, at, Math.min(end, at + 4), (byte) (random.nextBoolean() ? -1 : 0));
      case 3 -> file[at] ^= (byte) (1 << random.nextInt(8));
      default -> file[at] = (byte) random.nextInt();
    }
    return file;
  }

  private static void read(Path file) throws IOException {
    try (Checkpoint table = TableFile.open(file)) {
      TableRows read = new TableRows(table);
      for (long from = 0; from < read.count(); from += AT_ONCE) {
        int count = (int) Math.min(AT_ONCE, read.count() - from);
        read.keys(from, count);
        read.values(from, count);
      }
    } catch (CheckpointException refusal) {
      assertThat(refusal.getMessage())
          .hasSizeLessThan(2000)
          .contains(String.valueOf(file.getFileName()))
          .containsPattern(WAY_ON);
    } catch (BadTable refusal) {
      assertThat(refusal.of(file).getMessage()).hasSizeLessThan(2000).containsPattern(WAY_ON);
    }
  }

  private static void check(Path file, JsonNode expected) throws Exception {
    TreeMap<Long, float[]> rows = new TreeMap<>();
    try (Checkpoint table = TableFile.open(file)) {
      TableRows read = new TableRows(table);
      for (long from = 0; from < read.count(); from += AT_ONCE) {
        int count = (int) Math.min(AT_ONCE, read.count() - from);
        long[] keys = read.keys(from, count);
        float[] values = read.values(from, count);
        int dim = values.length / count;
        checkTexts(table, keys, from);
        for (int i = 0; i < count; i++) {
          rows.put(keys[i], Arrays.copyOfRange(values, i * dim, (i + 1) * dim));
        }
      }
    } catch (CheckpointException refusal) {
      assertThat(expected.has("message")).as("refused: %s", refusal.getMessage()).isTrue();
      assertThat(refusal.getMessage()).containsIgnoringCase(expected.get("message").asText());
      return;
    }
    assertThat(expected.has("tensors")).as("it was read: %d rows", rows.size()).isTrue();
    ByteBuffer keys = ByteBuffer.allocate(1 << 18).order(ByteOrder.LITTLE_ENDIAN);
    ByteBuffer values = ByteBuffer.allocate(1 << 18).order(ByteOrder.LITTLE_ENDIAN);
    rows.forEach(
        (key, row) -> {
          keys.putLong(key);
          for (float value : row) {
            values.putFloat(value);
          }
        });
    assertThat(hash(keys))
        .as("keys %s", rows.keySet().stream().limit(9).toList())
        .isEqualTo(right(expected, "keys"));
    assertThat(hash(values)).as("values").isEqualTo(right(expected, "values"));
  }

  /** Keys that are hashes come with their texts. */
  private static void checkTexts(Checkpoint table, long[] keys, long from) throws IOException {
    List<TensorEntry> texts =
        table.tensors().stream().filter(one -> one.name().equals(TableFile.TEXTS)).toList();
    if (texts.isEmpty()) {
      assertThat(Arrays.stream(keys)).allMatch(key -> Math.abs(key) < 1L << 40);
      return;
    }
    float[] rows = new float[keys.length * KeyTexts.DIM];
    ByteBuffer bytes =
        ByteBuffer.allocate(Float.BYTES * rows.length).order(ByteOrder.LITTLE_ENDIAN);
    table.read(texts.getFirst(), from * Float.BYTES * KeyTexts.DIM, bytes);
    bytes.flip().order(ByteOrder.LITTLE_ENDIAN).asFloatBuffer().get(rows);
    for (int i = 0; i < keys.length; i++) {
      assertThat(Table.key(String.valueOf(KeyTexts.decode(rows, i * KeyTexts.DIM))))
          .isEqualTo(keys[i]);
    }
  }

  private static String right(JsonNode expected, String tensor) {
    return expected.get("tensors").get(tensor).get("sha256").asText();
  }

  private static String hash(ByteBuffer written) throws Exception {
    MessageDigest hash = MessageDigest.getInstance("SHA-256");
    hash.update(written.flip());
    return HexFormat.of().formatHex(hash.digest());
  }
}
