package io.tensorhold.server.admin;

import io.prometheus.metrics.exporter.common.PrometheusHttpExchange;
import io.prometheus.metrics.exporter.common.PrometheusHttpRequest;
import io.prometheus.metrics.exporter.common.PrometheusHttpResponse;
import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.Enumeration;
import java.util.Objects;
import org.jspecify.annotations.Nullable;

/** A request of HTTP/1 without a body, and its answer, which is in memory until it is whole. */
final class MetricsExchange
    implements PrometheusHttpExchange, PrometheusHttpRequest, PrometheusHttpResponse {
  private static final int HEAD_BYTES = 8 << 10;
  private static final int READ_BYTES = 512;

  /** Stays text: as objects, short headers would take many times their size. */
  private final String head;

  private final String method;
  private final URI target;
  private final StringBuilder headers = new StringBuilder();
  private final ByteArrayOutputStream body = new ByteArrayOutputStream();
  private int status;

  private MetricsExchange(String head) {
    String[] first = head.lines().findFirst().orElse("").split(" ", 3);
    if (first.length < 3) {
      throw new IllegalArgumentException("no request of HTTP/1");
    }
    this.head = head;
    this.method = first[0];
    this.target = URI.create(first[1].replace("[", "%5B").replace("]", "%5D")); // as in name[]=
  }

  /**
   * Reads the head of a request.
   *
   * @throws IllegalArgumentException if it is none
   */
  static MetricsExchange read(InputStream socket) throws IOException {
    InputStream in = new BufferedInputStream(socket, READ_BYTES);
    StringBuilder head = new StringBuilder();
    for (int count = 0; count < HEAD_BYTES; count++) {
      int next = in.read();
      if (next < 0) {
        break;
      }
      if (next == '\n' && !head.isEmpty() && head.charAt(head.length() - 1) == '\n') {
        return new MetricsExchange(head.toString());
      }
      if (next != '\r') {
        head.append((char) next);
      }
    }
    throw new IOException(
        "the head of a request is cut off, or above %d bytes".formatted(HEAD_BYTES));
  }

  void answer(StatusPages.Page page) {
    status = page.status();
    setHeader("Content-Type", page.type());
    body.writeBytes(page.text().getBytes(StandardCharsets.UTF_8));
  }

  int bodyBytes() {
    return body.size();
  }

  void writeTo(OutputStream out) throws IOException {
    String reason =
        switch (status) {
          case 200 -> "OK";
          case 404 -> "Not Found";
          case 503 -> "Service Unavailable";
          default -> "Error";
        };
    boolean withBody = !method.equals("HEAD");
    if (withBody) {
      headers.append("Content-Length: ").append(body.size()).append("\r\n");
    }
    String first = "HTTP/1.1 " + status + " " + reason + "\r\n";
    out.write((first + headers + "Connection: close\r\n\r\n").getBytes(StandardCharsets.US_ASCII));
    if (withBody) {
      body.writeTo(out);
    }
  }

  @Override
  public String getMethod() {
    return method;
  }

  @Override
  public String getRequestPath() {
    return Objects.requireNonNullElse(target.getPath(), "");
  }

  @Override
  public @Nullable String getQueryString() {
    return target.getRawQuery();
  }

  @Override
  public Enumeration<String> getHeaders(String name) {
    return Collections.enumeration(
        head.lines()
            .filter(line -> line.regionMatches(true, 0, name + ":", 0, name.length() + 1))
            .map(line -> line.substring(name.length() + 1).strip())
            .toList());
  }

  @Override
  public void setHeader(String name, String value) {
    if (!name.equalsIgnoreCase("Content-Length")) {
      headers.append(name).append(": ").append(value).append("\r\n");
    }
  }

  @Override
  public OutputStream sendHeadersAndGetBody(int code, int contentLength) {
    status = code;
    return body;
  }

  @Override
  public PrometheusHttpRequest getRequest() {
    return this;
  }

  @Override
  public PrometheusHttpResponse getResponse() {
    return this;
  }

  @Override
  public void handleException(IOException e) throws IOException {
    throw e;
  }

  @Override
  public void handleException(RuntimeException e) {
    throw e;
  }

  @Override
  public void close() {
    // The connection is closed when the answer is written.
  }
}
