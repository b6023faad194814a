package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A block can't be read for a while, just as an entry with several pushes is applied. */
class HalfAppliedEntryTest {
  private static final int BLOCK = 256;
  private static final ParameterRecord TENSOR =
      new ParameterRecord(7, DType.F32, Codec.F32, 4 * BLOCK, BLOCK, null);

  @TempDir private Path folder;
  private final List<byte[]> log = new ArrayList<>();

  private static byte[] push(int seq, Operation operation, float value, int... blocks) {
    return EntryFormat.push(blockPush(seq, operation, value, blocks));
  }

  private static BlockPush blockPush(int seq, Operation operation, float value, int... blocks) {
    List<Part> parts =
        Arrays.stream(blocks)
            .mapToObj(block -> new Part(TENSOR.id(), block, Codec.F32, 4 * BLOCK, new int[0]))
            .toList();
    float[] values = new float[BLOCK * blocks.length];
    Arrays.fill(values, value);
    return new BlockPush(
        List.of(new Tag(1, seq, 0)), operation, parts, MemorySegment.ofArray(values));
  }

  private void replay(ReplayedShard shard) {
    for (long i = shard.state.appliedIndex() + 1; i < log.size(); i++) {
      shard.apply(log, i);
    }
  }

  private static float first(ReplayedShard shard, int block) {
    BlockBuffer unit = shard.state.read(TENSOR, block);
    float value = BlockLayout.weights(unit.memory()).get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0);
    unit.release();
    return value;
  }

  /** Writes block 0 with 100 and block 1 with 200, which can't be read. */
  private StoredDamage damaged() throws IOException {
    log.add(EntryFormat.register(TENSOR));
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      log.add(push(1, Operation.ASSIGN, 100, 0));
      replay(shard);
      shard.flush();
      log.add(push(2, Operation.ASSIGN, 200, 1));
      replay(shard);
      shard.flush();
    }
    return new StoredDamage(folder.resolve("db"), 200);
  }

  /** Else the replay would take the entry for applied, and its other updates would be lost. */
  @Test
  void partiallyAppliedEntryIsNeverFlushed() throws Exception {
    long allocated = OffHeap.allocated();
    StoredDamage damage = damaged();
    try (RocksDbResources rocks =
        new RocksDbResources(4 << 20)) { // with a cache that has read nothing
      ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks);
      log.add(push(3, Operation.ASSIGN, 5, 2));
      replay(shard);
      log.add(
          EntryFormat.of(List.of(push(4, Operation.ADD, 10, 0), push(5, Operation.ADD, 1, 1, 0))));
      ReplayedShard failing = shard;
      assertThatThrownBy(() -> replay(failing)).isInstanceOf(StoreException.class);
      assertThatThrownBy(() -> first(failing, 0)).isInstanceOf(Refusal.class);
      shard.flush();
      shard.close();
      damage.repair();
      shard = new ReplayedShard(folder, 64 << 20, rocks);
      assertThat(shard.state.appliedIndex()).isEqualTo(2);
      replay(shard);
      assertThat(first(shard, 0)).isEqualTo(111);
      assertThat(first(shard, 1)).isEqualTo(201);
      assertThat(first(shard, 2)).isEqualTo(5);
      shard.close();
    }
    assertThat(OffHeap.allocated()).isEqualTo(allocated);
  }

  /** The client sends a push to a CHECKPOINTED model again, which was not applied. */
  @Test
  void pushThatMeetsAnUnreadableBlockChangesNoOther() throws Exception {
    long allocated = OffHeap.allocated();
    StoredDamage damage = damaged();
    try (RocksDbResources rocks = new RocksDbResources(4 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      Map<Long, ParameterRecord> known = Map.of(TENSOR.id(), TENSOR);
      BlockPush push = blockPush(3, Operation.ADD, 1, 0, 1);
      Overlay overlay = shard.state.overlay();
      assertThatThrownBy(() -> overlay.push(1, TENSOR.id(), push, null, known))
          .isInstanceOf(StoreException.class);
      assertThat(first(shard, 0)).isEqualTo(100);
      damage.repair();
      assertThat(overlay.push(1, TENSOR.id(), push, null, known)).isEqualTo(Outcome.APPLIED);
      assertThat(first(shard, 0)).isEqualTo(101);
      assertThat(first(shard, 1)).isEqualTo(201);
    }
    assertThat(OffHeap.allocated()).isEqualTo(allocated);
  }
}
