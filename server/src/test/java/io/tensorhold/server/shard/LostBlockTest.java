package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.store.BlockLayout;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.StoreException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** One block of the only replica of a shard is damaged on disk. */
class LostBlockTest {
  private static final int BLOCK = 2048; // more than a data block of RocksDB
  private static final int BLOCKS = 4;
  private static final int DAMAGED = 2;
  private static final ParameterRecord TENSOR =
      new ParameterRecord(7, DType.F32, Codec.F32, BLOCKS * BLOCK, BLOCK, null);

  @TempDir private Path folder;
  private final List<byte[]> log = new ArrayList<>();
  private long allocatedBefore;
  private RocksDbResources rocks;
  private ReplayedShard shard;
  private long seq;

  /** Block i is full of 101 + i. */
  @BeforeEach
  void damage() throws Exception {
    allocatedBefore = OffHeap.allocated();
    open();
    log.add(EntryFormat.register(TENSOR));
    for (int block = 0; block < BLOCKS; block++) {
      log.add(push(Operation.ASSIGN, 101 + block, block));
    }
    replay();
    shard.flush();
    close();
    var _ = new StoredDamage(folder.resolve("db"), 101 + DAMAGED);
    open();
  }

  @AfterEach
  void everyByteIsGivenBack() {
    close();
    assertThat(OffHeap.allocated()).isEqualTo(allocatedBefore);
  }

  private void open() {
    rocks = new RocksDbResources(4 << 20);
    shard = new ReplayedShard(folder, 64 << 20, rocks);
    shard.state.close();
    shard.state = new ShardState(0, shard.store, () -> 64 << 20, Kernels.best(), () -> true);
  }

  private void close() {
    shard.close();
    rocks.close();
  }

  private byte[] push(Operation operation, float value, int... blocks) {
    return EntryFormat.push(blockPush(operation, value, blocks));
  }

  private BlockPush blockPush(Operation operation, float value, int... blocks) {
    List<Part> parts =
        Arrays.stream(blocks)
            .mapToObj(block -> new Part(TENSOR.id(), block, Codec.F32, 4 * BLOCK, new int[0]))
            .toList();
    float[] values = new float[BLOCK * blocks.length];
    Arrays.fill(values, value);
    return new BlockPush(
        List.of(new Tag(1, ++seq, 0)), operation, parts, MemorySegment.ofArray(values));
  }

  private Outcome apply(byte[] command) {
    log.add(command);
    return replay();
  }

  private Outcome replay() {
    Outcome last = Outcome.INVALID;
    for (int i = (int) shard.state.appliedIndex() + 1; i < log.size(); i++) {
      last = Outcome.of(shard.state.apply(1, i, List.of(ByteBuffer.wrap(log.get(i))))[0]);
    }
    return last;
  }

  private float value(int block, long version) {
    BlockBuffer unit =
        version == 0 ? shard.state.read(TENSOR, block) : shard.state.read(TENSOR, block, version);
    float value = BlockLayout.weights(unit.memory()).get(ValueLayout.JAVA_FLOAT_UNALIGNED, 0);
    unit.release();
    return value;
  }

  private void assertLost(long version) {
    assertThatThrownBy(() -> value(DAMAGED, version))
        .isInstanceOfSatisfying(StoreException.class, e -> assertThat(e.damage()).isTrue());
  }

  @Test
  void othersAreUnaffectedAlsoAfterARestart() {
    assertThat(apply(push(Operation.ADD, 1, 0, DAMAGED, 1))).isEqualTo(Outcome.DAMAGED);
    for (boolean flushed : new boolean[] {false, true, true}) {
      assertLost(0);
      assertThat(value(0, 0)).isEqualTo(102);
      assertThat(value(1, 0)).isEqualTo(103);
      assertThat(value(3, 0)).isEqualTo(104);
      long checksum = shard.state.checksum();
      if (flushed) {
        shard.flush();
      }
      close();
      open();
      Outcome replayed = replay();
      assertThat(replayed).isEqualTo(flushed ? Outcome.INVALID : Outcome.DAMAGED);
      assertThat(shard.state.checksum()).isEqualTo(checksum);
    }
    assertThat(apply(push(Operation.ADD, 1, 0))).isEqualTo(Outcome.APPLIED);
    assertThat(apply(push(Operation.ADD, 1, DAMAGED))).isEqualTo(Outcome.DAMAGED);
    assertThat(value(0, 0)).isEqualTo(103);
  }

  @Test
  void aLostBlockCanBeWrittenWholeAgain() {
    assertThat(apply(push(Operation.ADD, 1, DAMAGED))).isEqualTo(Outcome.DAMAGED);
    apply(EntryFormat.version(VersionChange.seal(1, TENSOR.id(), TENSOR.id())));
    assertThat(apply(push(Operation.ASSIGN, 5, DAMAGED))).isEqualTo(Outcome.APPLIED);
    assertThat(apply(push(Operation.ADD, 1, DAMAGED))).isEqualTo(Outcome.APPLIED);
    for (int i = 0; i < 2; i++) {
      assertThat(value(DAMAGED, 0)).isEqualTo(6);
      assertLost(1);
      assertThat(value(0, 1)).isEqualTo(101);
      shard.flush();
      close();
      open();
    }
  }

  /** Its bytes stay in a table file, which a compaction can't read. */
  @Test
  @org.junit.jupiter.api.Tag("long")
  void flushesContinue() {
    for (int i = 0; i < 30; i++) {
      apply(push(Operation.ADD, 1, 0, 1, DAMAGED, 3));
      shard.flush();
    }
    assertThat(value(3, 0)).isEqualTo(134);
  }

  @Test
  void itsParameterCanBeDropped() {
    assertThat(apply(EntryFormat.drop(TENSOR.id(), TENSOR.id()))).isEqualTo(Outcome.APPLIED);
    shard.flush();
    close();
    open();
    assertThat(shard.state.parameters()).isEmpty();
    assertThat(shard.state.appliedIndex()).isEqualTo(log.size() - 1L);
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void blockOfACheckpointedModelCanBeWrittenWholeAgain(boolean markedAsLost) {
    if (markedAsLost) {
      apply(push(Operation.ADD, 1, DAMAGED));
    }
    assertThatThrownBy(() -> pushToOverlay(Operation.ADD, 1)).isInstanceOf(StoreException.class);
    assertLost(0);
    pushToOverlay(Operation.ASSIGN, 5);
    pushToOverlay(Operation.ADD, 1);
    assertThat(value(DAMAGED, 0)).isEqualTo(6);
    assertThat(value(0, 0)).isEqualTo(6);
  }

  private void pushToOverlay(Operation operation, float value) {
    BlockPush push = blockPush(operation, value, 0, DAMAGED);
    shard.state.overlay().push(1, TENSOR.id(), push, null, Map.of(TENSOR.id(), TENSOR));
  }
}
