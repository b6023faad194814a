package io.tensorhold.server.admin;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.prometheus.metrics.exporter.common.PrometheusScrapeHandler;
import io.prometheus.metrics.model.registry.Collector;
import io.prometheus.metrics.model.registry.PrometheusRegistry;
import io.prometheus.metrics.model.snapshots.GaugeSnapshot;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

class ScrapesTest {
  private static final int PAGE_BYTES = 5 << 20;

  @Test
  void anUnreadPageGivesWayToTheNext() throws Exception {
    PrometheusRegistry registry = new PrometheusRegistry();
    var value = GaugeSnapshot.GaugeDataPointSnapshot.builder().value(1).build();
    Collector large =
        () ->
            GaugeSnapshot.builder()
                .name("large")
                .help("x".repeat(PAGE_BYTES))
                .dataPoint(value)
                .build();
    registry.register(large);
    try (Scrapes scrapes = new Scrapes(new PrometheusScrapeHandler(registry));
        ServerSocket server = new ServerSocket(0, 2, InetAddress.getLoopbackAddress());
        Socket stalled = new Socket();
        Socket reading = new Socket()) {
      Future<?> first = scrape(scrapes, server, stalled);
      assertThat(stalled.getInputStream().read()).isEqualTo('H');
      Future<?> second = scrape(scrapes, server, reading);
      assertThat(reading.getInputStream().readAllBytes().length).isGreaterThan(PAGE_BYTES);
      second.get(20, TimeUnit.SECONDS);
      assertThatThrownBy(() -> first.get(20, TimeUnit.SECONDS))
          .hasCauseInstanceOf(IOException.class);
    }
  }

  private static Future<?> scrape(Scrapes scrapes, ServerSocket server, Socket client)
      throws IOException {
    client.setReceiveBufferSize(256 << 10);
    client.setSoTimeout(20_000);
    client.connect(server.getLocalSocketAddress());
    client
        .getOutputStream()
        .write("GET /metrics HTTP/1.1\r\n\r\n".getBytes(StandardCharsets.UTF_8));
    Socket accepted = server.accept();
    accepted.setSendBufferSize(256 << 10);
    FutureTask<Boolean> answer =
        new FutureTask<>(
            () -> {
              try (accepted) {
                scrapes.answer(MetricsExchange.read(accepted.getInputStream()), accepted);
                return true;
              }
            });
    Thread.startVirtualThread(answer);
    return answer;
  }
}
