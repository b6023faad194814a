package io.tensorhold.server.app;

import io.tensorhold.server.base.DataFiles;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.util.Map;
import java.util.Optional;

/**
 * Where a relative {@code data-dir} led last time. The same command in another folder starts an
 * empty cluster, which looks as if all models were lost. This is only a hint: no start fails for
 * it.
 */
final class LastDataDirectory {
  private LastDataDirectory() {}

  /**
   * Notes the directory of a server that has started.
   *
   * @param isNew whether this start has created it
   * @return the directory of the last such start, if that was another one and is still there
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
      Path last = Files.exists(file) ? Path.of(Files.readString(file)) : now;
      Files.createDirectories(file.getParent());
      Files.writeString(file, now.toString());
      boolean other = !last.equals(now) && last.endsWith(given.normalize());
      return Optional.of(last)
          .filter(_ -> isNew && other && Files.exists(new DataFiles(last).identity()));
    } catch (IOException | InvalidPathException e) {
      return Optional.empty();
    }
  }
}
