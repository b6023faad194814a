package io.tensorhold.client.checkpoint;

import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** One safetensors file, or the files of an index as one checkpoint. */
final class SafetensorsCheckpoint implements Checkpoint {
  private final Closeable files;
  private final TensorTable tensors;
  private final List<TensorAlias> aliases;
  private final Map<String, String> metadata;

  private SafetensorsCheckpoint(
      Path path, Closeable files, TensorTable tensors, Map<String, String> metadata)
      throws CheckpointException {
    Map<String, String> text = new LinkedHashMap<>(metadata);
    this.files = files;
    this.tensors = tensors;
    this.aliases = SafetensorsAliases.take(path, text, tensors);
    this.metadata = Collections.unmodifiableMap(text);
  }

  static SafetensorsCheckpoint open(Path path) throws IOException {
    OpenFile file = OpenFile.open(path);
    try {
      SafetensorsHeader header = SafetensorsHeader.parse(file, HeapBudget.ofHeap(path));
      TensorTable tensors = new TensorTable(path);
      addAll(tensors, file, header);
      return new SafetensorsCheckpoint(path, file, tensors, header.metadata());
    } catch (Throwable e) {
      file.close();
      throw e;
    }
  }

  /**
   * Opens files as one checkpoint, which then owns them.
   *
   * @param path what messages name
   * @param index if one names the files: it must have each tensor in its file
   */
  static SafetensorsCheckpoint openAll(
      Path path,
      ReferencedFiles files,
      Iterable<String> names,
      @Nullable SafetensorsIndex index,
      HeapBudget heap)
      throws IOException {
    try {
      TensorTable tensors = new TensorTable(path);
      Map<String, String> metadata = new LinkedHashMap<>();
      for (String name : names) {
        OpenFile file = files.open(name);
        SafetensorsHeader header = SafetensorsHeader.parse(file, heap);
        if (index != null) {
          for (SafetensorsHeader.Located tensor : header.tensors()) {
            index.checkNamed(path, name, tensor.entry().name());
          }
        }
        addAll(tensors, file, header);
        header.metadata().forEach(metadata::putIfAbsent);
      }
      if (index != null) {
        index.checkAllFound(path, tensors);
        metadata.putAll(index.metadata());
      }
      return new SafetensorsCheckpoint(path, files, tensors, metadata);
    } catch (Throwable e) {
      files.close();
      throw e;
    }
  }

  private static void addAll(TensorTable tensors, OpenFile file, SafetensorsHeader header)
      throws CheckpointException {
    for (SafetensorsHeader.Located t : header.tensors()) {
      tensors.add(t.entry(), new TensorData.Plain(file, header.dataStart() + t.begin()));
    }
  }

  @Override
  public String format() {
    return "safetensors";
  }

  @Override
  public List<TensorEntry> tensors() {
    return tensors.entries();
  }

  @Override
  public List<TensorAlias> aliases() {
    return aliases;
  }

  @Override
  public Map<String, String> metadata() {
    return metadata;
  }

  @Override
  public void read(TensorEntry tensor, long byteOffset, ByteBuffer dst) throws IOException {
    tensors.read(tensor, byteOffset, dst);
  }

  @Override
  public void close() throws IOException {
    files.close();
  }
}
