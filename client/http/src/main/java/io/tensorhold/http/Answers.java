package io.tensorhold.http;

import com.fasterxml.jackson.databind.ObjectMapper;
import io.netty.handler.codec.http.HttpMethod;
import io.netty.handler.codec.http.HttpResponseStatus;
import io.tensorhold.client.TensorholdException;
import java.io.IOException;
import java.io.OutputStream;
import java.util.Map;
import org.jspecify.annotations.Nullable;

/** Answers in JSON, and errors in the form that the Hub's clients know. */
final class Answers {
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final String TYPE = "application/json; charset=utf-8";

  /** Of a message in a header: clients limit those. */
  private static final int HEADER_CHARS = 1024;

  /** Kept of either end of a message in a body, for which a refusal takes no share of memory. */
  private static final int END_CHARS = 2048;

  private Answers() {}

  static void json(Exchange exchange, Object content) throws IOException {
    json(exchange, HttpResponseStatus.OK, content);
  }

  static void json(Exchange exchange, HttpResponseStatus status, Object content)
      throws IOException {
    // Measured first: with its escapes, JSON can be six times as long as the texts in it.
    Counter counter = new Counter();
    JSON.writeValue(counter, content);
    exchange.send(status, TYPE, counter.bytes, () -> JSON.writeValueAsBytes(content));
  }

  /** Counts bytes and drops them. */
  private static final class Counter extends OutputStream {
    private long bytes;

    @Override
    public void write(int one) {
      bytes++;
    }

    @Override
    public void write(byte[] some, int offset, int length) {
      bytes += length;
    }
  }

  static void refuse(Exchange exchange, TensorholdException e) throws IOException {
    switch (e.reason()) {
      case "MODEL_UNKNOWN" ->
          refuse(exchange, HttpResponseStatus.NOT_FOUND, "RepoNotFound", e.getMessage());
      case "VERSION_UNKNOWN" ->
          refuse(exchange, HttpResponseStatus.NOT_FOUND, "RevisionNotFound", e.getMessage());
      case "UNAUTHENTICATED" -> {
        exchange.set("WWW-Authenticate", "Bearer realm=\"tensorhold\"");
        // The cluster was shown a stand-in for a missing token, and takes that for a revoked one.
        String why =
            exchange.token().isEmpty()
                ? "this cluster has access control, and the request shows no token (HF_TOKEN)"
                : e.getMessage();
        refuse(exchange, HttpResponseStatus.UNAUTHORIZED, denial(exchange, e), why);
      }
      case String reason when reason.equals("LIMIT") && e.details().containsKey("retry") -> {
        exchange.set("Retry-After", 1);
        refuse(exchange, HttpResponseStatus.TOO_MANY_REQUESTS, reason, e.getMessage());
      }
      case "PERMISSION_DENIED" ->
          refuse(exchange, HttpResponseStatus.FORBIDDEN, denial(exchange, e), e.getMessage());
      case "FILE_UNKNOWN" ->
          refuse(exchange, HttpResponseStatus.NOT_FOUND, "EntryNotFound", e.getMessage());
      case "PARENT_COMMIT" ->
          refuse(exchange, HttpResponseStatus.PRECONDITION_FAILED, e.reason(), e.getMessage());
      case "DISK_FULL" ->
          refuse(exchange, HttpResponseStatus.INSUFFICIENT_STORAGE, e.reason(), e.getMessage());
      case "REQUEST_TOO_LARGE" ->
          refuse(exchange, HttpResponseStatus.REQUEST_ENTITY_TOO_LARGE, e.reason(), e.getMessage());
      case "HOST_UNKNOWN" ->
          refuse(exchange, HttpResponseStatus.FORBIDDEN, e.reason(), e.getMessage());
      case "UNAVAILABLE", "DEADLINE_EXCEEDED", "NOT_LEADER", "INTERNAL", "UNKNOWN" ->
          refuse(exchange, HttpResponseStatus.SERVICE_UNAVAILABLE, e.reason(), e.getMessage());
      default -> refuse(exchange, HttpResponseStatus.BAD_REQUEST, e.reason(), e.getMessage());
    }
  }

  static void refuse(
      Exchange exchange, HttpResponseStatus status, String code, @Nullable String message)
      throws IOException {
    String text = message == null ? code : message;
    exchange.set("X-Error-Code", code);
    exchange.set("X-Error-Message", text.substring(0, Math.min(HEADER_CHARS, text.length())));
    exchange.sendAtOnce(status, TYPE, JSON.writeValueAsBytes(Map.of("error", shortened(text))));
  }

  /** A message may quote much of a request; what to do stands at its end. */
  private static String shortened(String text) {
    return text.length() <= 2 * END_CHARS
        ? text
        : text.substring(0, END_CHARS) + " … " + text.substring(text.length() - END_CHARS);
  }

  /** To the Hub's clients a gated repository is missing, which a deletion may take for success. */
  private static String denial(Exchange exchange, TensorholdException e) {
    return exchange.is(HttpMethod.DELETE) ? e.reason() : "GatedRepo";
  }
}
