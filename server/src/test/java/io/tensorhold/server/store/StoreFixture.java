package io.tensorhold.server.store;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.OffHeap;
import java.io.IOException;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import java.util.stream.LongStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.io.TempDir;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.RocksDBException;

/** A store in a folder of its own for each test, and blocks to flush to it. */
abstract class StoreFixture {
  static final int WEIGHT_BYTES = 4096;
  static final int BLOCKS = 16;
  static final int FLUSHES = 20;

  /** Overlapping flushes before the one that starts a compaction. */
  static final int MERGED_FLUSHES = 8;

  @TempDir Path folder;
  final Arena arena = Arena.ofShared();
  final RocksDbResources rocks = new RocksDbResources(1 << 20);
  ShardStore store;

  @BeforeEach
  void open() {
    store = new ShardStore(folder.resolve("db"), folder.resolve("staging"), rocks);
  }

  @AfterEach
  void close() {
    store.close();
    rocks.close();
    arena.close();
  }

  MemorySegment block(float value) {
    MemorySegment block = arena.allocate(BlockLayout.bytes(WEIGHT_BYTES, 0), 8);
    BlockLayout.clear(block, 0, WEIGHT_BYTES / Float.BYTES, WEIGHT_BYTES, 0);
    BlockLayout.weights(block).set(ValueLayout.JAVA_FLOAT_UNALIGNED, 0, value);
    return block;
  }

  void flush(long parameter, int first, float value) {
    TreeMap<BlockKey, MemorySegment> blocks = new TreeMap<>();
    for (int number = first; number < first + BLOCKS; number++) {
      blocks.put(new BlockKey(parameter, number), block(value));
    }
    MemorySegment state = arena.allocate(1).fill((byte) first);
    store.flush(new FlushBatch(blocks, state));
    List<Long> mismatches = new ArrayList<>();
    store.readState(record -> mismatches.add(record.mismatch(state)));
    assertThat(mismatches).containsExactly(-1L);
  }

  float value(long parameter, int number) {
    MemorySegment block =
        store.read(new BlockKey(parameter, number), BlockLayout.bytes(WEIGHT_BYTES, 0));
    assertThat(block).isNotNull();
    float value = BlockLayout.weights(block).get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0);
    OffHeap.free(block);
    return value;
  }

  long lastTableFile() throws IOException {
    try (Stream<Path> files = Files.list(folder.resolve("db"))) {
      return files
          .map(file -> file.getFileName().toString())
          .filter(name -> name.endsWith(".sst"))
          .mapToLong(name -> Long.parseLong(name.replace(".sst", "")))
          .max()
          .orElseThrow();
    }
  }

  static IdRanges ids(long... each) {
    IdRanges ids = new IdRanges();
    LongStream.of(each).forEach(id -> ids.add(id, id));
    return ids;
  }

  List<LiveFileMetaData> filesOfFlushes() throws RocksDBException {
    return store.files().stream().filter(file -> file.level() == 0).toList();
  }
}
