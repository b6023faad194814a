package io.tensorhold.http;

import com.fasterxml.jackson.databind.JsonNode;
import io.netty.handler.codec.http.QueryStringDecoder;
import io.tensorhold.client.TensorholdException;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.stream.Stream;

/**
 * Parameters in a body: URL-encoded, or a JSON object as the Hub's JavaScript client sends them.
 * They are decoded for each use. As objects they take up to forty times their bytes, and hundreds
 * of requests may wait with theirs.
 */
final class Form {
  static final Form EMPTY = new Form(new byte[0]);

  private final byte[] body;

  /**
   * A form that can be decoded.
   *
   * @throws TensorholdException REQUEST_INVALID if it can't
   */
  Form(byte[] body) {
    this.body = body;
    var _ = values("");
  }

  /** The values of a parameter. */
  List<String> values(String parameter) {
    if (body.length == 0) {
      return List.of();
    }
    String text = new String(body, StandardCharsets.UTF_8);
    try {
      if (text.stripLeading().startsWith("{")) {
        JsonNode value = HubUploads.JSON.readTree(text).path(parameter);
        Stream<JsonNode> all = value.isArray() ? value.valueStream() : Stream.of(value);
        return all.filter(JsonNode::isTextual).map(JsonNode::asText).toList();
      }
      // Netty drops the parameters beyond a limit without a word; by default it is 1024.
      return new QueryStringDecoder(text, StandardCharsets.UTF_8, false, body.length)
          .parameters()
          .getOrDefault(parameter, List.of());
    } catch (IOException | IllegalArgumentException e) {
      throw new TensorholdException("REQUEST_INVALID", "the form in the body: " + e.getMessage());
    }
  }
}
