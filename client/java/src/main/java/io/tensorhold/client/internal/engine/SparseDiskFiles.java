package io.tensorhold.client.internal.engine;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.tensorhold.client.checkpoint.Checkpoint;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.SafetensorsWriter;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.IntBuffer;
import java.nio.file.DirectoryStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Pattern;

/**
 * Updates for vLLM's weight transfer backend {@code sparse_disk}: {@code
 * patch-000000000001.safetensors} and so on.
 *
 * <p>For each dtype, a group g, a file has the numbers of changed elements ({@code g.indices}) and
 * their values ({@code g.values}), one tensor after the other; its metadata says how many are of
 * which tensor. An engine applies all files from its checkpoint on, also when it starts again.
 */
public final class SparseDiskFiles implements EngineFiles {
  private static final String FORMAT = "sparse_disk/1";
  private static final ObjectMapper JSON = new ObjectMapper();

  /** More than an update without changes takes, and less than any other. */
  private static final long EMPTY_BYTES = 128;

  /** They are open at once when they are gathered. */
  private static final int MOST_FILLED = 500;

  private final Path folder;
  private final Path checkpoint;

  /**
   * The files of a folder that nobody else writes to.
   *
   * @throws CheckpointException if elements of a tensor share bytes, so that none can be told alone
   */
  public SparseDiskFiles(Path folder, Path checkpoint, EngineWeights weights) throws IOException {
    this.folder = folder;
    this.checkpoint = EngineFiles.folderOf(checkpoint);
    for (TensorSpec tensor : weights.tensors()) {
      if (tensor.dtype().bits() % Byte.SIZE != 0) {
        throw new CheckpointException(
            folder,
            "tensor %s is %s, whose single elements vLLM does not take: use watch --out"
                .formatted(CheckpointException.quote(tensor.name()), tensor.dtype()));
      }
    }
    try (DirectoryStream<Path> begun = Files.newDirectoryStream(folder, ".patch-*")) {
      for (Path file : begun) { // by a process that was killed
        Files.delete(file);
      }
    }
  }

  @Override
  public boolean byBytes() {
    return false;
  }

  /**
   * Of model.safetensors and the parts that an index names, transformers loads the former and vLLM
   * the latter. Without an index, vLLM loads all .safetensors files, and all of PyTorch if there is
   * none.
   */
  @Override
  public String unchangeable(Checkpoint read) throws IOException {
    Map<String, Integer> copies;
    try {
      copies = EngineWeights.copies(checkpoint, "*.safetensors");
      if (copies.isEmpty()) {
        copies = EngineWeights.copies(checkpoint, "*.{bin,pt}");
      } else if (!read.format().equals("safetensors")) {
        return "vLLM loads the .safetensors files of %s, not its %s checkpoint"
            .formatted(checkpoint, read.format());
      }
    } catch (CheckpointException e) {
      return "vLLM may load any file of weights, and " + e.getMessage();
    }
    for (TensorSpec tensor : EngineWeights.tensorsOf(read)) {
      if (copies.getOrDefault(tensor.name(), 0) > 1) {
        return "%s has \"%s\" in several files, of which vLLM may have loaded any"
            .formatted(checkpoint, tensor.name());
      }
    }
    return "";
  }

  private Path file(int number) {
    return folder.resolve(String.format(Locale.ROOT, "patch-%012d.safetensors", number));
  }

  @Override
  public boolean exists(int number) {
    return Files.exists(file(number));
  }

  @Override
  public long highest() throws IOException {
    return EngineFiles.highest(folder, Pattern.compile("patch-(\\d{12})\\.safetensors"));
  }

  @Override
  public String write(int number, ChangedUnits changes, EngineWeights weights, boolean whole)
      throws IOException {
    write(number, changes, weights);
    return "";
  }

  private void write(int number, ChangedUnits changes, EngineWeights weights) throws IOException {
    Map<DType, List<TensorSpec>> groups = new EnumMap<>(DType.class);
    for (TensorSpec tensor : weights.tensors()) {
      if (changes.count(tensor.name()) > 0) {
        groups.computeIfAbsent(tensor.dtype(), dtype -> new ArrayList<>()).add(tensor);
      }
    }
    List<Group> written = new ArrayList<>();
    List<Map<String, Object>> patches = new ArrayList<>();
    List<TensorSpec> stored = new ArrayList<>();
    for (List<TensorSpec> tensors : groups.values()) {
      Group group = new Group(written.size(), tensors);
      long sum = 0;
      for (TensorSpec tensor : tensors) {
        long count = changes.count(tensor.name());
        sum += count;
        patches.add(
            Map.of(
                "name", tensor.name(),
                "shape", tensor.shape().dims(),
                "group", group.number(),
                "count", count));
      }
      stored.add(new TensorSpec(group.indices(), group.indexType(), Shape.of(sum)));
      stored.add(new TensorSpec(group.values(), tensors.getFirst().dtype(), Shape.of(sum)));
      written.add(group);
    }
    Map<String, String> metadata =
        Map.of("format", FORMAT, "patches", JSON.writeValueAsString(patches));
    try (SafetensorsWriter file = SafetensorsWriter.create(file(number), stored, metadata)) {
      for (Group group : written) {
        group.write(file, changes, weights);
      }
      // If the folder is replaced after this, the unfinished file has left with the former one.
      weights.requireLocked();
      file.finish();
    }
  }

