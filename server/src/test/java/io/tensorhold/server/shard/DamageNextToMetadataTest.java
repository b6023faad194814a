package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.RocksDbResources;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Damage of the blocks and rows that are next to a shard's own records in the file of a flush. */
class DamageNextToMetadataTest {
  private static final int DIM = 16;
  private static final int ROWS = 200;
  private static final ParameterRecord TENSOR =
      new ParameterRecord(7, DType.F32, Codec.F32, DIM, 256, null);
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          8,
          DType.F32,
          Codec.F32,
          0,
          256,
          null,
          new TableSettings(DIM, Initializer.of("zeros", Map.of(), DIM), 0));

  @TempDir private Path folder;
  private final List<byte[]> log = new ArrayList<>();

  /** The first row, the last row and the block; of an overwritten flush, and of the latest. */
  @ParameterizedTest
  @ValueSource(ints = {2000, 2000 + ROWS - 1, -2, 3000, 3000 + ROWS - 1, -3})
  void shardOpens(int damaged) throws IOException {
    log.add(EntryFormat.register(TENSOR));
    log.add(EntryFormat.register(TABLE));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      for (int flush = 1; flush <= 3; flush++) {
        log.add(EntryFormat.version(VersionChange.seal(flush, TENSOR.id(), TENSOR.id())));
        assignBlock(-flush);
        assignRows(1000 * flush);
        shard.replay(log, log.size() - 1);
        shard.flush();
      }
    }
    var _ = new StoredDamage(folder.resolve("db"), damaged);
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      assertThat(shard.state.parameters()).hasSize(2);
      float[] row = new float[DIM];
      shard
          .state
          .rows()
          .read(TABLE, new long[] {100}, 0, 1, Codec.F32, MemorySegment.ofArray(row), 0, null);
      assertThat(row).containsOnly(3100);
    }
  }

  private void assignBlock(float value) {
    float[] values = new float[DIM];
    Arrays.fill(values, value);
    List<Part> parts = List.of(new Part(TENSOR.id(), 0, Codec.F32, 4 * DIM, new int[0]));
    log.add(
        EntryFormat.push(
            new BlockPush(List.of(tag()), Operation.ASSIGN, parts, MemorySegment.ofArray(values))));
  }

  private void assignRows(float first) {
    float[] values = new float[ROWS * DIM];
    for (int row = 0; row < ROWS; row++) {
      Arrays.fill(values, row * DIM, (row + 1) * DIM, first + row);
    }
    long[] keys = LongStream.range(0, ROWS).toArray();
    MemorySegment bytes = MemorySegment.ofArray(values);
    log.add(
        EntryFormat.step(
            null, new RowPush(tag(), Operation.ASSIGN, TABLE.id(), Codec.F32, keys, bytes)));
  }

  private Tag tag() {
    return new Tag(1, log.size(), 0);
  }
}
