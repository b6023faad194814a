package io.tensorhold.client.internal.copy;

import static org.assertj.core.api.Assertions.assertThat;

import java.time.Duration;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class BatchWindowTest {
  @ParameterizedTest
  @CsvSource({"30, 8", "300, 4", "1500, 2", "10000, 1"})
  void followsTheTimeThatALinkTakesForABatch(long millis, int batches) {
    BatchWindow window = new BatchWindow(8);
    for (int i = 0; i < 20; i++) {
      window.answeredAfter(Duration.ofMillis(millis * window.batches()));
    }
    assertThat(window.batches()).isEqualTo(batches);
  }
}
