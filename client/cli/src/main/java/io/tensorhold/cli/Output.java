package io.tensorhold.cli;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.SerializationFeature;
import io.tensorhold.wire.VisibleText;
import java.io.IOException;
import java.io.Writer;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Set;

/**
 * What a command prints: text for people, or one JSON document. Names, labels and errors come from
 * servers and files: control characters in them are escaped here, in both forms, so that they reach
 * no terminal.
 */
final class Output {
  /** Cells of tables that want somebody's attention. */
  private static final Set<String> ALARMS =
      Set.of("DOWN", "UNREACHABLE", "OTHER CLUSTER", "NOT READY", "DISK FULL", "NONE", "DIFFERS");

  /** A cell that begins with a hash or an id, which is no number even if a digit comes first. */
  private static final String HEXADECIMAL = "(?=\\d*[a-f])[\\da-f]{8}.*";

  /** Loaded only if JSON is wanted: that takes a tenth of the time of a small command. */
  private static final class Json {
    static final ObjectMapper MAPPER =
        new ObjectMapper().enable(SerializationFeature.INDENT_OUTPUT);
  }

  /** Prints a document as it is written, with its lines escaped: it may be larger than the heap. */
  private static final class VisibleLines extends Writer {
    private final StringBuilder line = new StringBuilder();

    @Override
    public void write(char[] text, int offset, int length) {
      StringBuilder whole = new StringBuilder();
      for (int i = offset; i < offset + length; i++) {
        if (text[i] == '\n') {
          whole.append(VisibleText.of(line.toString())).append('\n');
          line.setLength(0);
        } else {
          line.append(text[i]);
        }
      }
      // An array of numbers is one line. The halves of a surrogate pair are escaped together.
      if (!line.isEmpty() && !Character.isHighSurrogate(line.charAt(line.length() - 1))) {
        whole.append(VisibleText.of(line.toString()));
        line.setLength(0);
      }
      System.out.print(whole);
    }

    @Override
    public void flush() {}

    @Override
    public void close() {
      System.out.println(VisibleText.of(line.toString()));
    }
  }

  private final boolean json;

  Output(boolean json) {
    this.json = json;
  }

  boolean json() {
    return json;
  }

  /** Prints the document if JSON is wanted, else runs what prints the text. */
  void print(Object document, Runnable text) {
    if (json) {
      try {
        Json.MAPPER.writeValue(new VisibleLines(), document);
      } catch (IOException e) {
        throw new IllegalStateException(e);
      }
    } else {
      text.run();
    }
  }

  /** A line of text. */
  @SuppressWarnings("AnnotateFormatMethod") // the annotation would be a dependency of its own
  static void line(String format, Object... args) {
    System.out.println(VisibleText.of(String.format(Locale.ROOT, format, args)));
  }

  /** What a list goes on with: a number of things, or nothing if there are none. */
  static String more(int count, String one, String many) {
    return count == 0 ? "" : ", %d %s".formatted(count, count == 1 ? one : many);
  }

  /** A line on stderr, such as why a command failed. */
  static void error(String text) {
    System.err.println(Terminal.red("tensorhold: ") + VisibleText.of(text));
  }

  /** Columns, as wide as their widest cell; numbers stand right. */
  static void table(List<String> head, List<List<String>> rows) {
    int[] widths = new int[head.size()];
    List<List<String>> all = new ArrayList<>();
    all.add(head);
    rows.forEach(row -> all.add(row.stream().map(VisibleText::of).toList()));
    for (List<String> row : all) {
      for (int i = 0; i < widths.length; i++) {
        widths[i] = Math.max(widths[i], row.get(i).length());
      }
    }
    boolean[] right = new boolean[widths.length];
    for (int i = 1; i < right.length; i++) {
      right[i] = numeric(rows, i);
    }
    for (List<String> row : all) {
      StringBuilder text = new StringBuilder();
      for (int i = 0; i < widths.length; i++) {
        String cell = row.get(i);
        String pad = " ".repeat(widths[i] - cell.length());
        String shown = ALARMS.contains(cell) ? Terminal.red(cell) : cell;
        text.append(right[i] ? pad + shown : shown + pad).append("  ");
      }
      String line = text.toString().stripTrailing();
      System.out.println(row.equals(head) ? Terminal.bold(line) : line);
    }
  }

  private static boolean numeric(List<List<String>> rows, int column) {
    return rows.stream()
        .map(row -> row.get(column))
        .allMatch(cell -> cell.matches("(-?\\d.*)?") && !cell.matches(HEXADECIMAL));
  }

  /** Bytes for people: 22.7 MiB. */
  static String bytes(long bytes) {
    String[] units = {"B", "KiB", "MiB", "GiB", "TiB", "PiB"};
    double value = bytes;
    int unit = 0;
    while (value >= 1024 && unit < units.length - 1) {
      value /= 1024;
      unit++;
    }
    return unit == 0
        ? bytes + " B"
        : String.format(Locale.ROOT, value < 10 ? "%.2f %s" : "%.1f %s", value, units[unit]);
  }

  /** A count with separators: 22,713,216. */
  static String count(long value) {
    return String.format(Locale.ROOT, "%,d", value);
  }

  /** A count with a noun whose plural ends in s: 1 row, 1,000 rows. */
  static String count(long value, String noun) {
    return count(value) + " " + plural(value, noun);
  }

  /** The same without separators, for things of which there are few. */
  static String few(int value, String noun) {
    return value + " " + plural(value, noun);
  }

  private static String plural(long value, String noun) {
    return value == 1 ? noun : noun + "s";
  }

  /** A text as one word of a command that people may paste into a shell. */
  static String shellWord(String text) {
    return text.matches("[\\w@%+:,./-]+") ? text : "'" + text.replace("'", "'\\''") + "'";
  }
}
