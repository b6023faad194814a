package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.RocksDbResources;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A loss of power takes the end of a log that is fsynced later than it is acknowledged. */
class LostLogTest {
  private static final ParameterRecord TABLE =
      new ParameterRecord(
          8,
          DType.F32,
          Codec.F32,
          0,
          262_144,
          null,
          new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0));

  @TempDir private Path folder;

  private static byte[] add(float value, long seq) {
    MemorySegment values = MemorySegment.ofArray(new float[] {value});
    Tag tag = new Tag(1, seq, 0);
    return EntryFormat.step(
        null, new RowPush(tag, Operation.ADD, TABLE.id(), Codec.F32, new long[] {5}, values));
  }

  /** A row that was flushed with a lost entry would take the next one for it. */
  @Test
  void rowsTakeThePushesThatFollow() {
    List<byte[]> log = new ArrayList<>(List.of(EntryFormat.register(TABLE), add(1, 1), add(2, 2)));
    AtomicLong synced = new AtomicLong(1);
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 1 << 20, rocks)) {
      shard.replay(log, 1);
      ShardFlush flush = shard.state.beginFlush();
      shard.apply(log, 2);
      flush.run(() -> synced.set(shard.state.appliedIndex()));
      shard.state.endFlush(flush, true);

      shard.reopen();
      log.subList(synced.intValue() + 1, log.size()).clear();
      log.add(add(4, 3));
      shard.replay(log, log.size() - 1);

      MemorySegment out = MemorySegment.ofArray(new float[1]);
      shard.state.rows().read(TABLE, new long[] {5}, 0, 1, Codec.F32, out, 0, null);
      assertThat(out.get(ValueLayout.JAVA_FLOAT, 0)).isEqualTo(7);
    }
  }

  /** Else the log would refer to payloads that are gone, and a server that is behind needs them. */
  @Test
  void logLosesNothingThatTheDatabaseHas() {
    List<byte[]> log = List.of(EntryFormat.register(TABLE), add(1, 1));
    AtomicLong synced = new AtomicLong();
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 1 << 20, rocks)) {
      shard.replay(log, 1);
      ShardFlush flush = shard.state.beginFlush();
      flush.run(() -> synced.set(shard.state.appliedIndex()));
      shard.state.endFlush(flush, true);
      assertThat(synced).hasValue(shard.state.flushedIndex());
    }
  }
}
