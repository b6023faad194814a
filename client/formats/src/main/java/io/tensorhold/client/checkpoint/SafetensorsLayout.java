package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;

/**
 * What a safetensors file begins with, and where each tensor lies in it.
 *
 * <p>Tensors are ordered as the format's own library orders them: element types of stricter
 * alignment first, then by name; the header is padded with spaces to 8 bytes.
 */
public final class SafetensorsLayout {
  private static final int ALIGNMENT = 8;
  private static final int ENTRY_BYTES = 64;

  /** The order of the reference library, lowest first; written files list it downwards. */
  static final List<DType> REFERENCE_ORDER =
      List.of(
          DType.BOOL,
          DType.F4,
          DType.F6_E2M3,
          DType.F6_E3M2,
          DType.U8,
          DType.I8,
          DType.F8_E5M2,
          DType.F8_E4M3,
          DType.F8_E8M0,
          DType.F8_E4M3FNUZ,
          DType.F8_E5M2FNUZ,
          DType.I16,
          DType.U16,
          DType.F16,
          DType.BF16,
          DType.I32,
          DType.U32,
          DType.F32,
          DType.C64,
          DType.F64,
          DType.I64,
          DType.U64);

  /**
   * A tensor in the file.
   *
   * @param begin where its bytes begin, from the file's first byte on
   */
  public record Extent(TensorSpec spec, long begin, long bytes) {}

  private final ByteBuffer header;
  private final List<Extent> extents;
  private final long bytes;

  private SafetensorsLayout(ByteBuffer header, List<Extent> extents, long bytes) {
    this.header = header;
    this.extents = extents;
    this.bytes = bytes;
  }

  /**
   * Lays a file out.
   *
   * @param target what errors name
   * @param metadata text for the header's {@code __metadata__}; empty for none
   * @throws CheckpointException if a name is there twice or reserved, sizes overflow, or the header
   *     would exceed 100,000,000 bytes
   */
  public static SafetensorsLayout of(
      Path target, List<TensorSpec> tensors, Map<String, String> metadata)
      throws CheckpointException {
    Set<String> names = new HashSet<>();
    List<Extent> data = new ArrayList<>();
    long end = 0;
    for (TensorSpec spec : order(tensors)) {
      if (!names.add(spec.name())) {
        throw new CheckpointException(target, "tensor " + quote(spec.name()) + " is there twice");
      }
      Extent extent = new Extent(spec, end, size(target, spec));
      data.add(extent);
      try {
        end = Math.addExact(end, extent.bytes());
      } catch (ArithmeticException e) {
        throw new CheckpointException(target, "the size of all tensors overflows", e);
      }
    }
    ByteBuffer header = header(target, data, metadata);
    int start = header.remaining();
    return new SafetensorsLayout(
        header,
        data.stream().map(e -> new Extent(e.spec(), start + e.begin(), e.bytes())).toList(),
        start + end);
  }

  /**
   * The layout of a file that exists, which is checked whole.
   *
   * @param metadata takes that of the file, but for keys that it has, and those by which {@link
   *     FolderLayout#of} would give the file another name
   * @throws CheckpointException also if it has what one rank of a distributed job held
   */
  public static SafetensorsLayout read(Path path, Map<String, String> metadata) throws IOException {
    try (OpenFile file = OpenFile.open(path)) {
      SafetensorsHeader parsed = SafetensorsHeader.parse(file, HeapBudget.ofHeap(path));
      String sliced =
          SlicedTensors.problem(
              parsed.metadata(),
              parsed.tensors().stream().map(SafetensorsHeader.Located::entry).toList());
      if (sliced != null) {
        throw new CheckpointException(path, sliced);
      }
      Map<String, String> own = new TreeMap<>(parsed.metadata());
      own.remove(FolderLayout.WEIGHTS);
      own.remove(FolderLayout.ADAPTER_OF);
      own.forEach(metadata::putIfAbsent);
      ByteBuffer header = ByteBuffer.allocate(Math.toIntExact(parsed.dataStart()));
      file.read(0, header);
      List<Extent> extents = new ArrayList<>();
      for (SafetensorsHeader.Located tensor : parsed.tensors()) {
        TensorEntry entry = tensor.entry();
        TensorSpec spec = new TensorSpec(entry.name(), entry.dtype(), entry.shape());
        extents.add(new Extent(spec, parsed.dataStart() + tensor.begin(), entry.bytes()));
      }
      return new SafetensorsLayout(header.clear(), extents, file.size());
    }
  }

