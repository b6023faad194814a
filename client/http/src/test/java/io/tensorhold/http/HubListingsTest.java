package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;

class HubListingsTest {
  /** Otherwise some clients could not load one version of a thousand. */
  @Test
  void datesHaveMillisecondsAlsoIfTheseAreZero() {
    assertThat(HubListings.date(1_000)).isEqualTo("1970-01-01T00:00:01.000Z");
    assertThat(HubListings.date(1_660_893_578_120L)).isEqualTo("2022-08-19T07:19:38.120Z");
  }
}
