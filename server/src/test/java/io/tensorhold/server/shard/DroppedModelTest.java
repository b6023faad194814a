package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.MemorySegment;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.stream.LongStream;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/**
 * A client pulled a model, and another one deleted it meanwhile: what had not been sent yet came as
 * zeros, and the pull succeeded.
 */
class DroppedModelTest {
  private static final int ROWS = 10_000; // more than a step of a scan
  private static final ParameterRecord TENSOR =
      new ParameterRecord(7, DType.F32, Codec.F32, 256, 256, null);
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          8,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          null,
          new TableSettings(4, Initializer.of("zeros", Map.of(), 4), 0));

  @Test
  void readsThatHaveBegunAreRefused(@TempDir Path folder) {
    long[] keys = LongStream.range(0, ROWS).toArray();
    MemorySegment values = MemorySegment.ofArray(new float[4 * ROWS]);
    RowPush rows =
        new RowPush(new Tag(1, 1, 0), Operation.ASSIGN, TABLE.id(), Codec.F32, keys, values);
    List<byte[]> log =
        List.of(
            EntryFormat.register(TENSOR),
            EntryFormat.register(TABLE),
            EntryFormat.step(null, rows),
            EntryFormat.drop(TENSOR.id(), TABLE.id()));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20)) {
      ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks);
      shard.replay(log, 2);
      ShardState state = shard.state;
      state.read(TENSOR, 0).release();
      try (RowScan scan = state.rows().scan(TABLE, 0)) {
        assertThat(scan.next()).isBetween(1, ROWS - 1);
        shard.replay(log, 3);
        List<ThrowingCallable> reads =
            List.of(
                () -> state.read(TENSOR, 0),
                () -> state.rows().read(TABLE, keys, 0, 1, Codec.F32, values, 0, null),
                () -> state.rows().scan(TABLE, 0),
                scan::next);
        for (ThrowingCallable read : reads) {
          assertThatThrownBy(read)
              .isInstanceOfSatisfying(
                  Refusal.class,
                  refusal -> assertThat(refusal.reason()).isEqualTo(Reason.MODEL_UNKNOWN));
        }
      }
      shard.close();
    }
  }
}
