package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Counting what a model takes while others use the shard. */
class StorageUsageScanTest {
  private static final int BLOCK = 256;
  private static final int MANY = 1 << 27;
  private static final ParameterRecord WIDE =
      new ParameterRecord(7, DType.F32, Codec.F32, (long) MANY * BLOCK, BLOCK, null);
  private static final ParameterRecord SMALL =
      new ParameterRecord(9, DType.F32, Codec.F32, 3L * BLOCK, BLOCK, null);

  @TempDir private Path folder;
  private long seq;

  private void assign(ReplayedShard shard, ParameterRecord parameter, int... blocks) {
    List<Part> parts = new ArrayList<>();
    for (int block : blocks) {
      parts.add(new Part(parameter.id(), block, Codec.F32, 4 * BLOCK, new int[0]));
    }
    MemorySegment values = MemorySegment.ofArray(new float[blocks.length * BLOCK]);
    byte[] push =
        EntryFormat.push(
            new BlockPush(List.of(new Tag(1, ++seq, 0)), Operation.ASSIGN, parts, values));
    byte[] entry = EntryFormat.of(List.of(EntryFormat.register(parameter), push));
    shard.state.apply(1, shard.state.appliedIndex() + 1, List.of(ByteBuffer.wrap(entry)));
  }

  @Test
  void blocksInMemoryAndOnDiskCountOnceDuringFlushes() {
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 8 << 20, rocks)) {
      assign(shard, WIDE, 0, 5, 9000, MANY - 1);
      assign(shard, SMALL, 1);
      shard.flush();
      assign(shard, WIDE, 5, 7);
      assign(shard, SMALL, 2);
      StorageUsageScan count = shard.state.count(List.of(7L, 8L, 9L));
      int steps = 0;
      while (count.step()) {
        steps++;
        shard.flush();
      }
      StorageUsage figures = count.figures();
      assertThat(figures.blocks()).isEqualTo(7);
      assertThat(figures.weightBytes()).isEqualTo(7 * 4 * BLOCK);
      assertThat(figures.storedBytes()).isEqualTo(7 * WIDE.blockBytes(0));
      assertThat(figures.memoryBytes()).isEqualTo(7 * WIDE.blockBytes(0));
      assertThat(steps).as("no step for each block that was never written").isLessThan(20);
    }
  }

  @Test
  void replicaWithoutTheModelUsesNoStorage() {
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 8 << 20, rocks)) {
      assign(shard, SMALL, 1);
      StorageUsageScan count = shard.state.count(List.of(1L));
      while (count.step()) {}
      assertThat(count.figures()).isEqualTo(new StorageUsage(0, 0, 0, 0, 0));
    }
  }
}
