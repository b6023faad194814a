package io.tensorhold.server.app;

import static org.assertj.core.api.Assertions.assertThat;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class LastDataDirectoryTest {
  @TempDir private Path home;

  @Test
  void newDirectoryOfTheSameRelativeNameTellsOfTheLastOne() throws IOException {
    Map<String, String> environment = Map.of("HOME", home.toString());
    Path noted = home.resolve(".local/state/tensorhold/last-data-dir");
    Path elsewhere = Files.createDirectories(home.resolve("project/data"));
    Files.createFile(elsewhere.resolve("IDENTITY"));

    assertThat(LastDataDirectory.note(elsewhere, true, environment)).isEmpty();
    assertThat(noted).doesNotExist();
    assertThat(LastDataDirectory.note(Path.of("data"), true, environment)).isEmpty();
    assertThat(noted).hasContent(Path.of("data").toAbsolutePath().toString());

    Files.writeString(noted, elsewhere.toString());
    assertThat(LastDataDirectory.note(Path.of("data"), true, environment)).contains(elsewhere);
    Files.writeString(noted, elsewhere.toString());
    assertThat(LastDataDirectory.note(Path.of("data"), false, environment)).isEmpty();
    Files.writeString(noted, elsewhere.toString());
    assertThat(LastDataDirectory.note(Path.of("second"), true, environment)).isEmpty();
  }

  private Map<String, String> afterAStartIn(Path directory) throws IOException {
    Files.createFile(Files.createDirectories(directory).resolve("IDENTITY"));
    Map<String, String> environment = Map.of("HOME", home.toString());
    Path relative = Path.of("").toAbsolutePath().relativize(directory);
    assertThat(LastDataDirectory.note(relative, true, environment)).isEmpty();
    return environment;
  }

  /** Clients that find no server name {@code tensorhold server}, without flags. */
  @Test
  void defaultDirectoryTellsOfTheLastOneOfAnyName() throws IOException {
    Path elsewhere = home.resolve("project/data");
    Path standard = Path.of(ServerConfig.DEFAULTS.dataDir());
    assertThat(LastDataDirectory.note(standard, true, afterAStartIn(elsewhere)))
        .contains(elsewhere);
  }

  @Test
  void directoryOfAnyNameTellsOfTheDefaultOne() throws IOException {
    Path standard = home.resolve("project").resolve(ServerConfig.DEFAULTS.dataDir());
    assertThat(LastDataDirectory.note(Path.of("data"), true, afterAStartIn(standard)))
        .contains(standard);
  }

  @Test
  void startsWithOtherNamesDoNotHideIt() throws IOException {
    Path elsewhere = home.resolve("project/data");
    Map<String, String> environment = afterAStartIn(elsewhere);
    assertThat(LastDataDirectory.note(Path.of("second"), true, environment)).isEmpty();
    assertThat(LastDataDirectory.note(Path.of("../data"), true, environment)).contains(elsewhere);
  }
}
