package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import io.tensorhold.server.base.DataFiles;
import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.io.RandomAccessFile;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.io.TempDir;
import org.slf4j.LoggerFactory;

/** Where the lines of the audit log go. */
@Timeout(120)
class AuditFileTest {
  private static final String LINE = "\"who\":\"a\\nb\"}\n";

  @TempDir private Path folder;

  private static void log(String logger) {
    LoggerFactory.getLogger(logger).atInfo().addKeyValue("who", "a\nb").log("audit");
  }

  @Test
  void fullFileIsKeptUnderAnotherName() throws Exception {
    DataFiles files = new DataFiles(folder);
    long full = 64L << 20;
    try (RandomAccessFile sparse = new RandomAccessFile(files.audit().toFile(), "rw")) {
      sparse.setLength(full);
    }
    Path older = folder.resolve("audit.log.1");
    try (AutoCloseable _ = AuditFile.open("audit.rotated", files, "")) {
      while (!Files.exists(older)) {
        log("audit.rotated");
        Thread.sleep(100);
      }
      log("audit.rotated");
    }
    assertThat(Files.size(older)).isGreaterThanOrEqualTo(full);
    assertThat(Files.readString(files.audit())).endsWith(LINE).hasSizeLessThan(10_000);
  }

  @Test
  void linesCanGoToStandardOutput() throws Exception {
    PrintStream before = System.out;
    ByteArrayOutputStream out = new ByteArrayOutputStream();
    System.setOut(new PrintStream(out, true, StandardCharsets.UTF_8));
    try (AutoCloseable _ = AuditFile.open("audit.shown", new DataFiles(folder), "-")) {
      log("audit.shown");
    } finally {
      System.setOut(before);
    }
    assertThat(out.toString(StandardCharsets.UTF_8)).contains(LINE);
    assertThat(folder).isEmptyDirectory();
  }

  @Test
  void excessHasAFileOfItsOwnOnceThereIsAny() throws Exception {
    DataFiles files = new DataFiles(folder);
    Path excess = folder.resolve("audit.log.excess");
    try (AutoCloseable _ = AuditFile.open("audit.busy", files, "")) {
      assertThat(excess).doesNotExist();
      log("audit.busy.excess");
    }
    assertThat(files.audit()).isEmptyFile();
    assertThat(Files.readString(excess)).endsWith(LINE);
    assertThat(files.isOwn(excess)).isTrue();
  }

  @Test
  void excessThatHasNoPlaceIsNotLost() throws Exception {
    DataFiles files = new DataFiles(folder);
    Files.createDirectory(folder.resolve("audit.log.excess"));
    try (AutoCloseable _ = AuditFile.open("audit.blocked", files, "")) {
      log("audit.blocked.excess");
    }
    assertThat(Files.readString(files.audit())).endsWith(LINE);
  }

  @Test
  void fileThatWasDeletedOrReplacedIsOpenedAgain() throws Exception {
    DataFiles files = new DataFiles(folder);
    try (AutoCloseable _ = AuditFile.open("audit.moved", files, "")) {
      Files.delete(files.audit());
      log("audit.moved");
      Files.move(files.audit(), folder.resolve("former"));
      Files.createFile(files.audit());
      log("audit.moved");
    }
    assertThat(Files.readString(files.audit())).endsWith(LINE).hasLineCount(1);
  }

  @Test
  void pathIsNoPattern() throws Exception {
    Path file = folder.resolve("50%(1)/audit.log");
    try (AutoCloseable _ = AuditFile.open("audit.odd", new DataFiles(folder), file.toString())) {
      log("audit.odd");
    }
    assertThat(Files.readString(file)).endsWith(LINE);
  }

  @Test
  @EnabledOnOs(OS.LINUX)
  void linesGoToTheServersLogWhileTheDiskIsFull() throws Exception {
    DataFiles files = new DataFiles(folder);
    Files.createSymbolicLink(files.audit(), Path.of("/dev/full"));
    Logger server = (Logger) LoggerFactory.getLogger("io.tensorhold.server.app");
    ListAppender<ILoggingEvent> events = new ListAppender<>();
    events.start();
    server.addAppender(events);
    try (AutoCloseable _ = AuditFile.open("audit.full", files, "")) {
      log("audit.full");
      Files.delete(files.audit());
      log("audit.full");
    } finally {
      server.detachAppender(events);
    }
    assertThat(events.list).anyMatch(one -> one.getFormattedMessage().endsWith(LINE.strip()));
    assertThat(Files.readString(files.audit())).endsWith(LINE).hasLineCount(1);
  }

  @Test
  void rotationDropsTheOldestFile() throws Exception {
    for (int i = 1; i <= 8; i++) {
      Files.writeString(folder.resolve("audit.log." + i), "was " + i);
    }
    DataFiles files = new DataFiles(folder);
    try (RandomAccessFile sparse = new RandomAccessFile(files.audit().toFile(), "rw")) {
      sparse.setLength(64L << 20);
    }
    try (AutoCloseable _ = AuditFile.open("audit.oldest", files, "")) {
      log("audit.oldest");
    }
    assertThat(folder.resolve("audit.log.2")).hasContent("was 1");
    assertThat(folder.resolve("audit.log.8")).hasContent("was 7");
    assertThat(folder.resolve("audit.log.9")).doesNotExist();
  }
}
