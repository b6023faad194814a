package io.tensorhold.bench;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.util.function.DoubleToLongFunction;

/** Work in turns with another process, so that both meet the same state of the machine. */
final class Turns {
  private Turns() {}

  /**
   * For each line of standard input, works for so many seconds, and prints the work of a second.
   *
   * @param work given seconds, does some and returns how much
   */
  static void take(DoubleToLongFunction work) {
    var lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    try {
      for (String line = lines.readLine(); line != null; line = lines.readLine()) {
        long started = System.nanoTime();
        long done = work.applyAsLong(Double.parseDouble(line));
        System.out.println(done * 1e9 / (System.nanoTime() - started));
      }
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
