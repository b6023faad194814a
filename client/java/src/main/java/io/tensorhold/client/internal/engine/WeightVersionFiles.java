package io.tensorhold.client.internal.engine;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.io.InputStream;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFileAttributeView;
import java.nio.file.attribute.PosixFilePermission;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import java.util.zip.Adler32;

/**
 * Updates for SGLang's {@code /pull_weights}: folders {@code weight_v000001} and so on.
 *
 * <p>Each is a checkpoint with an index. A whole one replaces what an engine has. One of changes
 * has, as zstd, the places and the new values of changed bytes of each tensor, and a checksum of
 * what the tensor then is.
 */
public final class WeightVersionFiles implements EngineFiles {
  private static final String INDEX = "model.safetensors.index.json";
  private static final String SHARD = "model-00001-of-00001.safetensors";
  private static final long LARGEST_TENSOR = 1L << 32;
  private static final int PART_BYTES = 1 << 30;
  private static final ObjectMapper JSON = new ObjectMapper();

  private static final Pattern WEIGHTS =
      Pattern.compile(".*\\.(?:safetensors|index\\.json|pt|pth|bin|gguf|onnx|h5|msgpack)|\\..*");

  private final Path folder;
  private final Path checkpoint;

  /**
   * The updates of a folder.
   *
   * @param checkpoint that the engine started with: a folder, or a file in it
   */
  public WeightVersionFiles(Path folder, Path checkpoint) {
    this.folder = folder;
    this.checkpoint = EngineFiles.folderOf(checkpoint);
  }

  @Override
  public boolean byBytes() {
    return true;
  }

  private Path version(int number) {
    return folder.resolve("weight_v" + digits(number));
  }

  private static String digits(int number) {
    return String.format(Locale.ROOT, "%06d", number);
  }

  @Override
  public boolean exists(int number) {
    return Files.exists(version(number));
  }

  @Override
  public long highest() throws IOException {
    return EngineFiles.highest(folder, Pattern.compile("weight_v(\\d{6,12})"));
  }

  @Override
  public String write(int number, ChangedUnits changes, EngineWeights weights, boolean whole)
      throws IOException {
    Path written = folder.resolve(".weight_version");
    Durable.delete(written);
    Files.createDirectory(written);
    String why = whole ? "" : whole(number, changes, weights);
    if (!whole && why.isEmpty()) {
      writeChanges(written, number, changes, weights);
    } else {
      copyAll(written, weights);
    }
    Durable.publish(written, version(number));
    return why;
  }

  /** Why the changes alone won't do. */
  private String whole(int number, ChangedUnits changes, EngineWeights weights) throws IOException {
    long size = 0;
    for (TensorSpec tensor : weights.tensors()) {
      long count = changes.count(tensor.name());
      size += count == 0 ? 0 : content(count);
      if (count > 0 && weights.bytes(tensor.name()).byteSize() > LARGEST_TENSOR) {
        return "changes of \"%s\", which has more than 4 GiB, can't be told"
            .formatted(tensor.name());
      }
    }
    for (int former = number - 1; former > 0 && isChanges(former); former--) {
      size += Files.size(version(former).resolve(SHARD));
    }
    return size > weights.size() ? "that is shorter than all changes since the last whole one" : "";
  }

  /**
   * SGLang changes a copy of the checkpoint, which has the same permissions. It looks for a tensor
   * in all .safetensors files, also in those that it does not load, and changes the last that it
   * finds.
   */
  @Override
  public String unchangeable(Checkpoint read) throws IOException {
    Map<String, Integer> copies;
    try {
      copies = EngineWeights.copies(checkpoint, "*.safetensors");
    } catch (CheckpointException e) {
      return "SGLang reads all .safetensors files, and " + e.getMessage();
    }
    if (copies.isEmpty()) {
      return "SGLang changes .safetensors files alone, and %s has none".formatted(checkpoint);
    }
    if (!read.format().equals("safetensors")) {
      return "SGLang changes the .safetensors files of %s, not its %s checkpoint"
          .formatted(checkpoint, read.format());
    }
    for (TensorSpec tensor : EngineWeights.tensorsOf(read)) {
      int count = copies.getOrDefault(tensor.name(), 0);
      if (count != 1) {
        return "SGLang changes one .safetensors file for each tensor, and %s has \"%s\" in %d"
            .formatted(checkpoint, tensor.name(), count);
      }
    }
    try (DirectoryStream<Path> files = Files.newDirectoryStream(checkpoint, "[!.]*.safetensors")) {
      for (Path file : files) {
        if (isReadOnly(file)) {
          return "%s is read-only, as SGLang's copy of it would be".formatted(file);
        }
      }
    }
    return "";
  }

