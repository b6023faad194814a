package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import java.util.List;
import org.junit.jupiter.api.Test;

class HubApiTest {
  private static final String ETAG = "\"0a1b\"";

  /** Proxies that compress make an ETag weak, and caches may name several. */
  @Test
  void anEtagIsFoundInEachFormOfIfNoneMatch() {
    assertThat(List.of(ETAG, "W/" + ETAG, "\"ff\", " + ETAG, "*"))
        .allMatch(header -> HubApi.isListed(ETAG, header));
    assertThat(HubApi.isListed(ETAG, "\"0a1b2c\"")).isFalse();
    assertThat(HubApi.isListed(ETAG, null)).isFalse();
  }
}