  /** The changed tensors of one dtype. */
  private record Group(int number, List<TensorSpec> tensors) {
    String indices() {
      return number + ".indices";
    }

    String values() {
      return number + ".values";
    }

    DType indexType() {
      boolean wide = tensors.stream().anyMatch(t -> t.shape().elements() > 1L << 31);
      return wide ? DType.I64 : DType.I32;
    }

    void write(SafetensorsWriter file, ChangedUnits changes, EngineWeights weights)
        throws IOException {
      boolean wide = indexType() == DType.I64;
      long[] done = {0};
      for (TensorSpec tensor : tensors) {
        MemorySegment bytes = weights.bytes(tensor.name());
        int width = weights.width(tensor.name());
        changes.forEach(
            tensor.name(),
            (first, numbers) -> {
              int count = numbers.remaining();
              int indexBytes = wide ? Long.BYTES : Integer.BYTES;
              file.write(indices(), done[0] * indexBytes, places(first, numbers, wide));
              file.write(values(), done[0] * width, gather(bytes, width, first, numbers));
              done[0] += count;
            });
      }
    }
  }

  private static ByteBuffer places(long first, IntBuffer numbers, boolean wide) {
    ByteBuffer indices =
        ByteBuffer.allocate(numbers.remaining() * (wide ? Long.BYTES : Integer.BYTES))
            .order(ByteOrder.LITTLE_ENDIAN);
    for (int i = numbers.position(); i < numbers.limit(); i++) {
      long index = first + numbers.get(i);
      if (wide) {
        indices.putLong(index);
      } else {
        indices.putInt((int) index);
      }
    }
    return indices.flip();
  }

  /** The values of some elements, one after another. */
  static ByteBuffer gather(MemorySegment tensor, int width, long first, IntBuffer numbers) {
    ByteBuffer values =
        ByteBuffer.allocate(numbers.remaining() * width).order(ByteOrder.nativeOrder());
    for (int i = numbers.position(); i < numbers.limit(); i++) {
      long at = (first + numbers.get(i)) * width;
      switch (width) {
        case 1 -> values.put(tensor.get(ValueLayout.JAVA_BYTE, at));
        case 2 -> values.putShort(tensor.get(ValueLayout.JAVA_SHORT_UNALIGNED, at));
        case 4 -> values.putInt(tensor.get(ValueLayout.JAVA_INT_UNALIGNED, at));
        default -> values.putLong(tensor.get(ValueLayout.JAVA_LONG_UNALIGNED, at));
      }
    }
    return values.flip();
  }

  /**
   * When the updates take more than the model, or are many, the newest one gets every element that
   * any of them has, and the first one the same. Those between become empty, the latest first: an
   * engine may still ask for them, and finds the weights of one version whatever number it is told.
   *
   * <p>What differs from the checkpoint would not do. An element may have its first value again,
   * and an engine that is some updates behind, or just reads the newest one, another.
   *
   * <p>After an update with every element the earlier ones are emptied at once: the checkpoint was
   * replaced, and the engine may no longer have their tensors.
   */
  @Override
  public void tidy(int latest, EngineWeights weights, boolean whole) throws IOException {
    List<Integer> filled = new ArrayList<>();
    Set<Object> counted = new HashSet<>();
    long largest = 0;
    long sum = 0;
    for (int number = 1; number <= latest; number++) {
      BasicFileAttributes file = Files.readAttributes(file(number), BasicFileAttributes.class);
      if (file.size() > EMPTY_BYTES) {
        filled.add(number);
        if (counted.add(Objects.requireNonNullElse(file.fileKey(), number))) {
          largest = Math.max(largest, file.size());
          sum += file.size();
        }
      }
    }
    boolean few = sum - largest <= weights.size() && filled.size() <= MOST_FILLED;
    if (whole ? filled.size() < 2 : few) {
      return;
    }
    Path numbers = folder.resolve(".tidy");
    if (!whole) {
      gather(filled, latest, numbers, weights);
    }
    try (ChangedUnits none = ChangedUnits.create(numbers, byBytes())) {
      for (int number : filled.reversed()) {
        if (number > 1 && number < latest) {
          write(number, none, weights);
        }
      }
      weights.requireLocked();
      Path first = folder.resolve(".first");
      try {
        Files.deleteIfExists(first);
        Files.createLink(first, file(latest));
        Files.move(first, file(1), StandardCopyOption.ATOMIC_MOVE);
      } catch (IOException | UnsupportedOperationException e) { // there are no links here
        write(1, none, weights);
      }
    }
  }

  /** Gives the newest update, which may be empty, every element that any of some updates has. */
  private void gather(List<Integer> updates, int latest, Path numbers, EngineWeights weights)
      throws IOException {
    try (ChangedUnits all = ChangedUnits.create(numbers, byBytes());
        PatchedElements patched = new PatchedElements(weights.tensors())) {
      for (int number : updates) {
        patched.add(file(number));
      }
      for (TensorSpec tensor : weights.tensors()) {
        patched.find(tensor, all);
      }
      write(latest, all, weights);
    }
  }
}
