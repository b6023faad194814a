package io.tensorhold.cli;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import io.tensorhold.client.KeyTexts;
import io.tensorhold.client.Table;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.TensorEntry;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.BufferedInputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.IntBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.zip.CRC32;
import java.util.zip.ZipEntry;
import java.util.zip.ZipException;
import java.util.zip.ZipFile;
import org.jspecify.annotations.Nullable;

/**
 * The arrays {@code keys} and {@code values} of a file of NumPy's {@code savez} or {@code
 * savez_compressed}. Keys may be texts. Arrays are read from their first row to their last.
 */
final class NpzTable implements Checkpoint {
  private static final String SUFFIX = ".npy";
  private static final int MAGIC_BYTES = 8;
  private static final int MOST_HEADER_BYTES = 1 << 16;
  private static final int PIECE_BYTES = 1 << 16;
  private static final int TEXT_UNIT_BYTES = 4;
  private static final int MOST_TEXT = 1 << 16;
  private static final Pattern DTYPE = Pattern.compile("'descr': *'([<>|=]?)([a-zA-Z])(\\d{1,9})'");
  private static final Pattern SHAPE = Pattern.compile("'shape': *\\(([0-9, ]*)\\)");
  private static final Map<String, DType> DTYPES =
      Map.ofEntries(
          Map.entry("i1", DType.I8),
          Map.entry("u1", DType.U8),
          Map.entry("i2", DType.I16),
          Map.entry("u2", DType.U16),
          Map.entry("i4", DType.I32),
          Map.entry("u4", DType.U32),
          Map.entry("i8", DType.I64),
          Map.entry("u8", DType.U64),
          Map.entry("f2", DType.F16),
          Map.entry("f4", DType.F32),
          Map.entry("f8", DType.F64));

  private final Path file;
  private final ZipFile zip;
  private final Map<String, Array> arrays = new HashMap<>();
  private final List<TensorEntry> tensors = new ArrayList<>();

  /** An array that is being read. */
  private static final class Array {
    final ZipEntry entry;
    final long start;

    /** Characters of each text; 0 for numbers. */
    final int text;

    @Nullable InputStream in;
    long at;

    Array(ZipEntry entry, long start, int text) {
      this.entry = entry;
      this.start = start;
      this.text = text;
    }
  }

  private NpzTable(Path file, ZipFile zip, String keys) throws IOException {
    this.file = file;
    this.zip = zip;
    for (String name : List.of(TableFile.KEYS, TableFile.VALUES)) {
      String called = name.equals(TableFile.KEYS) ? keys : name;
      ZipEntry entry = zip.getEntry(called + SUFFIX);
      if (entry == null) {
        String there = String.join(", ", zip.stream().limit(9).map(ZipEntry::getName).toList());
        throw new CheckpointException(
            file,
            "has no array %s, but %s: write it with np.savez(file, keys=…, values=…), or name that of the keys with --key"
                .formatted(called, quote(there)));
      }
      add(name, entry);
    }
  }

  /** Opens a file whose keys are in the array of a name. */
  static NpzTable open(Path path, String keys) throws IOException {
    if (!Files.exists(path)) {
      throw new CheckpointException(path, "no such file");
    }
    try {
      ZipFile zip = new ZipFile(path.toFile());
      try {
        return new NpzTable(path, zip, keys);
      } catch (Throwable e) {
        zip.close();
        throw e;
      }
    } catch (EOFException | ZipException e) {
      throw new CheckpointException(
          path, "can't be read as NumPy's .npz: fetch it again (" + e.getMessage() + ")", e);
    }
  }

  private void add(String name, ZipEntry entry) throws IOException {
    try (InputStream in = zip.getInputStream(entry)) {
      byte[] magic = in.readNBytes(MAGIC_BYTES);
      boolean isArray = magic.length == MAGIC_BYTES && magic[0] == (byte) 0x93 && magic[1] == 'N';
      int lengthBytes = isArray && magic[6] == 1 ? 2 : 4;
      byte[] size = Arrays.copyOf(in.readNBytes(lengthBytes), 4);
      int length = ByteBuffer.wrap(size).order(ByteOrder.LITTLE_ENDIAN).getInt();
      if (!isArray || length < 0 || length > MOST_HEADER_BYTES) {
        throw bad(name, "is no array of NumPy: save it with np.savez");
      }
      String header = new String(in.readNBytes(length), StandardCharsets.ISO_8859_1);
      Matcher dtype = DTYPE.matcher(header);
      Matcher shape = SHAPE.matcher(header);
      if (!dtype.find() || !shape.find()) {
        throw bad(
            name,
            "is of a dtype that is not read: save it as integers, floats or texts; it is "
                + quote(header.strip()));
      }
      long[] dims =
          Arrays.stream(shape.group(1).split(",", -1))
              .map(String::strip)
              .filter(dim -> !dim.isEmpty())
              .mapToLong(Long::parseLong)
              .toArray();
      boolean text = dtype.group(2).equals("U") && name.equals(TableFile.KEYS);
      int width = Integer.parseInt(dtype.group(3));
      DType known = text ? DType.I64 : DTYPES.get(dtype.group(2) + width);
      if (known == null
          || dtype.group(1).equals(">")
          || (text && (width == 0 || width > MOST_TEXT))) {
        throw bad(
            name,
            "is of the dtype "
                + dtype.group()
                + ", which is not read: save it as little-endian integers, floats or texts");
      }
      if (header.contains("'fortran_order': True") && dims.length > 1) {
        throw bad(name, "is in Fortran's order: write np.ascontiguousarray of it");
      }
      Shape checked = Shape.of(dims);
      long packed = Math.min(entry.getCompressedSize(), Files.size(file));
      if (entry.getSize() / BinaryVectors.MOST_PACKED > packed) {
        throw bad(name, "has " + entry.getSize() + " bytes in " + packed + ": fetch it again");
      }
      long start = (long) MAGIC_BYTES + lengthBytes + length;
      long elementBytes = text ? (long) TEXT_UNIT_BYTES * width : known.bytes(1);
      if (Math.multiplyExact(checked.elements(), elementBytes) != entry.getSize() - start) {
        throw bad(
            name,
            "of shape " + checked + " has " + (entry.getSize() - start) + " bytes: fetch it again");
      }
      requireIntact(name, entry);
      arrays.put(name, new Array(entry, start, text ? width : 0));
      tensors.add(new TensorEntry(name, known, checked, known.bytes(checked.elements())));
      if (text) { // the same array, read once more
        Shape texts = Shape.of(checked.elements(), KeyTexts.DIM);
        arrays.put(TableFile.TEXTS, new Array(entry, start, width));
        tensors.add(
            new TensorEntry(TableFile.TEXTS, DType.F32, texts, DType.F32.bytes(texts.elements())));
      }
    } catch (ArithmeticException | IllegalArgumentException e) {
      throw bad(
          name, "has a shape that no array can have: fetch it again (" + e.getMessage() + ")");
    }
  }

