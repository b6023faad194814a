package io.tensorhold.server.admin;

import io.prometheus.metrics.exporter.common.PrometheusScrapeHandler;
import java.io.Closeable;
import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The {@link StatusPages} at an address of their own, without TLS: one request a connection.
 *
 * <p>It is not the JDK's HTTP server, which can't limit the connections of an address. Whoever took
 * all of them would make {@code /livez} fail, and have the server restarted for it.
 */
public final class MetricsEndpoint implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(MetricsEndpoint.class);

  private static final int ADDRESS_CONNECTIONS = 64;

  /** Connections past which each further address gets one. */
  private static final int CROWDED = 512;

  private static final int MAX_CONNECTIONS = 4096;
  private static final int REQUEST_SECONDS = 10;
  private static final int ANSWER_SECONDS = 60;
  private static final long ACCEPT_PAUSE_NANOS = TimeUnit.MILLISECONDS.toNanos(100);

  private final StatusPages pages;
  private final Scrapes scrapes;
  private final @Nullable ServerSocket server;
  private final @Nullable Thread accepting;
  private final Set<Socket> open = ConcurrentHashMap.newKeySet();
  private final Map<InetAddress, Integer> byAddress = new HashMap<>();

  /**
   * The pages at an address.
   *
   * @param listen null: there are none
   */
  public MetricsEndpoint(@Nullable InetSocketAddress listen, StatusPages pages) throws IOException {
    this.pages = pages;
    this.scrapes = new Scrapes(new PrometheusScrapeHandler(pages.registry()));
    if (listen == null) {
      server = null;
      accepting = null;
      return;
    }
    ServerSocket bound = new ServerSocket();
    try {
      bound.bind(listen, MAX_CONNECTIONS);
    } catch (IOException e) {
      bound.close();
      throw e;
    }
    server = bound;
    accepting = Thread.ofPlatform().name("metrics").daemon().start(() -> accept(bound));
  }

  private void accept(ServerSocket listening) {
    while (!listening.isClosed()) {
      try {
        Socket client = listening.accept();
        if (begin(client)) {
          // Virtual threads are not preempted: a probe would wait behind all pushes.
          Thread.Builder thread =
              open.size() <= 2 * ADDRESS_CONNECTIONS
                  ? Thread.ofPlatform().daemon()
                  : Thread.ofVirtual();
          try {
            thread.name("metrics").start(() -> serve(client));
          } catch (OutOfMemoryError noThread) { // the process is at its limit of tasks
            end(client);
            client.close();
          }
        } else {
          client.close();
        }
      } catch (IOException e) { // such as too many open files
        log.debug("metrics.listen takes no connection", e);
        LockSupport.parkNanos(ACCEPT_PAUSE_NANOS);
      }
    }
  }

  private synchronized boolean begin(Socket client) {
    int share = open.size() < CROWDED ? ADDRESS_CONNECTIONS : 1;
    if (open.size() >= MAX_CONNECTIONS
        || byAddress.getOrDefault(client.getInetAddress(), 0) >= share) {
      return false;
    }
    byAddress.merge(client.getInetAddress(), 1, Integer::sum);
    return open.add(client);
  }

  private synchronized void end(Socket client) {
    open.remove(client);
    byAddress.computeIfPresent(
        client.getInetAddress(), (address, own) -> own == 1 ? null : (Integer) (own - 1));
  }

  private void serve(Socket client) {
    CompletableFuture<Void> inTime = closeAfter(client, REQUEST_SECONDS);
    try (client) {
      MetricsExchange exchange = MetricsExchange.read(client.getInputStream());
      inTime.complete(null);
      inTime = closeAfter(client, ANSWER_SECONDS);
      String path = exchange.getRequestPath();
      if (path.equals("/metrics")) {
        scrapes.answer(exchange, client);
      } else {
        exchange.answer(Objects.requireNonNullElseGet(pages.page(path), StatusPages::notFound));
        exchange.writeTo(client.getOutputStream());
      }
    } catch (IOException | IllegalArgumentException e) {
      log.debug("metrics.listen: the request of {} ends", client.getInetAddress(), e);
    } catch (RuntimeException e) {
      log.warn("metrics.listen: {}", e.toString());
    } finally {
      inTime.complete(null);
      end(client);
    }
  }

  /** Closes a connection after a time, unless the result is completed before. */
  private static CompletableFuture<Void> closeAfter(Socket client, int seconds) {
    CompletableFuture<Void> inTime = new CompletableFuture<>();
    var _ =
        inTime
            .orTimeout(seconds, TimeUnit.SECONDS)
            .exceptionally(
                late -> {
                  close(client);
                  return null;
                });
    return inTime;
  }

  private static void close(Closeable socket) {
    try {
      socket.close();
    } catch (IOException e) {
      log.debug("metrics.listen: a socket can't be closed", e);
    }
  }

  @Override
  public void close() {
    if (server != null && accepting != null) {
      close(server);
      LockSupport.unpark(accepting);
      try {
        accepting.join(); // the port is free only when accept has returned
      } catch (InterruptedException e) {
        Thread.currentThread().interrupt();
      }
      open.forEach(MetricsEndpoint::close);
    }
    scrapes.close();
  }
}
