package io.tensorhold.server.app;

import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.AppenderBase;
import ch.qos.logback.core.encoder.Encoder;
import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.attribute.BasicFileAttributes;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A file of the audit log, rotated by size. A line that it can't take goes to the server's log.
 * Logback's own appender drops such lines silently, and reads the path as a pattern. Thread-safe.
 */
final class RotatedFile extends AppenderBase<ILoggingEvent> {
  private static final Logger log = LoggerFactory.getLogger(RotatedFile.class);
  private static final long FILE_BYTES = 64L << 20;
  private static final int FILES = 8;

  private final File file;
  private final Encoder<ILoggingEvent> lines;

  /** Not a channel, which an interrupt would close. */
  private @Nullable OutputStream out;

  private @Nullable Object opened;

  /** Whether a failed write has left a part of its line. */
  private boolean torn;

  RotatedFile(String file, Encoder<ILoggingEvent> lines) {
    this.file = new File(file).getAbsoluteFile();
    this.lines = lines;
  }

  /** Stays stopped if the file can't be opened. */
  @Override
  public synchronized void start() {
    try {
      var _ = file.exists() || file.getParentFile().mkdirs();
      out = open();
      super.start();
    } catch (IOException e) {
      log.warn("the audit log can't be opened: {}", e.getMessage());
    }
  }

  @Override
  protected void append(ILoggingEvent event) {
    if (file.length() >= FILE_BYTES) {
      rotate();
    } else if (opened == null || !opened.equals(fileKey())) { // as after gzip or logrotate
      close();
    }
    byte[] line = lines.encode(event);
    long before = file.length();
    try {
      if (out == null) {
        out = open();
      }
      if (torn && before > 0) {
        out.write('\n');
      }
      torn = false;
      out.write(line);
    } catch (IOException e) {
      close();
      torn |= file.length() > before;
      String text = new String(line, StandardCharsets.UTF_8).strip();
      log.error("the audit log {} can't be written ({}): {}", file, e.getMessage(), text);
    }
  }

  /** Shifts files up to the first free number, so that retries after a failure drop no more. */
  private void rotate() {
    close();
    int free = 1;
    while (free < FILES && numbered(free).exists()) {
      free++;
    }
    while (free > 0 && numbered(free - 1).renameTo(numbered(free))) {
      free--;
    }
  }

  private File numbered(int number) {
    return number == 0 ? file : new File(file + "." + number);
  }

  private OutputStream open() throws IOException {
    OutputStream stream = new FileOutputStream(file, true);
    opened = fileKey();
    return stream;
  }

  /** What tells the file that has the name now from others; null if none has. */
  private @Nullable Object fileKey() {
    try {
      return Files.readAttributes(file.toPath(), BasicFileAttributes.class).fileKey();
    } catch (IOException gone) {
      return null;
    }
  }

  private void close() {
    try (OutputStream _ = out) {
      out = null;
    } catch (IOException e) {
      log.warn("the audit log {} can't be closed: {}", file, e.getMessage());
    }
  }

  @Override
  public synchronized void stop() {
    super.stop();
    close();
  }
}