  /** For its owner, whoever asks. */
  private static boolean isReadOnly(Path file) throws IOException {
    PosixFileAttributeView posix = Files.getFileAttributeView(file, PosixFileAttributeView.class);
    return posix != null
        && !posix.readAttributes().permissions().contains(PosixFilePermission.OWNER_WRITE);
  }

  private boolean isChanges(int number) {
    return Files.exists(version(number).resolve(SHARD));
  }

  private static long content(long count) {
    return Integer.BYTES + count * (Integer.BYTES + 1);
  }

  private void writeChanges(Path written, int number, ChangedUnits changes, EngineWeights weights)
      throws IOException {
    List<TensorSpec> stored = new ArrayList<>();
    Map<String, String> checksums = new HashMap<>();
    Map<String, String> fileOf = new TreeMap<>();
    for (TensorSpec tensor : weights.tensors()) {
      long count = changes.count(tensor.name());
      if (count > 0) {
        long bytes = UncompressedZstd.bytes(content(count));
        stored.add(new TensorSpec(tensor.name(), DType.U8, Shape.of(bytes)));
        checksums.put(tensor.name(), checksum(weights.bytes(tensor.name())));
        fileOf.put(tensor.name(), SHARD);
      }
    }
    try (SafetensorsWriter file =
        SafetensorsWriter.create(written.resolve(SHARD), stored, checksums)) {
      for (TensorSpec tensor : stored) {
        write(file, tensor.name(), changes, weights.bytes(tensor.name()));
      }
      file.finish();
    }
    Map<String, String> metadata = new TreeMap<>();
    metadata.put("version", digits(number));
    metadata.put("base_version", digits(number - 1));
    metadata.put("delta_encoding", "overwrite");
    metadata.put("compression_format", "zstd");
    metadata.put("checksum_format", "adler32");
    JSON.writeValue(
        written.resolve(INDEX).toFile(), Map.of("metadata", metadata, "weight_map", fileOf));
  }

  private static void write(
      SafetensorsWriter file, String tensor, ChangedUnits changes, MemorySegment bytes)
      throws IOException {
    long count = changes.count(tensor);
    UncompressedZstd frame =
        new UncompressedZstd(content(count), (at, data) -> file.write(tensor, at, data));
    frame.write(0, littleEndian(1).putInt((int) count).flip());
    long[] done = {0};
    changes.forEach(
        tensor,
        (first, numbers) -> {
          ByteBuffer places = littleEndian(numbers.remaining());
          for (int i = numbers.position(); i < numbers.limit(); i++) {
            places.putInt((int) (first + numbers.get(i)));
          }
          frame.write(Integer.BYTES * (1 + done[0]), places.flip());
          frame.write(
              Integer.BYTES * (1 + count) + done[0],
              SparseDiskFiles.gather(bytes, 1, first, numbers));
          done[0] += numbers.remaining();
        });
  }

  private static ByteBuffer littleEndian(int integers) {
    return ByteBuffer.allocate(Integer.BYTES * integers).order(ByteOrder.LITTLE_ENDIAN);
  }

  private static String checksum(MemorySegment bytes) {
    Adler32 checksum = new Adler32();
    for (long at = 0; at < bytes.byteSize(); at += PART_BYTES) {
      checksum.update(
          bytes.asSlice(at, Math.min(PART_BYTES, bytes.byteSize() - at)).asByteBuffer());
    }
    return "%08x".formatted(checksum.getValue());
  }

  /** A whole checkpoint: the weights in one file, and what the engine's own has besides. */
  private void copyAll(Path written, EngineWeights weights) throws IOException {
    weights.copyTo(written.resolve("model.safetensors"));
    try (Stream<Path> files = Files.list(checkpoint)) {
      for (Path file : files.filter(Files::isRegularFile).toList()) {
        String name = String.valueOf(file.getFileName());
        if (!WEIGHTS.matcher(name).matches()) {
          // Without its permissions: nobody but root could put a read-only copy on disk.
          try (InputStream content = Files.newInputStream(file)) {
            Files.copy(content, written.resolve(name));
          }
        }
      }
    }
  }

  /** Deletes what is older than the last whole version but one update. */
  @Override
  public void tidy(int latest, EngineWeights weights, boolean whole) throws IOException {
    int kept = latest - 1;
    while (kept > 0 && isChanges(kept)) {
      kept--;
    }
    int first = kept;
    while (first > 1 && exists(first - 1)) {
      first--;
    }
    for (int number = first; number < kept; number++) { // if that is cut short, the rest is found
      weights.requireLocked();
      Durable.delete(version(number));
    }
  }
}
