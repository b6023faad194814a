package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ForkParent;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.FlushPressure;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteBuffer;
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

/**
 * Some rows of a table, which lie side by side in a file, are damaged on the only replica's disk.
 */
class LostRowsTest {
  private static final int DIM = 64;
  private static final int DAMAGED = 50;
  private static final long[] KEYS = {0, DAMAGED, 99};
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          8,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          null,
          new TableSettings(DIM, Initializer.of("zeros", Map.of(), DIM), 0));

  private static final ParameterRecord FORK =
      new ParameterRecord(
          9,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          null,
          TABLE.kind(),
          List.of(new ForkParent(TABLE.id(), 1, false)));

  @TempDir private Path folder;
  private final List<byte[]> log = new ArrayList<>();
  private RocksDbResources rocks;
  private ReplayedShard shard;
  private long seq;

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

  private Outcome push(Operation operation, float add, long... keys) {
    return push(TABLE, operation, add, keys);
  }

  private Outcome push(ParameterRecord table, Operation operation, float add, long... keys) {
    log.add(EntryFormat.step(null, rowPush(table, operation, add, keys)));
    return replay();
  }

  private RowPush rowPush(ParameterRecord table, Operation operation, float add, long... keys) {
    float[] values = new float[DIM * keys.length];
    for (int i = 0; i < keys.length; i++) {
      Arrays.fill(values, i * DIM, (i + 1) * DIM, operation == Operation.ADD ? add : add + keys[i]);
    }
    Tag tag = new Tag(1, ++seq, seq);
    MemorySegment bytes = MemorySegment.ofArray(values);
    return new RowPush(tag, operation, table.id(), Codec.F32, keys, bytes);
  }

  private Outcome replay() {
    Outcome last = Outcome.INVALID;
    for (int i = (int) shard.state.appliedIndex() + 1; i < log.size(); i++) {
      last = Outcome.of(shard.state.apply(1, i, List.of(ByteBuffer.wrap(log.get(i))))[0]);
    }
    return last;
  }

  private float value(long key) {
    return value(TABLE, key);
  }

  private float value(ParameterRecord table, long key) {
    MemorySegment out = MemorySegment.ofArray(new float[DIM]);
    shard.state.rows().read(table, new long[] {key}, 0, 1, Codec.F32, out, 0, null);
    return out.get(ValueLayout.JAVA_FLOAT, 0);
  }

  @Test
  void othersAreUnaffectedAlsoAfterARestart() throws Exception {
    long allocated = OffHeap.allocated();
    open();
    log.add(EntryFormat.register(TABLE));
    long[] all = new long[100];
    Arrays.setAll(all, i -> i);
    push(Operation.ASSIGN, 1000, all);
    shard.flush();
    close();
    var _ = new StoredDamage(folder.resolve("db"), 1000 + DAMAGED);
    open();
    assertThat(push(Operation.ADD, 1, KEYS)).isEqualTo(Outcome.DAMAGED);
    for (int i = 0; i < 3; i++) {
      assertThat(value(0)).isEqualTo(1001);
      assertThat(value(99)).isEqualTo(1100);
      assertThatThrownBy(() -> value(DAMAGED)).isInstanceOf(StoreException.class);
      if (i > 0) {
        shard.flush();
      }
      close();
      open();
      replay();
    }
    assertThat(push(Operation.ADD, 1, DAMAGED)).isEqualTo(Outcome.DAMAGED);
    assertThat(push(Operation.ASSIGN, 7, DAMAGED)).isEqualTo(Outcome.APPLIED);
    assertThat(push(Operation.ADD, 1, KEYS)).isEqualTo(Outcome.APPLIED);
    assertThat(value(DAMAGED)).isEqualTo(8 + DAMAGED);
    assertThat(value(0)).isEqualTo(1002);
    close();
    assertThat(OffHeap.allocated()).isEqualTo(allocated);
  }

  /** Seals rows of the values 1000 + key as version 1, and damages one of these on disk. */
  private void damageVersion(boolean changedSince, long key) throws IOException {
    open();
    log.add(EntryFormat.register(TABLE));
    long[] all = LongStream.range(0, 100).toArray();
    push(Operation.ASSIGN, 1000, all);
    log.add(EntryFormat.version(VersionChange.seal(1, TABLE.id(), TABLE.id())));
    log.add(EntryFormat.register(FORK));
    push(Operation.ASSIGN, 2000, changedSince ? all : new long[] {100});
    shard.flush();
    close();
    var _ = new StoredDamage(folder.resolve("db"), 1000 + key);
    open();
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void forkLosesOnlyWhatItInheritsOfThem(boolean kept) throws IOException {
    damageVersion(kept, DAMAGED);
    assertThat(push(FORK, Operation.ADD, 1, KEYS)).isEqualTo(Outcome.DAMAGED);
    assertThat(value(FORK, 0)).isEqualTo(1001);
    assertThat(value(FORK, 99)).isEqualTo(1100);
    assertThatThrownBy(() -> value(FORK, DAMAGED)).isInstanceOf(StoreException.class);
    assertThatThrownBy(() -> value(FORK, DAMAGED + 1)).isInstanceOf(StoreException.class);
    assertThat(push(FORK, Operation.ASSIGN, 7, DAMAGED)).isEqualTo(Outcome.APPLIED);
    assertThat(value(FORK, DAMAGED)).isEqualTo(7 + DAMAGED);
    close();
  }

  @Test
  void versionIsDeletedThoughItsFirstKeptRowIsDamaged() throws IOException {
    damageVersion(true, 0);
    log.add(EntryFormat.version(VersionChange.delete(1, TABLE.id(), TABLE.id())));
    replay();
    assertThat(shard.state.pressure()).isEqualTo(FlushPressure.SOON);
    close();
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void rowOfACheckpointedModelCanBeAssignedAgain(boolean markedAsLost) throws IOException {
    damageVersion(false, DAMAGED);
    if (markedAsLost) {
      push(Operation.ADD, 1, DAMAGED);
    }
    assertThatThrownBy(() -> pushToOverlay(Operation.ADD, 1)).isInstanceOf(StoreException.class);
    pushToOverlay(Operation.ASSIGN, 7);
    pushToOverlay(Operation.ADD, 1);
    for (long key : KEYS) {
      assertThat(value(key)).isEqualTo(8f + key);
    }
    assertThatThrownBy(() -> value(DAMAGED + 1)).isInstanceOf(StoreException.class);
    close();
  }

  private void pushToOverlay(Operation operation, float add) {
    RowPush push = rowPush(TABLE, operation, add, KEYS);
    shard.state.overlay().push(1, TABLE.id(), push, null, Map.of(TABLE.id(), TABLE));
  }
}
