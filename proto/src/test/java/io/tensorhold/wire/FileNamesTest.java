package io.tensorhold.wire;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class FileNamesTest {
  @ParameterizedTest
  @ValueSource(
      strings = {"config.json", "1_Pooling/config.json", ".gitattributes", "..a", "a b/ü.txt"})
  void namesInsideOfTheFolder(String name) {
    assertThat(FileNames.isInside(name)).isTrue();
  }

  @ParameterizedTest
  @ValueSource(
      strings = {
        "", ".", "..", "../x", "../../x", "a/../b", "a/..", "/etc/x", "a//b", "a/", "C:x", "..\\x",
        "a\nb"
      })
  void namesThatLeadElsewhere(String name) {
    assertThat(FileNames.isInside(name)).isFalse();
  }

  @ParameterizedTest
  @ValueSource(ints = {300, 100_000})
  void depthIsNoObstacle(int folders) {
    assertThat(FileNames.isInside("a/".repeat(folders) + "b")).isTrue();
    assertThat(FileNames.isInside("a/".repeat(folders) + "..")).isFalse();
  }
}
