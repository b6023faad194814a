package io.tensorhold.http;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParseException;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.JsonStreamContext;
import com.fasterxml.jackson.core.JsonToken;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.client.checkpoint.CheckpointException;
import io.tensorhold.client.checkpoint.SafetensorsLayout;
import io.tensorhold.client.checkpoint.TensorAlias;
import io.tensorhold.client.checkpoint.TensorSpec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Shape;
import io.tensorhold.proto.v1.AliasSpec;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.proto.v1.UploadedFile;
import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/**
 * The aliases of an uploaded model. A safetensors file has a tied tensor once, and its other names
 * in the metadata, as {@code safetensors.torch.save_model} writes it. They are read from the heads
 * of all files for each commit, so it does not matter which of them the commit has changed.
 */
final class TiedWeights {
  /** Takes longer texts than that of requests: metadata may have pictures. */
  private static final JsonFactory JSON =
      JsonFactory.builder().disable(JsonFactory.Feature.CANONICALIZE_FIELD_NAMES).build();

  /** So much of an index is read; its metadata comes first. */
  private static final int INDEX_BYTES = 1 << 20;

  /** Ten bytes of metadata become an alias of a kilobyte, and a commit holds several copies. */
  private static final int MAX_ENTRIES = 10_000;

  private TiedWeights() {}

  /** Refuses a commit with this many aliases and entries of metadata, if they are too many. */
  static void requireFew(int entries) {
    if (entries > MAX_ENTRIES) {
      throw new TensorholdException(
          "LIMIT",
          "aliases and entries of metadata of a commit: value=%d or more, limit=%d; tensorhold load takes more"
              .formatted(entries, MAX_ENTRIES));
    }
  }

  /**
   * Turns entries of the metadata into aliases of a specification that has all its files.
   *
   * @param weights what messages call the files
   * @param index of the weights; null if they are one file
   */
  static void addTo(ModelSpec.Builder spec, String weights, @Nullable Path index)
      throws IOException {
    Map<String, String> metadata = new HashMap<>();
    if (index != null) {
      try (InputStream in = Files.newInputStream(index)) {
        read(in.readNBytes(INDEX_BYTES), "metadata", metadata);
      }
    }
    for (UploadedFile file : spec.getFilesList()) {
      if (file.getHead().size() > Long.BYTES) {
        read(file.getHead().substring(Long.BYTES).toByteArray(), "__metadata__", metadata);
      }
    }
    spec.getAliasesList().forEach(alias -> metadata.remove(alias.getName()));
    spec.getFilesList().forEach(file -> metadata.remove(file.getName()));
    metadata.remove(""); // no tensor can have that name
    requireFew(spec.getAliasesCount() + metadata.size());
    List<String> keys = List.copyOf(metadata.keySet());
    try {
      SafetensorsLayout.takeAliases(Path.of(weights), metadata, tensors(spec))
          .forEach((alias, shape) -> spec.addAliases(specOf(alias, shape)));
    } catch (CheckpointException e) {
      throw new TensorholdException("REQUEST_INVALID", String.valueOf(e.getMessage()));
    }
    keys.stream().filter(key -> !metadata.containsKey(key)).forEach(spec::removeMetadata);
  }

  private static List<TensorSpec> tensors(ModelSpec.Builder spec) {
    return spec.getParametersList().stream()
        .filter(one -> !one.getAttachment())
        .map(
            one ->
                new TensorSpec(
                    one.getName(),
                    DType.ofId(one.getDtypeValue()),
                    Shape.of(one.getDimsList().stream().mapToLong(dim -> dim).toArray())))
        .toList();
  }

  private static AliasSpec.Builder specOf(TensorAlias alias, Shape shape) {
    return AliasSpec.newBuilder()
        .setName(alias.name())
        .setOf(alias.of())
        .setFirstElement(alias.firstElement())
        .addAllDims(Arrays.stream(shape.dims()).boxed().toList());
  }

  /** Adds the texts of an object at the top of a JSON object, but for keys that a map has. */
  private static void read(byte[] text, String field, Map<String, String> into) throws IOException {
    try (JsonParser json = JSON.createParser(text)) {
      while (json.nextToken() != null) {
        JsonStreamContext at = json.getParsingContext();
        if (json.currentToken() == JsonToken.VALUE_STRING
            && at.inObject()
            && at.getNestingDepth() == 2
            && field.equals(at.getParent().getCurrentName())) {
          into.putIfAbsent(json.currentName(), json.getText());
          requireFew(into.size());
        }
      }
    } catch (JsonParseException cutOff) {
      // Of a long index: the whole files were parsed before.
    }
  }
}
