package io.tensorhold.server.app;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.LoggerContext;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.Appender;
import ch.qos.logback.core.AppenderBase;
import ch.qos.logback.core.ConsoleAppender;
import ch.qos.logback.core.encoder.EncoderBase;
import com.fasterxml.jackson.databind.json.JsonMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.rpc.access.AuditLog;
import java.nio.charset.StandardCharsets;
import java.time.Instant;
import org.jspecify.annotations.Nullable;
import org.slf4j.LoggerFactory;

/** Where the audit log goes: a file that is rotated, or standard output; one JSON object a line. */
final class AuditFile extends EncoderBase<ILoggingEvent> {
  private static final JsonMapper JSON = new JsonMapper();

  private AuditFile() {}

  /**
   * Sends the events of a logger to its destination, until what this returns is closed.
   *
   * @param to a file; "-": standard output; empty: the file in the data directory
   */
  static AutoCloseable open(String logger, DataFiles files, String to) {
    LoggerContext context = (LoggerContext) LoggerFactory.getILoggerFactory();
    boolean console = to.equals("-");
    String file = to.isBlank() ? files.audit().toString() : to;
    Appender<ILoggingEvent> appender = console ? console(context, logger) : rolling(context, file);
    if (!appender.isStarted()) {
      throw new StartFailure("log.audit: %s can't be written to".formatted(to));
    }
    Logger audit = attach(context, logger, appender);
    Logger excess =
        attach(
            context,
            logger + AuditLog.EXCESS,
            console ? appender : new Excess(context, file + AuditLog.EXCESS, appender));
    return () -> {
      excess.detachAndStopAllAppenders();
      audit.detachAndStopAllAppenders();
    };
  }

  private static Logger attach(LoggerContext context, String name, Appender<ILoggingEvent> to) {
    Logger logger = context.getLogger(name);
    logger.setLevel(Level.INFO);
    logger.setAdditive(false);
    logger.addAppender(to);
    return logger;
  }

  private static Appender<ILoggingEvent> console(LoggerContext context, String name) {
    ConsoleAppender<ILoggingEvent> appender = new ConsoleAppender<>();
    AuditFile lines = new AuditFile();
    lines.setContext(context);
    lines.start();
    appender.setName(name);
    appender.setContext(context);
    appender.setEncoder(lines);
    appender.start();
    return appender;
  }

  /** A file that is created for its first line; if it can't be, the main file takes the lines. */
  private static final class Excess extends AppenderBase<ILoggingEvent> {
    private final String file;
    private final Appender<ILoggingEvent> main;
    private @Nullable Appender<ILoggingEvent> own;

    Excess(LoggerContext context, String file, Appender<ILoggingEvent> main) {
      this.file = file;
      this.main = main;
      setContext(context);
      start();
    }

    @Override
    protected void append(ILoggingEvent event) {
      if (own == null) {
        own = rolling((LoggerContext) getContext(), file);
      }
      (own.isStarted() ? own : main).doAppend(event);
    }

    @Override
    public synchronized void stop() {
      super.stop();
      if (own != null) {
        own.stop();
      }
    }
  }

  private static Appender<ILoggingEvent> rolling(LoggerContext context, String file) {
    RotatedFile appender = new RotatedFile(file, new AuditFile());
    appender.setContext(context);
    appender.start();
    return appender;
  }

  @Override
  public byte[] encode(ILoggingEvent event) {
    ObjectNode line = JSON.createObjectNode();
    line.put("time", Instant.ofEpochMilli(event.getTimeStamp()).toString());
    if (event.getKeyValuePairs() != null) {
      event.getKeyValuePairs().forEach(pair -> line.put(pair.key, String.valueOf(pair.value)));
    }
    return (line + "\n").getBytes(StandardCharsets.UTF_8);
  }

  @Override
  public byte @Nullable [] headerBytes() {
    return null;
  }

  @Override
  public byte @Nullable [] footerBytes() {
    return null;
  }
}
