package io.tensorhold.server.app;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.LoggerContext;
import ch.qos.logback.classic.spi.Configurator;
import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.ConsoleAppender;
import ch.qos.logback.core.spi.ContextAwareBase;
import java.util.Map;
import java.util.stream.Stream;

/**
 * What is logged: warnings of libraries, and our own information; to stderr, which systemd and
 * containers collect. A logback.xml of the class path takes its place. To read one would take
 * longer than most commands run.
 */
public final class LogSettings extends ContextAwareBase implements Configurator {
  private static final String LEVEL = "TENSORHOLD_LOG_LEVEL";

  private static final Map<String, Level> LEVELS =
      Map.of(
          "org.apache.ratis",
          Level.ERROR,
          // While a replica is fetched, Ratis writes its configuration from several threads; one of
          // them wins.
          "org.apache.ratis.server.storage.RaftStorage",
          Level.OFF,
          // It warns of every stream that a client ends before its answer, such as a cancelled
          // pull.
          "io.grpc.netty.NettyServerHandler",
          Level.ERROR,
          // It warns of each message that is too long, which anybody can send; the sender is told.
          "io.grpc.netty.NettyServerStream",
          Level.ERROR,
          // It warns of each attempt to reach a name that can't be resolved; who asked says so
          // once.
          "io.grpc.internal.ManagedChannelImpl",
          Level.ERROR,
          // It warns on hosts without a network, where nothing is wrong.
          "io.netty.util.internal.MacAddressUtil",
          Level.ERROR);

  @Override
  public ExecutionStatus configure(LoggerContext context) {
    ClassLoader loader = getClass().getClassLoader();
    if (System.getProperty("logback.configurationFile") != null
        || Stream.of("logback-test.xml", "logback.xml")
            .anyMatch(file -> loader.getResource(file) != null)) {
      return ExecutionStatus.INVOKE_NEXT_IF_ANY;
    }
    RatisFilter filter = new RatisFilter();
    filter.start();
    LogEncoder encoder = new LogEncoder();
    encoder.setContext(context);
    encoder.start();
    ConsoleAppender<ILoggingEvent> err = new ConsoleAppender<>();
    err.setContext(context);
    err.setName("err");
    err.setTarget("System.err");
    err.addFilter(filter);
    err.setEncoder(encoder);
    err.start();
    LEVELS.forEach((name, level) -> context.getLogger(name).setLevel(level));
    String own = System.getProperty(LEVEL, System.getenv().getOrDefault(LEVEL, "INFO"));
    context.getLogger("io.tensorhold").setLevel(Level.toLevel(own));
    context.getLogger(org.slf4j.Logger.ROOT_LOGGER_NAME).setLevel(Level.WARN);
    context.getLogger(org.slf4j.Logger.ROOT_LOGGER_NAME).addAppender(err);
    return ExecutionStatus.DO_NOT_INVOKE_NEXT_IF_ANY;
  }
}
