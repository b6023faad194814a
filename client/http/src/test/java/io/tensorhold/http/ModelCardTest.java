package io.tensorhold.http;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.charset.StandardCharsets;
import org.junit.jupiter.api.Test;

/** What is taken from a card's YAML. */
class ModelCardTest {
  private static ModelCard nested(int levels) {
    String card = "---\na: " + "[".repeat(levels) + "]".repeat(levels) + "\nlicense: mit\n---\n";
    return ModelCard.parse(card.getBytes(StandardCharsets.UTF_8));
  }

  @Test
  void deeplyNestedCardCountsAsNone() {
    assertThat(nested(31).values("license")).containsExactly("mit");
    assertThat(nested(32)).isEqualTo(ModelCard.NONE);
  }

  @Test
  void nameOfAnAliasIsNoValue() {
    byte[] card = "---\nx: &l [p]\ntags: *l\n---\n".getBytes(StandardCharsets.UTF_8);
    assertThat(ModelCard.parse(card).values("tags")).isEmpty();
  }

  @Test
  void emptyFieldHasNoValue() {
    byte[] card = "---\ntags:\nlicense: mit\n---\n".getBytes(StandardCharsets.UTF_8);
    assertThat(ModelCard.parse(card).fields()).containsOnlyKeys("license");
  }
}
