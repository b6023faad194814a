package io.tensorhold.cli;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.assertj.core.api.Assertions.assertThat;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.util.AbstractList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** The work and memory that long tables and documents take. */
class LargeOutputTest {
  private final PrintStream former = System.out;
  private final ByteArrayOutputStream out = new ByteArrayOutputStream();

  @BeforeEach
  void capture() {
    System.setOut(new PrintStream(out, true, UTF_8));
  }

  @AfterEach
  void restore() {
    System.setOut(former);
  }

  @Test
  void tableReadsEachCellAFewTimes() {
    AtomicInteger reads = new AtomicInteger();
    List<String> row =
        new AbstractList<>() {
          @Override
          public String get(int column) {
            reads.incrementAndGet();
            return "1";
          }

          @Override
          public int size() {
            return 2;
          }
        };
    Output.table(List.of("A", "B"), Collections.nCopies(100, row));
    assertThat(reads).hasValueLessThan(1000);
  }

  @Test
  void jsonIsPrintedBeforeItIsWhole() {
    new Output(true)
        .print(Stream.generate(() -> out.size() > 0).limit(10_000).iterator(), () -> {});
    assertThat(out.toString(UTF_8)).endsWith("true ]\n");
  }

  @Test
  void longJsonKeepsSurrogatePairs() {
    String text = "a🤗".repeat(10_000);
    new Output(true).print(text, () -> {});
    assertThat(out.toString(UTF_8)).isEqualTo('"' + text + "\"\n");
  }
}
