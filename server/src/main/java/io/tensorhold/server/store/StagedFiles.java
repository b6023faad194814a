package io.tensorhold.server.store;

import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.NotDirectoryException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/**
 * Gives a database back the files of an ingestion whose fsync of the MANIFEST has failed. RocksDB
 * deletes its links to them then, although the record that names them may have been written: the
 * database could never be opened again. It checks sizes and ids of files against that record.
 */
final class StagedFiles {
  private static final Pattern MISSING = Pattern.compile("/([0-9]+)\\.sst");

  /** A way to open the database. */
  interface Opening {
    RocksDB open() throws RocksDBException;
  }

  private final Path directory;
  private final Path staging;

  /** The files in a staging directory, for the database in another. */
  StagedFiles(Path directory, Path staging) {
    this.directory = directory;
    this.staging = staging;
  }

  /** Whether an ingestion that has failed so may be recorded, and its files have to stay. */
  static boolean mayBeRecorded(RocksDBException failure) {
    return String.valueOf(failure.getMessage()).contains("MANIFEST");
  }

  /**
   * Opens the database, with the staged files if it lacks some. It counts as damaged only if the
   * disk has let all of them be tried.
   */
  RocksDB open(Opening opening) throws RocksDBException {
    try {
      return opening.open();
    } catch (RocksDBException failure) {
      String message = String.valueOf(failure.getMessage());
      Matcher missing = MISSING.matcher(message);
      if (message.contains("No such file") && missing.find()) {
        List<Path> files = staged();
        for (int position = 0; position < files.size(); position++) {
          try {
            return openWith(opening, files, Long.parseLong(missing.group(1)) - position);
          } catch (IOException e) {
            throw new RocksDBException(e.toString());
          } catch (RocksDBException e) {
            if (!StoreException.isDamage(e)) {
              throw e;
            }
            failure.addSuppressed(e);
          }
        }
      }
      throw failure;
    }
  }

  /** In the order of their numbers. */
  private List<Path> staged() throws RocksDBException {
    try {
      return FileUtil.list(staging).stream()
          .filter(file -> file.toString().endsWith(".sst"))
          .sorted(
              Comparator.<Path>comparingInt(file -> file.toString().length())
                  .thenComparing(Comparator.naturalOrder()))
          .toList();
    } catch (NoSuchFileException | NotDirectoryException none) {
      return List.of();
    } catch (IOException e) {
      throw new RocksDBException(e.toString());
    }
  }

  /** An ingestion gives its files consecutive numbers. */
  private RocksDB openWith(Opening opening, List<Path> files, long first)
      throws IOException, RocksDBException {
    List<Path> links = new ArrayList<>();
    try {
      for (int i = 0; i < files.size(); i++) {
        Path link = directory.resolve(String.format(Locale.ROOT, "%06d.sst", first + i));
        if (Files.notExists(link)) {
          links.add(Files.createLink(link, files.get(i)));
        }
      }
      FileUtil.force(directory);
      RocksDB opened = opening.open();
      links.clear();
      return opened;
    } finally {
      for (Path link : links) {
        Files.deleteIfExists(link);
      }
    }
  }
}