  /** Compares an array's checksum, which {@link ZipFile} does not. */
  private void requireIntact(String name, ZipEntry entry) throws IOException {
    CRC32 crc = new CRC32();
    byte[] piece = new byte[PIECE_BYTES];
    try (InputStream in = zip.getInputStream(entry)) {
      long left = entry.getSize();
      for (int n = in.read(piece); n >= 0 && left > 0; n = in.read(piece)) {
        crc.update(piece, 0, n);
        left -= n;
      }
    }
    if (crc.getValue() != entry.getCrc()) {
      throw bad(
          name,
          "is damaged: fetch it again (CRC-32: value=%08x expected=%08x)"
              .formatted(crc.getValue(), entry.getCrc()));
    }
  }

  private CheckpointException bad(String name, String problem) {
    return new CheckpointException(file, "array " + name + " " + problem);
  }

  @Override
  public String format() {
    return "npz";
  }

  @Override
  public List<TensorEntry> tensors() {
    return List.copyOf(tensors);
  }

  @Override
  public Map<String, String> metadata() {
    return Map.of();
  }

  @Override
  public synchronized void read(TensorEntry tensor, long byteOffset, ByteBuffer dst)
      throws IOException {
    try {
      readArray(tensor, byteOffset, dst);
    } catch (EOFException | ZipException e) {
      throw bad(tensor.name(), "is damaged: fetch it again (" + e.getMessage() + ")");
    }
  }

  private void readArray(TensorEntry tensor, long byteOffset, ByteBuffer dst) throws IOException {
    Array array = arrays.get(tensor.name());
    if (array == null) {
      throw new IllegalArgumentException("no array " + tensor.name());
    }
    long textBytes = (long) TEXT_UNIT_BYTES * array.text;
    boolean hashed = tensor.name().equals(TableFile.KEYS);
    int rowBytes = hashed ? Long.BYTES : Float.BYTES * KeyTexts.DIM;
    long from = array.text == 0 ? byteOffset : byteOffset / rowBytes * textBytes;
    if (array.in == null || array.at > from) {
      close(array);
      array.in = new BufferedInputStream(zip.getInputStream(array.entry), PIECE_BYTES);
      array.in.skipNBytes(array.start);
      array.at = 0;
    }
    array.in.skipNBytes(from - array.at);
    array.at = from;
    if (array.text == 0) {
      dst.put(bytes(array, dst.remaining()));
      return;
    }
    ByteBuffer rows = dst.order(ByteOrder.LITTLE_ENDIAN);
    while (rows.hasRemaining()) {
      String text = text(bytes(array, (int) textBytes));
      if (hashed) {
        rows.putLong(Table.key(text));
        continue;
      }
      float[] row = new float[KeyTexts.DIM];
      KeyTexts.encode(text, row, 0);
      for (float value : row) {
        rows.putFloat(value);
      }
    }
  }

  /** Decodes code points that are padded with zeros. The charset UTF-32 drops a leading U+FEFF. */
  private static String text(byte[] padded) {
    IntBuffer points = ByteBuffer.wrap(padded).order(ByteOrder.LITTLE_ENDIAN).asIntBuffer();
    while (points.hasRemaining() && points.get(points.limit() - 1) == 0) {
      points.limit(points.limit() - 1);
    }
    StringBuilder text = new StringBuilder();
    while (points.hasRemaining()) {
      int point = points.get();
      text.appendCodePoint(Character.isValidCodePoint(point) ? point : 0xfffd);
    }
    return text.toString();
  }

  private static byte[] bytes(Array array, int count) throws IOException {
    byte[] bytes = java.util.Objects.requireNonNull(array.in).readNBytes(count);
    array.at += bytes.length;
    if (bytes.length < count) {
      throw new EOFException("an array is cut short");
    }
    return bytes;
  }

  private static void close(Array array) throws IOException {
    if (array.in != null) {
      array.in.close();
      array.in = null;
    }
  }

  @Override
  public synchronized void close() throws IOException {
    zip.close();
  }
}
