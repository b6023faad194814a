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
   * @return the latest other directory of that name that is still there; of any name if either has
   *     the default's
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
      return others.stream().filter(one -> isNew && mayBeMeant(one, now)).findFirst();
    } catch (IOException | InvalidPathException e) {
      return Optional.empty();
    }
  }

  /** The default stands for any name: clients that find no server suggest a start without flags. */
  private static boolean mayBeMeant(Path earlier, Path now) {
    String standard = ServerConfig.DEFAULTS.dataDir();
    return earlier.endsWith(standard)
        || now.endsWith(standard)
        || Objects.equals(earlier.getFileName(), now.getFileName());
  }

  private static boolean hasServer(Path directory) {
    return Files.exists(new DataFiles(directory).identity());
  }
}
