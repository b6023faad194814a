package io.tensorhold.server.store;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * The table files of a database that are damaged, and that no other replica repairs. RocksDB can't
 * compact them, so they stay until all their keys are deleted, and in its first level for good.
 * Thread-safe.
 */
final class DamagedFiles {
  private static final Pattern NAME = Pattern.compile("/([0-9]+\\.sst)");

  private final Path directory;
  private final Set<String> names = new TreeSet<>();

  /** Of the database in a directory. */
  DamagedFiles(Path directory) {
    this.directory = directory;
  }

  /** Adds the file that a message of RocksDB names, if any. */
  synchronized void add(String message) {
    Matcher name = NAME.matcher(message);
    if (name.find()) {
      names.add(name.group(1));
    }
  }

  /** Names of those that are still there. */
  synchronized Set<String> names() {
    names.removeIf(name -> Files.notExists(directory.resolve(name)));
    return new TreeSet<>(names);
  }
}