  /**
   * The aliases that metadata declares for some tensors, each with its shape.
   *
   * @param path what messages name
   * @param metadata of files or their index; the entries of aliases are removed from it
   * @throws CheckpointException if an alias of a part names nothing, or reaches past its tensor
   */
  public static Map<TensorAlias, Shape> takeAliases(
      Path path, Map<String, String> metadata, List<TensorSpec> tensors)
      throws CheckpointException {
    TensorTable table = new TensorTable(path);
    for (TensorSpec tensor : tensors) {
      table.add(
          new TensorEntry(tensor.name(), tensor.dtype(), tensor.shape(), 0),
          new TensorData.Empty());
    }
    Map<TensorAlias, Shape> aliases = new LinkedHashMap<>();
    for (TensorAlias alias : SafetensorsAliases.take(path, metadata, table)) {
      aliases.put(alias, table.entries().get(tensors.size() + aliases.size()).shape());
    }
    return aliases;
  }

  /** The file's first bytes, up to the first tensor. */
  public ByteBuffer header() {
    return header.asReadOnlyBuffer();
  }

  /** The tensors in the order of the file, one right behind the other. */
  public List<Extent> extents() {
    return extents;
  }

  /** Size of the file. */
  public long bytes() {
    return bytes;
  }

  private static List<TensorSpec> order(List<TensorSpec> tensors) {
    List<TensorSpec> ordered = new ArrayList<>(tensors);
    ordered.sort(
        Comparator.comparingInt((TensorSpec t) -> -REFERENCE_ORDER.indexOf(t.dtype()))
            .thenComparing(
                t -> t.name().getBytes(StandardCharsets.UTF_8), Arrays::compareUnsigned));
    return ordered;
  }

  /** Where a dtype can be exported to that a format lacks. */
  static String to(DType dtype) {
    return REFERENCE_ORDER.contains(dtype)
        ? ".safetensors"
        : dtype.bits() == 0
            ? ".gguf"
            : dtype == DType.C128 ? ".pt" : ".onnx, with the file it came from as --template";
  }

  private static long size(Path target, TensorSpec spec) throws CheckpointException {
    String what = "tensor " + quote(spec.name()) + " ";
    if (spec.name().equals(SafetensorsHeader.METADATA)) {
      throw new CheckpointException(target, what + "has the name that is kept for metadata");
    }
    if (!REFERENCE_ORDER.contains(spec.dtype())) {
      throw new CheckpointException(
          target,
          what
              + "is "
              + spec.dtype()
              + ", which safetensors has not; export to "
              + to(spec.dtype()));
    }
    if (!StrictJson.isWellFormed(spec.name())) {
      throw new CheckpointException(target, what + "has a name that is not valid Unicode");
    }
    try {
      return spec.bytes();
    } catch (ArithmeticException | IllegalArgumentException e) {
      throw new CheckpointException(
          target, what + spec.shape() + " of " + spec.dtype() + ": " + e.getMessage(), e);
    }
  }

  private static ByteBuffer header(Path target, List<Extent> ordered, Map<String, String> metadata)
      throws CheckpointException {
    var out = new ByteArrayOutputStream(ALIGNMENT + ENTRY_BYTES * (ordered.size() + 1));
    out.writeBytes(new byte[SafetensorsHeader.LENGTH_BYTES]);
    try (JsonGenerator json = new JsonFactory().createGenerator(out)) {
      json.writeStartObject();
      if (!metadata.isEmpty()) {
        json.writeObjectFieldStart(SafetensorsHeader.METADATA);
        for (Map.Entry<String, String> e : new TreeMap<>(metadata).entrySet()) {
          json.writeStringField(e.getKey(), e.getValue());
        }
        json.writeEndObject();
      }
      for (Extent t : ordered) {
        json.writeObjectFieldStart(t.spec().name());
        json.writeStringField("dtype", t.spec().dtype().name());
        json.writeFieldName("shape");
        long[] dims = t.spec().shape().dims();
        json.writeArray(dims, 0, dims.length);
        json.writeFieldName("data_offsets");
        json.writeArray(new long[] {t.begin(), t.begin() + t.bytes()}, 0, 2);
        json.writeEndObject();
      }
      json.writeEndObject();
    } catch (IOException e) {
      throw new UncheckedIOException(e); // there is no I/O
    }
    while (out.size() % ALIGNMENT != 0) {
      out.write(' ');
    }
    long length = (long) out.size() - SafetensorsHeader.LENGTH_BYTES;
    if (length > SafetensorsHeader.MAX_HEADER_BYTES) {
      throw new CheckpointException(
          target,
          "the header would have "
              + length
              + " bytes, the format's limit is "
              + SafetensorsHeader.MAX_HEADER_BYTES);
    }
    ByteBuffer bytes = ByteBuffer.wrap(out.toByteArray()).order(ByteOrder.LITTLE_ENDIAN);
    return bytes.putLong(0, length);
  }
}
