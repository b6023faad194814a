package io.tensorhold.client.checkpoint;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonGenerator;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.TreeMap;

/**
 * How tensors are divided among safetensors files of a limited size: {@code
 * model-00001-of-00003.safetensors} and so on, beside an {@link #INDEX}. A tensor that is larger
 * has a file of its own; what fits in one file is {@code model.safetensors} alone, without index.
 *
 * @param tensorsOf the tensors of each file
 */
public record SafetensorsFiles(Map<String, List<TensorSpec>> tensorsOf) {
  /** Name of the index of a model for transformers; {@link #indexName} of any. */
  public static final String INDEX = "model" + SafetensorsIndex.SUFFIX;

  /**
   * Divides tensors. A model without tensors has one file all the same, for its metadata.
   *
   * @param folder what errors name
   * @param mostBytes of the tensors of a file
   * @throws CheckpointException if there are more than 4096 files
   */
  public static SafetensorsFiles divide(Path folder, List<TensorSpec> tensors, long mostBytes)
      throws CheckpointException {
    return divide(folder, tensors, mostBytes, FolderLayout.MODEL);
  }

  /** The same for files whose names begin with another text than {@code model}. */
  public static SafetensorsFiles divide(
      Path folder, List<TensorSpec> tensors, long mostBytes, String weights)
      throws CheckpointException {
    List<List<TensorSpec>> groups = new ArrayList<>();
    groups.add(new ArrayList<>());
    long inFile = 0;
    for (TensorSpec tensor : tensors) {
      long bytes = tensor.bytes();
      if (inFile > 0 && bytes > mostBytes - inFile) {
        groups.add(new ArrayList<>());
        inFile = 0;
      }
      groups.getLast().add(tensor);
      inFile += bytes;
    }
    if (groups.size() > ReferencedFiles.MAX_FILES) {
      throw new CheckpointException(
          folder,
          "would have %d files, the limit is %d: allow more than %d bytes in each"
              .formatted(groups.size(), ReferencedFiles.MAX_FILES, mostBytes));
    }
    Map<String, List<TensorSpec>> files = new LinkedHashMap<>();
    for (int i = 0; i < groups.size(); i++) {
      String part =
          groups.size() == 1
              ? ""
              : String.format(Locale.ROOT, "-%05d-of-%05d", i + 1, groups.size());
      files.put(weights + part + ".safetensors", groups.get(i));
    }
    return new SafetensorsFiles(files);
  }

  /** Name of the index, if there are several files. */
  public String indexName() {
    String first = tensorsOf.keySet().iterator().next();
    return first.replaceFirst("-[0-9]+-of-[0-9]+\\.safetensors", "") + SafetensorsIndex.SUFFIX;
  }

  /** Whether there is one file, which needs no index. */
  public boolean one() {
    return tensorsOf.size() == 1;
  }

  /**
   * The content of the index.
   *
   * @param metadata text for it; the size of all tensors is added
   */
  public byte[] index(Map<String, String> metadata) {
    TreeMap<String, String> fileOf = new TreeMap<>();
    long bytes = 0;
    for (Map.Entry<String, List<TensorSpec>> file : tensorsOf.entrySet()) {
      for (TensorSpec tensor : file.getValue()) {
        fileOf.put(tensor.name(), file.getKey());
        bytes += tensor.bytes();
      }
    }
    ByteArrayOutputStream out = new ByteArrayOutputStream();
    try (JsonGenerator json = new JsonFactory().createGenerator(out).useDefaultPrettyPrinter()) {
      json.writeStartObject();
      json.writeObjectFieldStart("metadata");
      for (Map.Entry<String, String> text : new TreeMap<>(metadata).entrySet()) {
        if (!text.getKey().equals("total_size")) {
          json.writeStringField(text.getKey(), text.getValue());
        }
      }
      json.writeNumberField("total_size", bytes);
      json.writeEndObject();
      json.writeObjectFieldStart("weight_map");
      for (Map.Entry<String, String> tensor : fileOf.entrySet()) {
        json.writeStringField(tensor.getKey(), tensor.getValue());
      }
      json.writeEndObject();
      json.writeEndObject();
    } catch (IOException e) {
      throw new UncheckedIOException(e); // there is no I/O
    }
    return out.toByteArray();
  }
}
