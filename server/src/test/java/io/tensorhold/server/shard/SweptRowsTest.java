package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.raft.SingleServerNode;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.KeptRows;
import io.tensorhold.server.store.RocksDbResources;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Rows of a version lie between the tombstones of a deleted one. */
class SweptRowsTest {
  @Test
  void eachIsFoundOnce(@TempDir Path folder) throws IOException {
    TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0);
    long[] all = LongStream.range(-1000, 1000).toArray();
    List<byte[]> log =
        List.of(
            EntryFormat.register(new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, null, rows)),
            add(1, all),
            EntryFormat.version(VersionChange.seal(1, 7, 7)),
            add(2, all),
            EntryFormat.version(VersionChange.seal(2, 7, 7)),
            add(3, -1000, -999, -1, 500, 999),
            EntryFormat.version(VersionChange.delete(1, 7, 7)));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.replay(log, 5);
      shard.flush();
      shard.replay(log, 6);
      shard.flush();
      shard.sweep();
      List<Long> found = new ArrayList<>();
      shard
          .store
          .keptRows()
          .find(7, all, all.length, 0, _ -> false, () -> false, (key, _, _) -> found.add(key));
      assertThat(found).containsExactly(-1000L, -999L, -1L, 500L, 999L);
    }
  }

  /** It gets no flushes, after which RocksDB would compact. */
  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void aFullDiskGetsTheirSpaceBack(boolean restarts, @TempDir Path folder) throws IOException {
    int dim = 1024;
    TableSettings rows = new TableSettings(dim, Initializer.of("zeros", Map.of(), 1), 0);
    List<byte[]> log = new ArrayList<>();
    log.add(EntryFormat.register(new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, null, rows)));
    for (int seq = 1; seq <= 4; seq++) {
      long[] keys = LongStream.range(seq % 2 * 800L, seq % 2 * 800L + 800).toArray();
      float[] values = new float[keys.length * dim];
      Arrays.fill(values, seq);
      MemorySegment memory = MemorySegment.ofArray(values);
      log.add(
          EntryFormat.step(
              null, new RowPush(new Tag(1, seq, 0), Operation.ADD, 7, Codec.F32, keys, memory)));
    }
    log.add(3, EntryFormat.version(VersionChange.seal(1, 7, 7)));
    log.add(EntryFormat.version(VersionChange.delete(1, 7, 7)));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 256 << 20, rocks)) {
      for (int until : new int[] {3, 5}) {
        shard.replay(log, until);
        shard.flush();
      }
      shard.store.compactions().reclaim(0); // all that is left is live, and in one level
      shard.replay(log, 6);
      shard.flush();
      shard.sweep();
      if (restarts) {
        shard.reopen();
      }
      shard.store.compactions().reclaim(1);
      assertThat(shard.store.bytes()).isBetween(12L << 20, 14L << 20);

      shard.store.compactions().reclaim(0);

      assertThat(shard.store.bytes()).isBetween(6L << 20, 7L << 20);
    }
  }

  /** All reads of a shard wait behind whoever closes its database, as after a failed flush. */
  @Test
  void aReaderOfAllKeptRowsLetsTheDatabaseBeClosed(@TempDir Path folder) throws Exception {
    TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0);
    long[] all = LongStream.range(0, 40_000).toArray();
    List<byte[]> log =
        List.of(
            EntryFormat.register(new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, null, rows)),
            add(1, all),
            EntryFormat.version(VersionChange.seal(1, 7, 7)),
            add(2, all));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.replay(log, 3);
      shard.flush();
      List<Long> found = new ArrayList<>();
      shard.store.keptRows().forEach(7, (key, _, _) -> found.add(key));
      assertThat(found).isEqualTo(LongStream.of(all).boxed().toList());

      Thread closing = new Thread(shard.store::close);
      KeptRows.Visitor slow =
          (key, _, _) -> {
            if (key == 0) {
              closing.start();
              SingleServerNode.until("its turn", () -> closing.getState() == Thread.State.WAITING);
            }
            return true;
          };
      assertThatThrownBy(() -> shard.store.keptRows().forEach(7, slow))
          .hasMessageContaining("is closed");
      closing.join();
    }
  }

  private static byte[] add(long seq, long... keys) {
    float[] ones = new float[keys.length];
    Arrays.fill(ones, 1);
    MemorySegment values = MemorySegment.ofArray(ones);
    return EntryFormat.step(
        null, new RowPush(new Tag(1, seq, 0), Operation.ADD, 7, Codec.F32, keys, values));
  }
}
