package io.tensorhold.server.base;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Locale;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A data directory is the same whatever the locale of the server that opens it. */
class DataFilesTest {
  private static final Locale PERSIAN = Locale.of("fa", "IR");

  @Test
  void shardsHaveAsciiDigitsInEveryLocale(@TempDir Path folder) {
    Locale usual = Locale.getDefault(Locale.Category.FORMAT);
    Locale.setDefault(Locale.Category.FORMAT, PERSIAN);
    try {
      assertThat(new DataFiles(folder).shard(12).directory()).hasFileName("012");
    } finally {
      Locale.setDefault(Locale.Category.FORMAT, usual);
    }
  }

  @Test
  void shardThatWasNamedInOtherDigitsIsFound(@TempDir Path folder) throws IOException {
    assumeTrue("UTF-8".equals(System.getProperty("sun.jnu.encoding")), "names of files in UTF-8");
    DataFiles files = new DataFiles(folder);
    Path former =
        Files.createDirectories(files.shards().resolve(String.format(PERSIAN, "%03d", 12)));
    assertThat(former.getFileName().toString()).isNotEqualTo("012");
    assertThat(files.shard(12).directory()).isEqualTo(former);
    assertThat(files.shard(1).directory()).hasFileName("001");
  }
}
