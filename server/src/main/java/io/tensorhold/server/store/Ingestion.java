package io.tensorhold.server.store;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.Predicate;
import org.rocksdb.EnvOptions;
import org.rocksdb.FlushOptions;
import org.rocksdb.IngestExternalFileOptions;
import org.rocksdb.Options;
import org.rocksdb.RocksDBException;
import org.rocksdb.SstFileWriter;
import org.rocksdb.WriteOptions;

/** Writes a flush as sorted files, which the database then ingests atomically. */
final class Ingestion {
  private final Database database;
  private final Options options;
  private final Path staging;
  private long staged;

  /** Whether the files of the last ingestion are kept: see {@link StagedFiles}. */
  private boolean kept;

  Ingestion(Database database, Options options, Path staging) {
    this.database = database;
    this.options = options;
    this.staging = staging;
  }

  /**
   * Runs a flush; one at a time, and of an open database, whose options are closed with it.
   *
   * @param apart whether the blocks get a file of their own
   * @param before runs between the two
   * @param continues whether to continue after an exception that reports damage of older data
   */
  void run(FlushBatch writes, boolean apart, Runnable before, Predicate<RocksDBException> continues)
      throws RocksDBException {
    settle();
    List<String> files = new ArrayList<>();
    try (EnvOptions env = fileOptions();
        IngestExternalFileOptions ingest = new IngestExternalFileOptions().setMoveFiles(true)) {
      if (apart) {
        try (SstFileWriter writer = stage(env, files)) {
          writes.blocksTo(writer);
          writer.finish();
        }
      }
      try (SstFileWriter writer = stage(env, files)) {
        if (!apart && writes.blockKeys().hasNext()) {
          writes.blocksTo(writer);
          writer.delete(StoreKeys.PADDING_AFTER_BLOCKS);
        }
        writes.restTo(writer);
        writer.finish();
      }
      before.run();
      database.resume(); // after the files: a disk that refuses those would refuse this too
      try {
        ingest(files, ingest);
      } catch (RocksDBException e) {
        if (kept || !continues.test(e)) {
          throw e;
        }
        database.resume();
        cover(writes);
        ingest(files, ingest);
      }
    } finally {
      deleteFiles(files);
    }
  }

  /** Deletes keys, which are in order, atomically; not during a flush. */
  void delete(List<byte[]> keys) throws RocksDBException {
    database.requireOpen();
    settle();
    List<String> files = new ArrayList<>();
    try (EnvOptions env = fileOptions();
        IngestExternalFileOptions ingest = new IngestExternalFileOptions().setMoveFiles(true)) {
      try (SstFileWriter writer = stage(env, files)) {
        for (byte[] key : keys) {
          writer.delete(key);
        }
        writer.finish();
      }
      database.resume();
      ingest(files, ingest);
    } finally {
      deleteFiles(files);
    }
  }

  /** Files that are written for ingestion do not take this from the database's options. */
  private EnvOptions fileOptions() {
    return new EnvOptions().setUseDirectWrites(options.useDirectIoForFlushAndCompaction());
  }

  private void ingest(List<String> files, IngestExternalFileOptions options)
      throws RocksDBException {
    try {
      database.write(
          rocks -> {
            rocks.ingestExternalFile(files, options);
            return null;
          });
    } catch (RocksDBException e) {
      kept = StagedFiles.mayBeRecorded(e);
      throw e;
    }
  }

  /** Opens the database again while the kept files are the only ones, and deletes them then. */
  private void settle() throws RocksDBException {
    if (kept) {
      try {
        database.resume();
      } finally {
        if (database.isOpen()) { // if only for reading: a full disk needs their space
          kept = false;
          deleteLeftovers();
        }
      }
    }
  }

  /** Empties the staging directory of an open database, as far as the disk allows. */
  void deleteLeftovers() {
    try {
      deleteFiles(FileUtil.list(staging).stream().map(Path::toString).toList());
    } catch (IOException leftForTheNextStart) {
      // A flush replaces a file that has its name.
    }
  }

  /**
   * Prepares an ingestion whose first key lies in an unreadable part of a table file.
   *
   * <p>The database looks for overlapping older data level by level, newest file first, and stops
   * at the first overlap. So it gets one in a newer file: a tombstone of an unused key right after
   * the first key.
   */
  private void cover(FlushBatch writes) throws RocksDBException {
    try (WriteOptions write = new WriteOptions().setDisableWAL(true);
        FlushOptions flush = new FlushOptions().setWaitForFlush(true)) {
      database.write(
          rocks -> {
            if (writes.blockKeys().hasNext()) {
              rocks.delete(write, StoreKeys.after(writes.blockKeys().next()));
            }
            rocks.delete(write, Arrays.copyOf(StoreKeys.STATE, StoreKeys.STATE.length + 1));
            rocks.flush(flush);
            return null;
          });
    }
  }

  private void deleteFiles(List<String> files) {
    try {
      for (String file : kept ? List.<String>of() : files) {
        Files.deleteIfExists(Path.of(file));
      }
    } catch (IOException leftForTheNextStart) {
      // The staging directory is emptied at the next start.
    }
  }

  /** Begins a file to be ingested. */
  private SstFileWriter stage(EnvOptions env, List<String> files) throws RocksDBException {
    String file = DataFiles.flush(staging, staged++).toString();
    files.add(file);
    var _ = staging.toFile().mkdir(); // it is mostly empty, and a cleaning job may have taken it
    try {
      Files.deleteIfExists(Path.of(file)); // a leftover may be a link to a file of the database
    } catch (IOException e) {
      throw new RocksDBException(e.toString());
    }
    SstFileWriter writer = new SstFileWriter(env, options);
    try {
      writer.open(file);
      return writer;
    } catch (RocksDBException e) {
      writer.close();
      throw e;
    }
  }
}
