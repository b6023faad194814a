package io.tensorhold.server.store;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.PageCache;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;
import org.rocksdb.Options;
import org.rocksdb.RocksDBException;
import org.rocksdb.SstFileReader;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The table files of a database that are damaged, and that no other replica repairs. RocksDB can't
 * compact them, so they stay until all their keys are deleted, and in its first level for good.
 *
 * <p>What is marked as lost is not read again, so nothing would find them after a restart. A file
 * in the database's directory lists them; it is only a hint of where to look. Thread-safe.
 */
final class DamagedFiles {
  private static final Logger log = LoggerFactory.getLogger(DamagedFiles.class);
  private static final Pattern NAME = Pattern.compile("[0-9]+\\.sst");
  private static final Pattern IN_PATH = Pattern.compile("/(" + NAME + ")");

  private final Path directory;
  private final Path list;
  private final Set<String> names = new TreeSet<>();

  /** Of the database in a directory. */
  DamagedFiles(Path directory) {
    this.directory = directory;
    this.list = directory.resolve("DAMAGED");
  }

  /** Reads all bytes of a table file, and throws unless they match their checksums. */
  static void verify(Path file, Options options) throws RocksDBException {
    try (SstFileReader reader = new SstFileReader(options)) {
      reader.open(file.toString());
      reader.verifyChecksum();
    }
  }

  /** Adds those that an earlier process has listed, unless they are sound or gone by now. */
  synchronized void recall(Options options) {
    try {
      NAME.matcher(Files.readString(list, ISO_8859_1))
          .results()
          .map(name -> name.group())
          .filter(name -> isDamaged(directory.resolve(name), options))
          .forEach(names::add);
      if (names.isEmpty()) {
        Files.delete(list);
      }
    } catch (NoSuchFileException none) {
      // No damage was found.
    } catch (IOException e) {
      log.warn("{} can't be used: {}", list, e.toString());
    }
  }

  private static boolean isDamaged(Path file, Options options) {
    try {
      verify(file, options);
      return false;
    } catch (RocksDBException e) {
      return Files.exists(file);
    }
  }

  private static Optional<String> nameIn(String message) {
    return IN_PATH.matcher(message).results().findFirst().map(name -> name.group(1));
  }

  /** Has the next reads of the file that a message of RocksDB names go to the disk. */
  void distrustCache(String message) {
    nameIn(message).map(directory::resolve).ifPresent(PageCache::drop);
  }

  /** Adds the file that a message of RocksDB names, if any. */
  synchronized void add(String message) {
    if (nameIn(message).map(names::add).orElse(false)) {
      try {
        FileUtil.replace(list, out -> out.write(String.join("\n", names).getBytes(ISO_8859_1)));
      } catch (IOException e) {
        log.warn("a restart will forget the damaged files in {}: {}", directory, e.toString());
      }
    }
  }

  /** Names of those that are still there. */
  synchronized Set<String> names() {
    names.removeIf(name -> Files.notExists(directory.resolve(name)));
    return new TreeSet<>(names);
  }
}
