package io.tensorhold.client.checkpoint;

import static io.tensorhold.client.checkpoint.CheckpointException.quote;

import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonToken;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.TreeMap;

/**
 * A {@code *.index.json} of safetensors or of PyTorch's files: which tensor lies in which file. Its
 * {@code total_size} is not held against the files: published checkpoints are known to state it for
 * another dtype.
 *
 * @param files the names of the files, sorted
 * @param fileOf the file of each tensor
 */
record SafetensorsIndex(
    Collection<String> files, Map<String, String> fileOf, Map<String, String> metadata) {
  static final String SUFFIX = ".safetensors.index.json";

  private static final byte[] BYTE_ORDER_MARK = {(byte) 0xef, (byte) 0xbb, (byte) 0xbf};

  static SafetensorsIndex parse(OpenFile file, HeapBudget heap) throws IOException {
    if (file.size() > SafetensorsHeader.MAX_HEADER_BYTES) {
      throw CheckpointException.damaged(
          file.path(),
          "the index has "
              + file.size()
              + " bytes, the limit is "
              + SafetensorsHeader.MAX_HEADER_BYTES);
    }
    Reader reader = new Reader(file, heap);
    long start = markBytes(file);
    StrictJson.readObject(file, start, file.size() - start, "the index", heap, reader::member);
    if (!reader.mapped) {
      throw CheckpointException.damaged(file.path(), "the index has no weight_map");
    }
    return new SafetensorsIndex(
        reader.files.keySet(),
        Collections.unmodifiableMap(reader.fileOf),
        Collections.unmodifiableMap(reader.metadata));
  }

  /** Bytes of the mark that some editors begin a file with. */
  private static int markBytes(OpenFile file) throws IOException {
    byte[] head = new byte[(int) Math.min(BYTE_ORDER_MARK.length, file.size())];
    file.read(0, ByteBuffer.wrap(head));
    return Arrays.equals(head, BYTE_ORDER_MARK) ? head.length : 0;
  }

  /** Refuses a tensor of a file that the index does not have there. */
  void checkNamed(Path path, String file, String tensor) throws CheckpointException {
    String expected = fileOf.get(tensor);
    if (expected == null) {
      throw CheckpointException.damaged(
          path, "tensor %s of %s is not in the index".formatted(quote(tensor), quote(file)));
    }
    if (!expected.equals(file)) {
      throw CheckpointException.damaged(
          path,
          "tensor %s is in %s, but the index has it in %s"
              .formatted(quote(tensor), quote(file), quote(expected)));
    }
  }

  /** Refuses an index with tensors that its files do not have. */
  void checkAllFound(Path path, TensorTable tensors) throws CheckpointException {
    for (Map.Entry<String, String> e : fileOf.entrySet()) {
      if (!tensors.contains(e.getKey())) {
        throw CheckpointException.damaged(
            path,
            "tensor %s is not in the file %s".formatted(quote(e.getKey()), quote(e.getValue())));
      }
    }
  }

  private static final class Reader {
    private final OpenFile file;
    private final Map<String, String> fileOf = new HashMap<>();
    private final Map<String, String> metadata = new HashMap<>();

    /** Each file name once, so that many tensors share a few strings. */
    private final TreeMap<String, String> files = new TreeMap<>();

    private final HeapBudget heap;
    private boolean mapped;

    Reader(OpenFile file, HeapBudget heap) {
      this.file = file;
      this.heap = heap;
    }

    void member(String name, JsonParser json) throws IOException {
      switch (name) {
        case "weight_map" -> readWeightMap(json);
        case "metadata" -> readMetadata(json);
        default -> json.skipChildren();
      }
    }

    private void readWeightMap(JsonParser json) throws IOException {
      mapped = true;
      if (json.currentToken() != JsonToken.START_OBJECT) {
        throw CheckpointException.damaged(file.path(), "weight_map is not an object");
      }
      while (json.nextToken() == JsonToken.FIELD_NAME) {
        String tensor = json.currentName();
        if (json.nextToken() != JsonToken.VALUE_STRING) {
          throw CheckpointException.damaged(
              file.path(), "weight_map " + quote(tensor) + " does not name a file");
        }
        if (fileOf.size() == SafetensorsHeader.MAX_TENSORS) {
          throw CheckpointException.damaged(
              file.path(), "more than " + SafetensorsHeader.MAX_TENSORS + " tensors");
        }
        String target = json.getText();
        heap.take(50 + HeapBudget.text(tensor));
        if (!files.containsKey(target)) {
          heap.take(50 + HeapBudget.text(target));
        }
        fileOf.put(tensor, files.computeIfAbsent(target, t -> t));
      }
    }

    private void readMetadata(JsonParser json) throws IOException {
      if (json.currentToken() != JsonToken.START_OBJECT) {
        throw CheckpointException.damaged(file.path(), "metadata is not an object");
      }
      while (json.nextToken() == JsonToken.FIELD_NAME) {
        String key = json.currentName();
        JsonToken value = json.nextToken();
        if (value.isStructStart()) {
          json.skipChildren();
        } else {
          heap.take(100 + HeapBudget.text(key) + HeapBudget.text(json.getText()));
          metadata.put(key, json.getText());
        }
        if (metadata.size() > SafetensorsHeader.MAX_METADATA) {
          throw CheckpointException.damaged(
              file.path(), "metadata has more than " + SafetensorsHeader.MAX_METADATA + " entries");
        }
      }
    }
  }
}
