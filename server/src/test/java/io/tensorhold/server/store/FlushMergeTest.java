package io.tensorhold.server.store;

import static org.assertj.core.api.Assertions.assertThat;

import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.rocksdb.EnvOptions;
import org.rocksdb.IngestExternalFileOptions;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.Options;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;
import org.rocksdb.SstFileWriter;

/** A database whose own compactions never come, as on a machine that is always busy. */
class FlushMergeTest {
  private static final int FLUSHES = 150;
  private static final int KEYS = 20_000;

  @TempDir private Path folder;

  private static byte[] bytes(int number) {
    return ByteBuffer.allocate(4).putInt(number).array();
  }

  /** Writes some of the keys, with the number of the flush as their value. */
  private long flush(RocksDB rocks, Options options, int number, Map<Integer, Integer> expected)
      throws RocksDBException {
    String file = folder.resolve(number + ".sst").toString();
    try (EnvOptions env = new EnvOptions();
        IngestExternalFileOptions ingest = new IngestExternalFileOptions().setMoveFiles(true);
        SstFileWriter writer = new SstFileWriter(env, options)) {
      writer.open(file);
      for (int key : new Random(number).ints(1000, 0, KEYS).distinct().sorted().toArray()) {
        writer.put(bytes(key), bytes(number));
        expected.put(key, number);
      }
      writer.finish();
      long written = writer.fileSize();
      rocks.ingestExternalFile(List.of(file), ingest);
      return written;
    }
  }

  @Test
  @Tag("long")
  void flushesLeaveFewFilesAndAreRewrittenSeldom() throws RocksDBException {
    RocksLibrary.load();
    Map<Integer, Integer> expected = new HashMap<>();
    long flushed = 0;
    long merged = 0;
    try (Options options = new Options().setCreateIfMissing(true).setDisableAutoCompactions(true);
        RocksDB rocks = RocksDB.open(options, folder.resolve("db").toString())) {
      for (int i = 0; i < FLUSHES; i++) {
        flushed += flush(rocks, options, i, expected);
        List<String> before = names(rocks);
        FlushMerge.run(rocks, Set.of(), Long.MAX_VALUE);
        List<LiveFileMetaData> after = rocks.getLiveFilesMetaData();
        assertThat(after).hasSizeLessThanOrEqualTo(FlushMerge.MOST);
        merged +=
            after.stream()
                .filter(file -> !before.contains(file.fileName()))
                .mapToLong(LiveFileMetaData::size)
                .sum();
      }
      assertThat(merged).isBetween(1L, 4 * flushed);
      assertHolds(rocks, expected);
    }
  }

  @Test
  void flushesDuringAMergeStayTheNewest() throws Exception {
    RocksLibrary.load();
    Map<Integer, Integer> expected = new HashMap<>();
    try (Options options = new Options().setCreateIfMissing(true).setDisableAutoCompactions(true);
        RocksDB rocks = RocksDB.open(options, folder.resolve("db").toString());
        ExecutorService merger = Executors.newSingleThreadExecutor()) {
      int flushes = 0;
      while (!FlushMerge.isBehind(rocks, Set.of()) && flushes < FLUSHES) {
        var _ = flush(rocks, options, flushes++, expected);
      }
      assertThat(rocks.getProperty("rocksdb.num-files-at-level0")).isEqualTo("24");
      Callable<Boolean> merge =
          () -> {
            FlushMerge.run(rocks, Set.of(), Long.MAX_VALUE);
            return FlushMerge.isBehind(rocks, Set.of());
          };
      Future<Boolean> running = merger.submit(merge);
      while (!running.isDone() && flushes < FLUSHES) {
        var _ = flush(rocks, options, flushes++, expected);
      }
      var _ = running.get();
      assertThat(merge.call()).isFalse();
      assertHolds(rocks, expected);
    }
  }

  private static void assertHolds(RocksDB rocks, Map<Integer, Integer> expected)
      throws RocksDBException {
    for (int key = 0; key < KEYS; key++) {
      Integer last = expected.get(key);
      assertThat(rocks.get(bytes(key))).isEqualTo(last == null ? null : bytes(last));
    }
  }

  private static List<String> names(RocksDB rocks) {
    return rocks.getLiveFilesMetaData().stream().map(LiveFileMetaData::fileName).toList();
  }
}
