package io.tensorhold.cli;

import static java.nio.charset.StandardCharsets.ISO_8859_1;
import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;

/**
 * The JVM makes U+FFFD of each byte of an argument that the locale has no letter for, so different
 * names would become the same one. Linux tells whether that character was given itself.
 */
final class RawArguments {
  private static final String REPLACEMENT = "\uFFFD";

  private RawArguments() {}

  /** Whether no argument has lost letters; if one has, says so. */
  static boolean areDecoded(String[] args) {
    for (String argument : args) {
      if (argument.contains(REPLACEMENT) && !wasGiven()) {
        Output.error(
            "an argument has bytes that are no text in %s: value=%s; set LC_ALL to the locale of the terminal, such as C.UTF-8"
                .formatted(System.getProperty("native.encoding"), argument));
        return false;
      }
    }
    return true;
  }

  private static boolean wasGiven() {
    try {
      return Files.readString(Path.of("/proc/self/cmdline"), ISO_8859_1)
          .contains(new String(REPLACEMENT.getBytes(UTF_8), ISO_8859_1));
    } catch (IOException otherSystem) {
      return true;
    }
  }
}
