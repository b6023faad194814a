package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.catalog.CatalogState;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class ExposureTest {
  @Test
  void serverWithoutTheCatalogKnowsOfAccessControlByItsMarker(@TempDir Path data)
      throws IOException {
    Path marker = data.resolve("marker");
    AtomicBoolean hasCatalog = new AtomicBoolean();
    Exposure exposure =
        new Exposure(List.of("0.0.0.0"), true, new CatalogState()::access, hasCatalog::get, marker);
    assertThat(exposure.get()).contains("without access control");
    Files.createFile(marker);
    assertThat(exposure.get()).isEmpty();
    hasCatalog.set(true); // in which it is not enforced
    assertThat(exposure.get()).contains("without access control");
  }
}
