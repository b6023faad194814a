package io.tensorhold.cli;

import ch.qos.logback.classic.Logger;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.read.ListAppender;
import org.slf4j.LoggerFactory;

/** What a class logs during some work. */
final class Logged {
  private Logged() {}

  static int warnings(Class<?> source, Runnable work) {
    ListAppender<ILoggingEvent> warnings = new ListAppender<>();
    warnings.start();
    Logger logger = (Logger) LoggerFactory.getLogger(source);
    logger.addAppender(warnings);
    try {
      work.run();
      return warnings.list.size();
    } finally {
      logger.detachAppender(warnings);
    }
  }
}
