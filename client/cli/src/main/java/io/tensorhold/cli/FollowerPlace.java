package io.tensorhold.cli;

import io.tensorhold.client.TableVersion;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * How far the copy of a table has come: the file of {@code follow --place}, a line for each field.
 * Files of earlier releases have only the last one.
 *
 * @param source MODEL/TABLE, by their names; empty if it is not known
 * @param copy CLUSTER:TABLE, by their ids, and the terms of a CHECKPOINTED source; empty if it is
 *     not known
 * @param version of the source that this copy has
 */
record FollowerPlace(String source, String copy, TableVersion version) {
  /** The content of a file; null if there is none. */
  static @Nullable FollowerPlace read(Path file) throws IOException {
    if (Files.notExists(file)) {
      return null;
    }
    String text = Files.readString(file).strip();
    List<String> lines = text.lines().toList();
    return lines.size() == 3
        ? new FollowerPlace(lines.get(0), lines.get(1), TableVersion.parse(lines.get(2)))
        : new FollowerPlace("", "", TableVersion.parse(text));
  }

  void write(Path file) throws IOException {
    Path next = file.resolveSibling(file.getFileName() + ".new");
    Files.writeString(next, source + "\n" + copy + "\n" + version + "\n");
    Files.move(next, file, StandardCopyOption.ATOMIC_MOVE, StandardCopyOption.REPLACE_EXISTING);
  }
}
