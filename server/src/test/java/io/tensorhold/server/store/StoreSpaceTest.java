package io.tensorhold.server.store;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.BlockKeys;
import io.tensorhold.server.base.IdRanges;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.TreeMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;
import org.rocksdb.Env;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.Options;
import org.rocksdb.Priority;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;

/** What a store compacts, and when it gives space back. */
class StoreSpaceTest extends StoreFixture {
  /** Bytes of the table files that RocksDB will merge with others, for they may overlap. */
  private long bytesToMerge() throws RocksDBException {
    return filesOfFlushes().stream().mapToLong(LiveFileMetaData::size).sum();
  }

  /** As a load writes them: each byte goes to the table files once. */
  @Test
  void newBlocksAreNotCompacted() throws Exception {
    for (int i = 0; i < FLUSHES; i++) {
      flush(7, i * BLOCKS, i);
      assertThat(bytesToMerge()).isLessThan(BLOCKS * WEIGHT_BYTES);
    }
    for (int i = 0; i < FLUSHES; i++) {
      assertThat(value(7, i * BLOCKS)).isEqualTo(i);
    }
  }

  @Test
  void filesOfManySmallModelsAreJoined() throws RocksDBException {
    int models = 3 * SmallFiles.RUN;
    for (int model = 1; model <= models; model++) {
      flush(model, 0, model);
      store.compactions().mergeFlushes();
    }
    assertThat(store.files().size() - filesOfFlushes().size()).isLessThan(SmallFiles.RUN);
    store.free(ids(2));
    assertThat(store.blocks().live(2, 0, BLOCKS, 1)).isEmpty();
    for (int model = 3; model <= models; model++) {
      assertThat(value(model, BLOCKS - 1)).isEqualTo(model);
    }
  }

  /** Waiting for a compaction, which reads them, would slow down the next load. */
  @Test
  void filesOfADeletedModelGoAtOnce() {
    for (int parameter = 7; parameter < 10; parameter++) {
      flush(parameter, 0, parameter);
    }
    long before = store.bytes();
    store.free(ids(8));
    assertThat(before - store.bytes()).isGreaterThan(BLOCKS * WEIGHT_BYTES);
    assertThat(store.blocks().live(8, 0, BLOCKS, 1)).isEmpty();
    assertThat(value(7, BLOCKS - 1)).isEqualTo(7);
    assertThat(value(9, 0)).isEqualTo(9);
  }

  /** Each file costs fsyncs, which pushes wait for. */
  @Test
  void deletionsOfManySmallModelsShareAFile() throws IOException {
    TreeMap<BlockKey, MemorySegment> blocks = new TreeMap<>();
    IdRanges odd = new IdRanges();
    for (int parameter = 2; parameter < 40; parameter++) {
      blocks.put(new BlockKey(parameter, 0), block(parameter));
      odd.add(parameter | 1, parameter | 1);
    }
    store.flush(new FlushBatch(blocks, arena.allocate(1)));
    long before = lastTableFile();
    store.free(odd);
    assertThat(lastTableFile() - before).isLessThan(4);
    store.close();
    open();
    for (int parameter = 2; parameter < 40; parameter += 2) {
      assertThat(value(parameter, 0)).isEqualTo(parameter);
      assertThat(store.blocks().live(parameter + 1, 0, BLOCKS, 1)).isEmpty();
    }
  }

  /** They are in the files of flushes, which only further flushes would have compacted. */
  @Test
  void spaceOfADeletedModelThatWasTrainedIsFreed() {
    flush(9, 0, 9);
    for (int i = 0; i < 6; i++) {
      flush(7, 0, i);
    }
    store.free(ids(7));
    store.compactions().mergeFlushes();
    assertThat(store.bytes()).isLessThan(2 * BLOCKS * WEIGHT_BYTES);
    assertThat(store.blocks().live(7, 0, BLOCKS, 1)).isEmpty();
    assertThat(value(9, 0)).isEqualTo(9);
  }

  /** Also after training, whose files are merged. */
  @Test
  void compactedFilesEndWithTheBlocks() throws Exception {
    for (int i = 0; i < FLUSHES; i++) {
      flush(7, 0, i);
    }
    assertThat(value(7, BLOCKS - 1)).isEqualTo(FLUSHES - 1);
    store.close();
    try (Options options = rocks.options();
        RocksDB database = RocksDB.open(options, folder.resolve("db").toString())) {
      database.compactRange();
    }
    open();
    flush(9, 0, 1);
    assertThat(bytesToMerge()).isLessThan(BLOCKS * WEIGHT_BYTES);
    assertThat(value(9, 0)).isEqualTo(1);
    assertThat(value(7, 0)).isEqualTo(FLUSHES - 1);
  }

