package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class StoredBlocksTest {
  private static final int BLOCK = 256;
  private static final int BLOCKS = 1 << 30;
  private static final ParameterRecord TENSOR =
      new ParameterRecord(7, DType.F32, Codec.F32, (long) BLOCKS * BLOCK, BLOCK, null);

  /** Blocks are in memory, on disk or both, and move while they are listed. */
  @Test
  void pagesOfAnySizeHaveEachKeyOnce(@TempDir Path folder) {
    Random random = new Random(1);
    List<byte[]> log = new ArrayList<>(List.of(EntryFormat.register(TENSOR)));
    Map<BlockKey, Boolean> expected = new TreeMap<>();
    long version = 0;
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      for (int round = 0; round < 24; round++) {
        if (round % 5 == 4) {
          log.add(EntryFormat.version(new VersionChange(VersionChange.Kind.SEAL, ++version, 7, 7)));
        }
        for (int i = 0; i < 8; i++) {
          int block = random.nextBoolean() ? random.nextInt(40) : BLOCKS - 1 - random.nextInt(20);
          BlockKey live = new BlockKey(TENSOR.id(), block);
          if (version > 0) {
            expected.putIfAbsent(live.at(version), expected.containsKey(live));
          }
          expected.put(live, true);
          log.add(add(log.size(), block));
        }
        shard.replay(log, log.size() - 1);

        StoredBlocks cursor = shard.state.stored(TENSOR, 1 + random.nextInt(9));
        List<Map.Entry<BlockKey, Boolean>> found = new ArrayList<>();
        while (cursor.block() != StoredBlocks.END) {
          Map<BlockKey, Boolean> keys = new TreeMap<>();
          cursor.take(keys);
          found.addAll(keys.entrySet());
          if (found.size() == 5) {
            shard.flush();
          }
        }
        assertThat(found).as("round %d", round).containsExactlyElementsOf(expected.entrySet());
        if (round % 3 == 0) {
          shard.flush();
          shard.reopen();
        }
      }
    }
  }

  private static byte[] add(long seq, int block) {
    return EntryFormat.push(
        new BlockPush(
            List.of(new Push.Tag(1, seq, seq)),
            Push.Operation.ADD,
            List.of(new BlockPush.Part(TENSOR.id(), block, Codec.F32, 4 * BLOCK, new int[0])),
            MemorySegment.ofArray(new float[BLOCK])));
  }
}
