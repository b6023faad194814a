package io.tensorhold.cli;

import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.util.List;
import java.util.regex.Pattern;

/**
 * Arguments of the form {@code @FILE}, which picocli replaces by the words in that file. Models and
 * keys can have such names too, and others may have chosen them.
 */
final class ArgumentFiles {
  private static final int HEAD_BYTES = 1 << 20;
  private static final Pattern OPTION = Pattern.compile("(^|\\s)[\"']?--?[a-z]");

  private ArgumentFiles() {}

  /** The arguments with a second {@code @}, which picocli drops, before those that are names. */
  static String[] withEscapedNames(String... args) {
    String[] escaped = args.clone();
    boolean names = List.of(args).contains("--text");
    for (int i = 1; i < args.length; i++) {
      names |= args[i].equals("--");
      if (args[i].length() > 1
          && args[i].startsWith("@")
          && (names || hasWordsButNoOption(args[i].substring(1)))) {
        escaped[i] = "@" + args[i];
      }
    }
    return escaped;
  }

  private static boolean hasWordsButNoOption(String name) {
    try {
      Path file = Path.of(name);
      if (!Files.isRegularFile(file)) {
        return false; // a pipe can't be read twice
      }
      try (InputStream in = Files.newInputStream(file)) {
        String words =
            new String(in.readNBytes(HEAD_BYTES), StandardCharsets.UTF_8).replaceAll("#.*", "");
        return !words.isBlank() && !OPTION.matcher(words).find();
      }
    } catch (IOException | InvalidPathException e) {
      return false;
    }
  }
}