  /** Compactions may take minutes, or get no processor time; both calls hold up all flushes. */
  @Test
  void deletionsAndCopiesDoNotWaitForCompactions() throws Exception {
    Env env = Env.getDefault();
    int threads = env.getBackgroundThreads(Priority.LOW);
    try (ExecutorService caller = Executors.newCachedThreadPool()) {
      env.setBackgroundThreads(0, Priority.LOW);
      try {
        for (int i = 0; i < 2 * FLUSHES; i++) {
          flush(7, 0, i);
        }
        assertThat(caller.submit(() -> store.checkpoint(folder.resolve("copy"))))
            .as("a copy")
            .succeedsWithin(20, TimeUnit.SECONDS);
        assertThat(caller.submit(() -> store.free(ids(7))))
            .as("a deletion")
            .succeedsWithin(20, TimeUnit.SECONDS);
      } finally {
        env.setBackgroundThreads(threads, Priority.LOW);
      }
    }
  }

  @Test
  void spaceOfDeletedVersionsIsFreedOnceTheDiskIsFull() {
    flush(7, 0, 2);
    TreeMap<BlockKey, MemorySegment> kept = new TreeMap<>();
    for (int number = 0; number < BLOCKS; number++) {
      kept.put(new BlockKey(7, number, 3), arena.allocate(BlockLayout.bytes(WEIGHT_BYTES, 0)));
    }
    store.flush(new FlushBatch(kept, arena.allocate(1)));
    BlockKeys unkept = new BlockKeys();
    kept.keySet().forEach(unkept::add);
    store.flush(
        new FlushBatch(
            new TreeMap<>(),
            arena.allocate(1),
            new TreeMap<>(),
            null,
            new TreeMap<>(),
            List.of(unkept)));
    store.compactions().mergeFlushes();
    assertThat(store.bytes()).isGreaterThan(2 * BLOCKS * WEIGHT_BYTES);
    assertThat(store.compactions().wantSpace()).isTrue();
    store.compactions().mergeFlushes();
    assertThat(store.bytes()).isLessThan(3 * BLOCKS * WEIGHT_BYTES / 2);
    assertThat(value(7, 0)).isEqualTo(2);
  }

  @Test
  void spaceOfManySmallModelsIsFreedOnceTheDiskIsFull() {
    TreeMap<BlockKey, MemorySegment> blocks = new TreeMap<>();
    for (int number = 0; number < 40 * BLOCKS; number++) {
      blocks.put(new BlockKey(1 + number / BLOCKS, number % BLOCKS), block(2));
    }
    store.flush(new FlushBatch(blocks, arena.allocate(1)));
    store.free(ids(LongStream.rangeClosed(1, 40).filter(id -> id % 3 != 0).toArray()));
    store.compactions().mergeFlushes();
    assertThat(store.compactions().wantSpace()).isTrue();
    store.compactions().mergeFlushes();
    assertThat(store.bytes()).isLessThan(20L * BLOCKS * WEIGHT_BYTES);
    assertThat(value(39, 0)).isEqualTo(2);
  }

  @Test
  void overwrittenBlocksAreFreedOnlyWhereSpaceIsShort() throws RocksDBException {
    for (int value = 1; value <= 3; value++) {
      TreeMap<BlockKey, MemorySegment> blocks = new TreeMap<>();
      for (int number = 0; number < 1024; number++) {
        blocks.put(new BlockKey(7, number), block(value));
      }
      store.flush(new FlushBatch(blocks, arena.allocate(1)));
    }
    store.compactions().reclaim(1 << 30);
    assertThat(store.bytes()).isGreaterThan(12 << 20);

    OverwrittenData onFullDisk = new OverwrittenData(() -> 4 << 20, () -> 1 << 20);
    assertThat(onFullDisk.isWorthRewriting(store.files())).isFalse();
    assertThat(onFullDisk.wantedSpace()).isBetween(4L << 20, 5L << 20);

    store.compactions().reclaim(0);

    assertThat(store.bytes()).isLessThan(5 << 20);
    assertThat(value(7, 0)).isEqualTo(3);
  }
}
