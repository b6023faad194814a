package io.tensorhold.client.internal.engine;

import io.tensorhold.client.checkpoint.Checkpoint;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** The files of one kind of engine: numbered updates, each of what changed since the one before. */
public interface EngineFiles {
  /** Whether changes are told by bytes, not by elements. */
  boolean byBytes();

  /**
   * Why the engine may not take changes against the tensors that were read from its checkpoint; ""
   * if it does.
   */
  String unchangeable(Checkpoint read) throws IOException;

  /** The folder that an engine loads, given that folder or a file in it. */
  static Path folderOf(Path checkpoint) {
    return Files.isDirectory(checkpoint) ? checkpoint : checkpoint.toAbsolutePath().getParent();
  }

  /** Whether an update is there. */
  boolean exists(int number);

  /** The highest number of an update that is there, whoever wrote it; 0 if there is none. */
  long highest() throws IOException;

  /** The highest number that the first group of a pattern has in the names of a folder, or 0. */
  static long highest(Path folder, Pattern names) throws IOException {
    try (Stream<Path> files = Files.list(folder)) {
      return files
          .map(file -> names.matcher(String.valueOf(file.getFileName())))
          .filter(Matcher::matches)
          .mapToLong(name -> Long.parseLong(name.group(1)))
          .max()
          .orElse(0);
    }
  }

  /**
   * Writes an update. It appears whole or not at all, in place of any with its number.
   *
   * @param weights as they are after it
   * @param whole whether the changes are all units, since nobody knows what engines have
   * @return why it has the whole model though it was not asked to; else ""
   */
  String write(int number, ChangedUnits changes, EngineWeights weights, boolean whole)
      throws IOException;

  /**
   * Makes room: whatever update an engine has, the newest one and those that stay lead to the same
   * weights.
   *
   * @param latest number of the newest update
   * @param whole whether that has every element, so that nobody needs what an earlier one has
   */
  void tidy(int latest, EngineWeights weights, boolean whole) throws IOException;
}
