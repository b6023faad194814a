package io.tensorhold.cli;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;

/** Files of a folder that are not its model's, and change what transformers computes with it. */
final class ForeignFiles {
  private static final String TEMPLATES = "additional_chat_templates/";
  private static final String ADAPTER = "adapter_config.json";

  /** Files that transformers prefers to what a model's own file says, each with that file. */
  private static final Map<String, String> OVERRIDING =
      Map.of(
          "generation_config.json", "config.json",
          "chat_template.jinja", "tokenizer_config.json",
          "tokenizer.json", "tokenizer_config.json",
          "added_tokens.json", "tokenizer_config.json",
          "special_tokens_map.json", "tokenizer_config.json");

  private ForeignFiles() {}

  /** A warning for each, given the paths of the model's own files. */
  static List<String> warnings(Path folder, String model, Set<String> own) {
    List<String> warnings = new ArrayList<>();
    if (Files.exists(folder.resolve(ADAPTER)) && !own.contains(ADAPTER)) {
      warnings.add(warning(folder.resolve(ADAPTER), model, "apply that adapter"));
    }
    overriding(folder)
        .forEach(
            (other, overridden) -> {
              if (own.contains(overridden)
                  && !own.contains(other)
                  && Files.exists(folder.resolve(other))) {
                warnings.add(warning(folder.resolve(other), model, "prefer it to " + overridden));
              }
            });
    return warnings;
  }

  private static Map<String, String> overriding(Path folder) {
    Map<String, String> all = new TreeMap<>(OVERRIDING);
    String[] templates =
        folder.resolve(TEMPLATES).toFile().list((_, name) -> name.endsWith(".jinja"));
    if (templates != null) {
      for (String template : templates) {
        all.put(TEMPLATES + template, "tokenizer_config.json");
      }
    }
    return all;
  }

  private static String warning(Path file, String model, String effect) {
    return "%s is not of %s, and transformers would %s: delete it unless it is meant"
        .formatted(file, model, effect);
  }
}
