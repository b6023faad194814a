package io.tensorhold.server.app;

import io.tensorhold.wire.VisibleText;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.locks.LockSupport;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The {@code tensorhold server} command. */
public final class ServerMain {
  private static final Logger log = LoggerFactory.getLogger(ServerMain.class);

  /** Longest time for one part of the server to stop; flushes may take longer. */
  private static final Duration STOP_LIMIT = Duration.ofSeconds(12);

  private static final long POLL_NANOS = Duration.ofMillis(200).toNanos();

  /** Exit status of a process that was asked to end by SIGTERM. */
  private static final int TERMINATED = 143;

  /**
   * System property with the process that a server is for; Python's start_server sets it, and the
   * build for its tests.
   */
  static final String OWNER = "tensorhold.owner";

  private ServerMain() {}

  /** Runs a server until the process is asked to stop; the exit status. */
  public static int run(String[] args) {
    if (Arrays.stream(args).anyMatch(word -> word.equals("--help") || word.equals("-h"))) {
      ServerHelp.print(System.out);
      return 0;
    }
    JdkLogging.forward();
    NativeSettings.restrictNewFiles();
    NativeSettings.useEnglishMessages();
    TensorholdServer server;
    try {
      server = start(ConfigSource.read(args, System.getenv()));
    } catch (StartFailure e) {
      say(e.text());
      return e.status();
    } catch (RuntimeException e) {
      log.debug("the server can't start", e);
      Throwable cause = e;
      while (cause.getCause() != null) {
        cause = cause.getCause();
      }
      say("it can't start: %s (TENSORHOLD_LOG_LEVEL=DEBUG tells more)".formatted(cause));
      return 1;
    }
    CompletableFuture<Optional<StartFailure>> end = new CompletableFuture<>();
    var _ = server.ended().thenAccept(failure -> end.complete(Optional.of(failure)));
    var _ = ownerEnded().thenRun(() -> end.complete(Optional.empty()));
    CountDownLatch stopped = new CountDownLatch(1);
    Thread hook =
        new Thread(
            () -> {
              end.complete(Optional.empty());
              try {
                stopped.await();
              } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
              }
            },
            "shutdown");
    Runtime.getRuntime().addShutdownHook(hook);
    System.out.printf(
        "server %s of cluster %s serves on %s%n",
        server.me().getId(), server.clusterId(), server.me().getAddress());
    System.out.flush();
    StartFailure failure = end.join().orElse(null);
    StartFailure loss = server.lossOfDirectory();
    if (loss != null) {
      say(loss.text());
      Runtime.getRuntime().halt(loss.status()); // a stop, and even an exit, changes files there
    }
    if (failure != null) {
      say(failure.text());
    }
    log.info("the server stops: it writes what it has in memory to disk");
    int status = failure == null ? 0 : failure.status();
    Thread.ofPlatform().name("stop-limit").daemon().start(() -> endIfItHangs(server, status));
    server.close();
    if (failure == null && server.stoppedCleanly()) {
      log.info(
          "the server has stopped, and its data is on disk: the next start goes on from there");
    }
    stopped.countDown();
    return status;
  }

  private static TensorholdServer start(ServerConfig config) {
    Path data = Path.of(config.dataDir());
    DirectoryBeforeStart before = new DirectoryBeforeStart(data);
    TensorholdServer server;
    try {
      // Native libraries are unpacked here: all that a server needs is in its data directory.
      System.setProperty("java.io.tmpdir", DataDirectory.temporary(config.dataDir()).toString());
      server = TensorholdServer.start(config);
    } catch (RuntimeException e) {
      before.restore();
      throw e;
    }
    LastDataDirectory.note(data, before.isNew(), System.getenv())
        .ifPresent(
            last ->
                log.warn(
                    "{} is new, and has no models. Last time it was {}: for the models there, stop"
                        + " this server, and start it with that as --data-dir",
                    data,
                    last));
    return server;
  }

  /** Says why the process ends: in a log of objects as one of them, or its reader misses it. */
  private static void say(String text) {
    if (LogEncoder.json()) {
      log.error("{}", text);
    } else {
      System.err.println("tensorhold server: " + VisibleText.of(text));
    }
  }

  /**
   * Has the server of a data directory create a cluster; the exit status.
   *
   * @param args the flags of the server
   */
  public static int createCluster(String[] args) {
    try {
      ServerConfig config = ConfigSource.read(args, System.getenv());
      Path data = Path.of(config.dataDir());
      String own = config.advertise().isBlank() ? config.listen() : config.advertise();
      DataDirectory.createCluster(data, config.joinAddresses().equals(List.of(own)));
      System.out.printf("the server of %s creates a cluster, now or as it starts%n", data);
      return 0;
    } catch (StartFailure e) {
      System.err.println("tensorhold create-cluster: " + VisibleText.of(e.text()));
      return e.status();
    }
  }

  /**
   * Completes when the process ends whose id is in {@link #OWNER}, also if it is killed; never
   * without one.
   */
  private static CompletableFuture<?> ownerEnded() {
    Long owner = Long.getLong(OWNER);
    if (owner == null) {
      return new CompletableFuture<>();
    }
    return ProcessHandle.of(owner)
        .<CompletableFuture<?>>map(ProcessHandle::onExit)
        .orElseGet(() -> CompletableFuture.completedFuture(null));
  }

  /**
   * Ends the process if a part of the server does not stop, for example because it waits for a
   * server that is gone. The log has all that was acknowledged.
   */
  private static void endIfItHangs(TensorholdServer server, int status) {
    String part;
    while ((part = server.hangsIn(STOP_LIMIT)) == null) {
      LockSupport.parkNanos(POLL_NANOS);
    }
    log.warn("{} did not stop within {} s; the process ends", part, STOP_LIMIT.toSeconds());
    Runtime.getRuntime().halt(status == 0 ? TERMINATED : status);
  }

  /** Runs a server as a process of its own. */
  public static void main(String[] args) {
    System.exit(run(args));
  }
}
