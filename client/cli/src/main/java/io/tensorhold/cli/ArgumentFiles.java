package io.tensorhold.cli;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.util.List;

/**
 * Arguments of the form {@code @FILE}, which picocli replaces by the words in that file. Models and
 * keys can have such names too, and others may have chosen them.
 */
final class ArgumentFiles {
  private static final int HEAD_BYTES = 8192;

  private ArgumentFiles() {}

  /**
   * Whether each one stands in the place of the command, or is a file that begins with an option.
   */
  static boolean areMeant(List<String> args) {
    return !args.contains("--")
        && !args.contains("--text")
        && args.stream()
            .skip(1)
            .filter(arg -> arg.startsWith("@"))
            .allMatch(arg -> beginsWithOption(arg.substring(1)));
  }

  private static boolean beginsWithOption(String name) {
    try {
      Path file = Path.of(name);
      if (!Files.isRegularFile(file)) {
        return false; // a pipe can't be read twice
      }
      try (InputStream in = Files.newInputStream(file)) {
        return new String(in.readNBytes(HEAD_BYTES), StandardCharsets.UTF_8)
            .lines()
            .map(String::strip)
            .filter(line -> !line.isEmpty() && !line.startsWith("#"))
            .limit(1)
            .anyMatch(line -> line.matches("--?[a-z].*")); // a key's "-----BEGIN" is none
      }
    } catch (IOException | InvalidPathException e) {
      return false;
    }
  }
}
