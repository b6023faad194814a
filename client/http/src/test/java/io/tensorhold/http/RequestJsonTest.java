package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.core.exc.StreamConstraintsException;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.List;
import org.junit.jupiter.api.Test;

class RequestJsonTest {
  private static String name(JsonFactory factory) throws IOException {
    byte[] body = "{\"of a caller\": 0}".getBytes(StandardCharsets.UTF_8);
    try (JsonParser json = factory.createParser(new ByteArrayInputStream(body))) {
      json.nextToken();
      return json.nextFieldName();
    }
  }

  /** A parser keeps the name of each open object's field, however long it is. */
  @Test
  void deepNestingIsRefused() throws IOException {
    String body = "{\"name\":".repeat(100) + 0 + "}".repeat(100);
    try (JsonParser json = CommitRequest.JSON.createParser(body)) {
      json.nextToken();
      assertThatThrownBy(json::skipChildren).isInstanceOf(StreamConstraintsException.class);
    }
  }

  @Test
  void treeOfVeryManyTokensIsRefused() throws IOException {
    String file = "{\"path\":\"a\",\"size\":1,\"sample\":\"\"},";
    assertThat(HubUploads.JSON.readTree("[" + file.repeat(8000) + "0]")).hasSize(8001);
    byte[] nested = ("[" + "[[]],".repeat(20_000) + "0]").getBytes(StandardCharsets.UTF_8);
    assertThatThrownBy(() -> HubUploads.JSON.readTree(new ByteArrayInputStream(nested)))
        .isInstanceOf(StreamConstraintsException.class);
  }

  /** A parser that kept them would return the same string again. */
  @Test
  void namesOfFieldsAreNotKept() throws IOException {
    for (JsonFactory factory : List.of(CommitRequest.JSON, HubUploads.JSON.getFactory())) {
      assertThat(name(factory)).isEqualTo("of a caller").isNotSameAs(name(factory));
    }
  }
}
