package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.BlockPush.Part;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * What reads a whole parameter from disk may take seconds, and pushes and pulls of the shard go on
 * meanwhile. The data is damaged, so that the store reports it on the thread that reads: that one
 * must not hold the shard's lock.
 */
class UnlockedReadsTest {
  private static final int BLOCK = 2048; // more than a data block of RocksDB
  private static final int DIM = 64;
  private static final int ROWS = 100;
  private static final float WEIGHT = 101;

  /** Of the second half of the rows: the first lies beside what every start reads. */
  private static final float LATE_ROW = 102;

  private static final ParameterRecord TENSOR =
      new ParameterRecord(7, DType.F32, Codec.F32, BLOCK, BLOCK, null);
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          8,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          null,
          new TableSettings(DIM, Initializer.of("zeros", Map.of(), DIM), 0));

  @TempDir private Path folder;
  private final List<byte[]> log = new ArrayList<>();
  private final List<Boolean> locked = new ArrayList<>();
  private RocksDbResources rocks;
  private ReplayedShard shard;

  @BeforeEach
  void damage() throws Exception {
    rocks = new RocksDbResources(1 << 20);
    shard = new ReplayedShard(folder, 64 << 20, rocks);
    apply(EntryFormat.register(TENSOR));
    apply(EntryFormat.register(TABLE));
    apply(
        EntryFormat.push(
            new BlockPush(
                List.of(new Tag(1, 1, 0)),
                Operation.ASSIGN,
                List.of(new Part(TENSOR.id(), 0, Codec.F32, 4 * BLOCK, new int[0])),
                values(WEIGHT, BLOCK))));
    apply(rows(2, 0, 1));
    apply(rows(3, ROWS / 2, LATE_ROW));
    shard.flush();
    close();
    var _ = new StoredDamage(folder.resolve("db"), WEIGHT);
    var _ = new StoredDamage(folder.resolve("db"), LATE_ROW);
    rocks = new RocksDbResources(1 << 20); // whose cache has nothing of it
    shard.store =
        new ShardStore(
            folder.resolve("db"),
            folder.resolve("staging"),
            rocks,
            _ -> {
              locked.add(Thread.holdsLock(shard.state));
              return false;
            });
    shard.state = new ShardState(0, shard.store, () -> 64 << 20, Kernels.best());
  }

  @AfterEach
  void close() {
    shard.close();
    rocks.close();
  }

  private static MemorySegment values(float value, int count) {
    float[] values = new float[count];
    Arrays.fill(values, value);
    return MemorySegment.ofArray(values);
  }

  private static byte[] rows(long seq, long first, float value) {
    long[] keys = LongStream.range(first, first + ROWS / 2).toArray();
    MemorySegment values = values(value, DIM * keys.length);
    Tag tag = new Tag(1, seq, 0);
    return EntryFormat.step(
        null, new RowPush(tag, Operation.ASSIGN, TABLE.id(), Codec.F32, keys, values));
  }

  private void apply(byte[] command) {
    log.add(command);
    shard.apply(log, log.size() - 1L);
  }

  @Test
  void blocksOfAParameterAreListedWithoutTheLock() {
    assertThat(shard.state.stored(TENSOR, 8).rest()).hasSize(1);
    assertThat(locked).isNotEmpty().containsOnly(false);
  }

  @Test
  void blocksOfADroppedParameterAreDeletedUnread() {
    apply(EntryFormat.drop(TENSOR.id(), TENSOR.id()));
    shard.flush();
    assertThat(locked).isEmpty();
    assertThat(shard.store.blocks().live(TENSOR.id(), 0, 1, 1)).isEmpty();
  }

  @Test
  void rowsAreScannedWithoutTheLock() {
    try (RowScan scan = shard.state.rows().scan(TABLE, 0)) {
      locked.clear(); // it has looked whether there are any
      assertThatThrownBy(scan::next).isInstanceOf(StoreException.class);
    }
    assertThat(locked).isNotEmpty().containsOnly(false);
  }

  /** An event loop asks for it, which serves other clients too. */
  @Test
  void pullsThatHaveNoOverlayToDropDoNotWaitForTheLock() throws Exception {
    ShardState state = shard.state;
    state.dropOverlay(3);
    synchronized (state) {
      Thread pull = Thread.ofPlatform().start(() -> state.dropOverlay(3));
      assertThat(pull.join(Duration.ofSeconds(30))).isTrue();
    }
  }
}
