package io.tensorhold.server.app;

import io.tensorhold.server.base.DataFiles;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.stream.Stream;

/**
 * Where a relative {@code data-dir} led last time. The same command in another folder starts an
 * empty cluster, which looks as if all models were lost. This is only a hint: no start fails for
 * it.
 */
final class LastDataDirectory {
  /** Directories in the file, a line each, the latest first. */
  private static final int KEPT = 20;

  private LastDataDirectory() {}

  /**
   * Notes the directory of a server that has started.
   *
   * @param isNew whether no server had run there
   * @return the latest other directory of that name that is still there; for the default, of any
   */
  static Optional<Path> note(Path given, boolean isNew, Map<String, String> environment) {
    String home = environment.getOrDefault("HOME", "");
    String state = environment.getOrDefault("XDG_STATE_HOME", home + "/.local/state");
    if (given.isAbsolute() || (home.isEmpty() && !environment.containsKey("XDG_STATE_HOME"))) {
      return Optional.empty();
    }
    try {
      Path file = Path.of(state, "tensorhold", "last-data-dir");
      Path now = given.toAbsolutePath().normalize();
      List<Path> others =
          (Files.exists(file) ? Files.readAllLines(file) : List.<String>of())
              .stream().map(Path::of).filter(one -> !one.equals(now) && hasServer(one)).toList();
      Files.createDirectories(file.getParent());
      Files.write(
          file,
          Stream.concat(Stream.of(now), others.stream()).limit(KEPT).map(Path::toString).toList());
      // Clients that find no server suggest a start without flags.
      boolean unnamed = given.equals(Path.of(ServerConfig.DEFAULTS.dataDir()));
      return others.stream()
          .filter(one -> isNew && (unnamed || Objects.equals(one.getFileName(), now.getFileName())))
          .findFirst();
    } catch (IOException | InvalidPathException e) {
      return Optional.empty();
    }
  }

  private static boolean hasServer(Path directory) {
    return Files.exists(new DataFiles(directory).identity());
  }
}
