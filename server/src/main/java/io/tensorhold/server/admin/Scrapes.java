package io.tensorhold.server.admin;

import io.prometheus.metrics.exporter.common.PrometheusScrapeHandler;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/**
 * Bounds what scrapes take, which need no token: one thread renders their pages in turn, and pages
 * that clients don't read give way to newer ones. Thread-safe.
 */
final class Scrapes implements AutoCloseable {
  /** Of all pages that are being sent; the latest is kept whatever its size. */
  private static final long UNSENT_BYTES = 8 << 20;

  private final PrometheusScrapeHandler metrics;
  private final ExecutorService renderer =
      Executors.newSingleThreadExecutor(Thread.ofPlatform().daemon().name("scrapes").factory());

  /** Bytes of the pages, oldest first. */
  private final LinkedHashMap<Socket, Integer> unsent = new LinkedHashMap<>();

  private long unsentBytes;

  Scrapes(PrometheusScrapeHandler metrics) {
    this.metrics = metrics;
  }

  /** Renders and sends a page, in the format that is asked for. */
  void answer(MetricsExchange exchange, Socket client) throws IOException {
    try {
      if (CompletableFuture.supplyAsync(() -> render(exchange, client), renderer).join()) {
        exchange.writeTo(client.getOutputStream());
      }
    } finally {
      forget(client);
    }
  }

  /** False if the connection has run out of time, or the request is malformed. */
  private boolean render(MetricsExchange exchange, Socket client) {
    if (client.isClosed()) {
      return false;
    }
    try {
      metrics.handleRequest(exchange);
      keep(client, exchange.bodyBytes());
      return true;
    } catch (IllegalArgumentException malformed) {
      return false;
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  private synchronized void keep(Socket client, int bytes) throws IOException {
    unsent.put(client, bytes);
    unsentBytes += bytes;
    while (unsentBytes > UNSENT_BYTES && unsent.size() > 1) {
      Map.Entry<Socket, Integer> oldest = unsent.pollFirstEntry();
      unsentBytes -= oldest.getValue();
      oldest.getKey().close();
    }
  }

  private synchronized void forget(Socket client) {
    Integer bytes = unsent.remove(client);
    unsentBytes -= bytes == null ? 0 : bytes;
  }

  @Override
  public void close() {
    renderer.shutdown();
  }
}
