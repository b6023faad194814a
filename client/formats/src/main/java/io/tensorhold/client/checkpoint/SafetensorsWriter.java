package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import io.tensorhold.client.checkpoint.SafetensorsLayout.Extent;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;

/**
 * A safetensors file being written, tensor bytes in any order and in pieces of any size.
 *
 * <p>The file appears under its name when {@link #finish} has put it on disk whole; closed without,
 * it leaves nothing behind.
 *
 * <p>Safe for use by several threads.
 */
public final class SafetensorsWriter implements CheckpointWriter {
  private final NewFile file;
  private final Path target;
  private final SafetensorsLayout layout;
  private final Map<String, Extent> extents = new HashMap<>();

  /** What was written: runs of the file's bytes, begin to end, merged where they touch. */
  private final TreeMap<Long, Long> written = new TreeMap<>();

  private SafetensorsWriter(NewFile file, Path target, SafetensorsLayout layout) {
    this.file = file;
    this.target = target;
    this.layout = layout;
    layout.extents().forEach(extent -> extents.put(extent.spec().name(), extent));
  }

  /**
   * Starts a file with the tensors it will have.
   *
   * @param metadata text for the header's {@code __metadata__}; empty for none
   * @throws CheckpointException if a name is there twice or reserved, sizes overflow, the header
   *     would exceed 100,000,000 bytes, or the target cannot be a file
   */
  public static SafetensorsWriter create(
      Path target, List<TensorSpec> tensors, Map<String, String> metadata) throws IOException {
    SafetensorsLayout layout = SafetensorsLayout.of(target, tensors, metadata);
    NewFile file = NewFile.create(target);
    try {
      SafetensorsWriter writer = new SafetensorsWriter(file, target, layout);
      ByteBuffer header = layout.header();
      writer.markWritten(0, header.remaining());
      file.write(0, header);
      return writer;
    } catch (Throwable e) {
      file.close();
      throw e;
    }
  }

  /**
   * The same with aliases, which have no bytes: the metadata says what they are.
   *
   * @param tensors all of them, aliases too
   */
  public static SafetensorsWriter create(
      Path target,
      List<TensorSpec> tensors,
      List<TensorAlias> aliases,
      Map<String, String> metadata)
      throws IOException {
    return create(target, owned(tensors, aliases), withAliases(tensors, aliases, metadata));
  }

  static List<TensorSpec> owned(List<TensorSpec> tensors, List<TensorAlias> aliases) {
    Set<String> names = aliases.stream().map(TensorAlias::name).collect(Collectors.toSet());
    return tensors.stream().filter(tensor -> !names.contains(tensor.name())).toList();
  }

  static Map<String, String> withAliases(
      List<TensorSpec> tensors, List<TensorAlias> aliases, Map<String, String> metadata) {
    Map<String, Shape> shapes =
        tensors.stream().collect(Collectors.toMap(TensorSpec::name, TensorSpec::shape));
    return SafetensorsAliases.write(metadata, aliases, shapes);
  }

  /** As {@link CheckpointWriter#write}, in any order; the same bytes may be written again. */
  @Override
  public void write(String tensor, long byteOffset, ByteBuffer data) throws IOException {
    Extent extent = extents.get(tensor);
    if (extent == null) {
      throw new IllegalArgumentException("no tensor " + quote(tensor) + " in " + target);
    }
    int length = data.remaining();
    if (byteOffset < 0 || length > extent.bytes() - byteOffset) {
      throw new IllegalArgumentException(
          "bytes ["
              + byteOffset
              + ", +"
              + length
              + ") of "
              + quote(tensor)
              + ", which has "
              + extent.bytes());
    }
    long begin = extent.begin() + byteOffset;
    file.write(begin, data);
    if (length > 0) {
      markWritten(begin, begin + length);
    }
  }

  private synchronized void markWritten(long begin, long end) {
    long from = begin;
    long to = end;
    Map.Entry<Long, Long> before = written.floorEntry(from);
    if (before != null && before.getValue() >= from) {
      from = before.getKey();
      to = Math.max(to, before.getValue());
    }
    Map<Long, Long> touched = written.subMap(from, true, to, true);
    for (long touchedEnd : touched.values()) {
      to = Math.max(to, touchedEnd);
    }
    touched.clear();
    written.put(from, to);
  }

  @Override
  public void finish() throws IOException {
    prepare();
    file.commit();
  }

  /** Puts all bytes on disk, so that {@link #finish} has little left that can fail. */
  public void prepare() throws IOException {
    long first = firstUnwritten();
    if (first < layout.bytes()) {
      for (Extent e : extents.values()) {
        if (first >= e.begin() && first < e.begin() + e.bytes()) {
          throw new IllegalStateException(
              "byte " + (first - e.begin()) + " of " + quote(e.spec().name()) + " was not written");
        }
      }
    }
    file.force();
  }

  private synchronized long firstUnwritten() {
    Long end = written.get(0L);
    return end == null ? 0 : end;
  }

  @Override
  public void close() throws IOException {
    file.close();
  }
}
