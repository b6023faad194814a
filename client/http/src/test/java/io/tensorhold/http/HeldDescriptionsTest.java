package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;

class HeldDescriptionsTest {
  private final HeldDescriptions descriptions = new HeldDescriptions(90);

  @Test
  void aDescriptionCountsOnceAndUntilItsLastHolderIsDone() {
    Object huge = new Object();
    try (var first = descriptions.hold("ann", huge, 1, 1000)) {
      try (var second = descriptions.hold("ann", huge, 1, 1000)) {
        assertThat(first).isNotNull();
        assertThat(second).isNotNull();
      }
      assertThat(descriptions.hold("ann", new Object(), 2, 20)).isNull();
      try (var other = descriptions.hold("bob", new Object(), 2, 20)) {
        assertThat(other).isNotNull();
      }
    }
    assertThat(descriptions.hold("ann", new Object(), 2, 20)).isNotNull();
  }

  @Test
  void hugeDescriptionsOfTwoModelsAreNeitherMadeNorHeldTogether() {
    try (var _ = descriptions.hold("ann", new Object(), 1, 80)) {
      assertThat(descriptions.admits(1, 80)).isTrue();
      assertThat(descriptions.admits(2, 80)).isFalse();
      assertThat(descriptions.hold("bob", new Object(), 2, 80)).isNull();
    }
    assertThat(descriptions.admits(2, 1000)).isTrue();
  }
}
