package io.tensorhold.client.checkpoint;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.regex.Pattern;

/**
 * Safetensors files of a limited size being written, and their index: {@code
 * model-00001-of-00003.safetensors} and so on beside {@code model.safetensors.index.json}. A tensor
 * that is larger has a file of its own; what fits in one file is {@code model.safetensors} alone.
 *
 * <p>They replace what an earlier export has left in the folder, and nobody reads files of both.
 * The former index and parts are removed before the first new part is there, and the new index
 * comes last. Readers prefer {@code model.safetensors} to an index, so that goes when the new index
 * is there.
 */
public final class ShardedSafetensorsWriter implements CheckpointWriter {
  private final Path folder;
  private final List<SafetensorsWriter> files = new ArrayList<>();
  private final Map<String, SafetensorsWriter> fileOf = new HashMap<>();
  private final Pattern parts;
  private final Path whole;
  private final Path indexFile;
  private final byte[] index;

  private ShardedSafetensorsWriter(Path folder, String weights, byte[] index) {
    this.folder = folder;
    this.parts = Pattern.compile(Pattern.quote(weights) + "-\\d+-of-\\d+\\.safetensors");
    this.whole = folder.resolve(weights + ".safetensors");
    this.indexFile = folder.resolve(weights + SafetensorsIndex.SUFFIX);
    this.index = index;
  }

  /**
   * Starts the files.
   *
   * @param mostBytes of the tensors of a file
   * @param metadata text for each file and the index
   * @throws CheckpointException as {@link SafetensorsWriter#create}, and if there are more than
   *     4096 files
   */
  public static ShardedSafetensorsWriter create(
      Path folder,
      long mostBytes,
      List<TensorSpec> tensors,
      List<TensorAlias> aliases,
      Map<String, String> metadata)
      throws IOException {
    FolderLayout usual = new FolderLayout(FolderLayout.MODEL, metadata);
    return create(folder, mostBytes, tensors, aliases, usual);
  }

  /** The same for files with the names and the metadata of a layout. */
  public static ShardedSafetensorsWriter create(
      Path folder,
      long mostBytes,
      List<TensorSpec> tensors,
      List<TensorAlias> aliases,
      FolderLayout layout)
      throws IOException {
    Map<String, String> metadata = layout.metadata();
    SafetensorsFiles files =
        SafetensorsFiles.divide(
            folder, SafetensorsWriter.owned(tensors, aliases), mostBytes, layout.weights());
    Map<String, String> text = SafetensorsWriter.withAliases(tensors, aliases, metadata);
    ShardedSafetensorsWriter writer =
        new ShardedSafetensorsWriter(folder, layout.weights(), files.index(text));
    try {
      for (Map.Entry<String, List<TensorSpec>> file : files.tensorsOf().entrySet()) {
        writer.add(file.getKey(), file.getValue(), files.one() ? text : metadata);
      }
      return writer;
    } catch (Throwable e) {
      writer.close();
      throw e;
    }
  }

  private void add(String name, List<TensorSpec> tensors, Map<String, String> text)
      throws IOException {
    SafetensorsWriter file = SafetensorsWriter.create(folder.resolve(name), tensors, text);
    files.add(file);
    for (TensorSpec tensor : tensors) {
      fileOf.put(tensor.name(), file);
    }
  }

  @Override
  public void write(String tensor, long byteOffset, ByteBuffer data) throws IOException {
    SafetensorsWriter file = fileOf.get(tensor);
    if (file == null) {
      throw new IllegalArgumentException("no tensor " + tensor + " with bytes in " + folder);
    }
    file.write(tensor, byteOffset, data);
  }

  /**
   * Puts all bytes on disk, so that {@link #finish} has little left that can fail, or take long.
   */
  public void prepare() throws IOException {
    for (SafetensorsWriter file : files) {
      file.prepare();
    }
  }

  @Override
  public void finish() throws IOException {
    prepare();
    if (files.size() > 1) {
      deleteIndexAndParts();
      NewFile.force(folder);
    }
    for (SafetensorsWriter file : files) {
      file.finish();
    }
    if (files.size() > 1) {
      try (NewFile last = NewFile.create(indexFile)) {
        last.write(0, ByteBuffer.wrap(index));
        last.commit();
      }
      Files.deleteIfExists(whole);
    } else {
      deleteIndexAndParts();
    }
  }

  private void deleteIndexAndParts() throws IOException {
    Files.deleteIfExists(indexFile);
    for (String name : ModelFolder.list(folder)) { // without an index, engines read all files
      if (parts.matcher(name).matches()) {
        Files.deleteIfExists(folder.resolve(name));
      }
    }
  }

  @Override
  public void close() throws IOException {
    OpenFiles.closeAll(files.stream().map(file -> (java.io.Closeable) file::close).toList());
  }
}
