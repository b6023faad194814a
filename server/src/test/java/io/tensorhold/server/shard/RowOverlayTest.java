package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Rows of a CHECKPOINTED model: ones are added, so that each row says how many pushes it has. */
class RowOverlayTest {
  private static final int DIM = 4;
  private static final long TERM = 3;
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          7,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          null,
          new TableSettings(DIM, Initializer.of("zeros", Map.of(), DIM), 0));

  @TempDir private Path folder;
  private final RocksDbResources rocks = new RocksDbResources(4 << 20);
  private long allocatedBefore;
  private ShardStore[] stores;
  private ShardState leader;
  private ShardState follower;
  private long seq;
  private long index;

  @BeforeEach
  void start() {
    allocatedBefore = OffHeap.allocated();
    stores = new ShardStore[] {store("leader"), store("follower")};
    leader = new ShardState(0, stores[0], () -> 1 << 20, Kernels.best());
    follower = new ShardState(0, stores[1], () -> 1 << 20, Kernels.best());
    log(EntryFormat.register(TABLE));
  }

  private ShardStore store(String name) {
    return new ShardStore(folder.resolve(name), folder.resolve(name + "-staging"), rocks);
  }

  @AfterEach
  void everyByteIsGivenBack() {
    leader.close();
    follower.close();
    for (ShardStore store : stores) {
      store.close();
    }
    rocks.close();
    assertThat(OffHeap.allocated()).isEqualTo(allocatedBefore);
  }

  private void log(byte[] command) {
    for (ShardState state : new ShardState[] {leader, follower}) {
      byte[] done = state.apply(TERM, index, List.of(ByteBuffer.wrap(command)));
      assertThat(Outcome.of(done[0])).isEqualTo(Outcome.APPLIED);
    }
    index++;
  }

  /** Adds one to rows of some keys. */
  private void push(long term, long... keys) {
    assertThat(outcome(term, keys)).isEqualTo(Outcome.APPLIED);
  }

  private Outcome outcome(long term, long... keys) {
    float[] ones = new float[keys.length * DIM];
    java.util.Arrays.fill(ones, 1);
    seq++;
    RowPush push =
        new RowPush(
            new Tag(1, seq, seq),
            Operation.ADD,
            TABLE.id(),
            Codec.F32,
            keys,
            MemorySegment.ofArray(ones));
    return leader.overlay().push(term, TABLE.id(), push, null, Map.of(TABLE.id(), TABLE));
  }

  private static float[] read(ShardState state, long... keys) {
    MemorySegment out = MemorySegment.ofArray(new byte[4 * DIM * keys.length]);
    state.rows().read(TABLE, keys, 0, keys.length, Codec.F32, out, 0, null);
    float[] first = new float[keys.length];
    for (int i = 0; i < keys.length; i++) {
      first[i] = out.get(F32, 4L * DIM * i);
    }
    return first;
  }

  private long[] sealed() {
    return leader.overlay().frozenKeys(TERM, TABLE.id(), Long.MIN_VALUE);
  }

  private void seal() {
    leader.overlay().freezeRows(TERM, TABLE.id(), TABLE.id());
  }

  private void logSealed(long[] keys, int from, int to) {
    Overlay overlay = leader.overlay();
    log(EntryFormat.putRows(overlay.frozenRows(TERM, TABLE.id(), keys, from, to)));
  }

  @Test
  void checkpointContainsRowsAsOfItsBeginning() {
    long[] keys = LongStream.range(0, 600).toArray();
    push(TERM, keys);
    push(TERM, 1, 5);
    seal();
    push(TERM, 1, 2, 1000);
    assertThat(sealed()).isEqualTo(keys);
    logSealed(keys, 0, 300);
    push(TERM, 3, 400); // of one the log has the row, of the other not yet
    logSealed(keys, 300, 600);
    assertThat(read(follower, 0, 1, 2, 3, 5, 400, 1000)).containsExactly(1, 2, 1, 1, 2, 1, 0);
    float[] newest = {1, 3, 2, 2, 2, 2, 1};
    assertThat(read(leader, 0, 1, 2, 3, 5, 400, 1000)).isEqualTo(newest);
    leader.overlay().rowsLogged(TERM, TABLE.id());
    assertThat(read(leader, 0, 1, 2, 3, 5, 400, 1000)).isEqualTo(newest);
    push(TERM, 0, 1);
    assertThat(read(leader, 0, 1)).containsExactly(2, 4);

    seal();
    assertThat(sealed()).containsExactly(0, 1, 2, 3, 400, 1000);
    logSealed(sealed(), 0, 6);
    leader.overlay().rowsLogged(TERM, TABLE.id());
    assertThat(read(follower, 0, 1, 2, 3, 5, 400, 1000)).containsExactly(2, 4, 2, 2, 2, 2, 1);
    assertThat(leader.checksum()).isEqualTo(follower.checksum());
  }

  @Test
  void pushIsRefusedWhoseModelIsDeletedMeanwhile() {
    push(TERM, 1);
    log(EntryFormat.drop(TABLE.id(), TABLE.id()));
    assertThat(outcome(TERM, 1)).isEqualTo(Outcome.INVALID);
  }

  @Test
  void rowsOfAFailedCheckpointBelongToTheNext() {
    push(TERM, 1, 2);
    seal();
    push(TERM, 2, 3);
    assertThat(read(leader, 1, 2, 3)).containsExactly(1, 2, 1);
    seal();
    assertThat(sealed()).containsExactly(1, 2, 3);
    assertThat(read(leader, 1, 2, 3)).containsExactly(1, 2, 1);
    seal(); // with nothing new
    logSealed(sealed(), 0, 3);
    assertThat(read(follower, 1, 2, 3)).containsExactly(1, 2, 1);
  }

  @Test
  void lateCallsOfAnEarlierTermAreRefusedAndDropNothing() {
    push(TERM + 1, 1);
    assertThatThrownBy(() -> push(TERM, 1)).hasMessageContaining("try again");
    assertThatThrownBy(() -> leader.dropOverlay(TERM)).hasMessageContaining("try again");
    assertThatThrownBy(this::seal).hasMessageContaining("try again");
    assertThat(read(leader, 1)).containsExactly(1);
    leader.dropOverlay(-1);
    assertThat(read(leader, 1)).containsExactly(0);
  }

  @Test
  void changeOfTermTellsOfALossOnlyIfThereIsOne() {
    List<Long> lost = new ArrayList<>();
    leader.overlay().onLoss(lost::add);
    push(TERM, 1);
    assertThat(lost).isEmpty();
    leader.dropOverlay(TERM + 1);
    leader.dropOverlay(TERM + 2);
    assertThat(lost).hasSize(1);
  }

  @Test
  void changeOfTermDropsFrozenRows() {
    push(TERM, 1);
    seal();
    push(TERM, 1);
    push(TERM + 1, 1);
    assertThat(read(leader, 1)).containsExactly(1);
    assertThat(sealed()).isEmpty();
  }
}
