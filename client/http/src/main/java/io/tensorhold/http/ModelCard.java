package io.tensorhold.http;

import com.fasterxml.jackson.core.JsonStreamContext;
import com.fasterxml.jackson.core.JsonToken;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.fasterxml.jackson.dataformat.yaml.YAMLFactory;
import com.fasterxml.jackson.dataformat.yaml.YAMLParser;
import io.tensorhold.http.Revisions.Revision;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** What the YAML at the top of a repository's README.md says of the model. */
record ModelCard(Map<String, List<String>> fields) {
  static final String FILE = "README.md";
  static final ModelCard NONE = new ModelCard(Map.of());

  /** So much of the file is read. */
  static final int HEAD_BYTES = 64 << 10;

  /** The scanner's time for each token grows with the depth. */
  private static final int MAX_DEPTH = 32;

  private static final YAMLFactory YAML =
      new YAMLFactory()
          .rebuild()
          .streamReadConstraints(StreamReadConstraints.builder().maxNestingDepth(MAX_DEPTH).build())
          .build();
  private static final Pattern TOP = Pattern.compile("\\s*+---\\R(.*?)\\R---", Pattern.DOTALL);

  /** Tags that follow from a file's being there. */
  private static final Map<String, String> LIBRARIES =
      Map.of(
          "config.json", "transformers",
          "adapter_config.json", "peft",
          "modules.json", "sentence-transformers",
          "model_index.json", "diffusers");

  /** The card at the beginning of a file; {@link #NONE} if that has no valid one. */
  static ModelCard parse(byte[] head) {
    Matcher top = TOP.matcher(new String(head, StandardCharsets.UTF_8));
    Map<String, List<String>> fields = new HashMap<>();
    try (YAMLParser yaml = YAML.createParser(top.lookingAt() ? top.group(1) : "")) {
      while (yaml.nextToken() != null) { // texts alone: numbers such as .nan can't be converted
        JsonStreamContext at = yaml.getParsingContext();
        JsonStreamContext field = at.inArray() ? at.getParent() : at;
        if (yaml.currentToken() == JsonToken.VALUE_STRING
            && !yaml.isCurrentAlias()
            && field.inObject()
            && field.getParent().inRoot()) {
          fields
              .computeIfAbsent(field.getCurrentName(), _ -> new ArrayList<>())
              .add(yaml.getText());
        }
      }
    } catch (IOException e) {
      return NONE;
    }
    return new ModelCard(fields);
  }

  static ModelCard of(Revision revision) {
    ModelFile file = revision.snapshot().files().get(FILE);
    if (file == null) {
      return NONE;
    }
    byte[] head = revision.snapshot().head(revision.reader(), file, HEAD_BYTES);
    return PlatformThreads.call("http-card", () -> parse(head));
  }

  /** The text of a field, or the texts of its list. */
  List<String> values(String field) {
    return fields.getOrDefault(field, List.of());
  }

  /** The tags by which the Hub finds a repository with this card and some files. */
  List<String> tags(Set<String> files) {
    Set<String> tags = new LinkedHashSet<>();
    for (String file : files) {
      if (file.endsWith(".safetensors") || file.endsWith(".gguf") || file.endsWith(".onnx")) {
        tags.add(file.substring(file.lastIndexOf('.') + 1));
      } else if (LIBRARIES.containsKey(file)) {
        tags.add(LIBRARIES.get(file));
      }
    }
    for (String field : List.of("library_name", "pipeline_tag", "tags", "language")) {
      tags.addAll(values(field));
    }
    values("datasets").forEach(name -> tags.add("dataset:" + name));
    values("base_model").forEach(name -> tags.add("base_model:" + name));
    values("license").forEach(name -> tags.add("license:" + name));
    return List.copyOf(tags);
  }
}
