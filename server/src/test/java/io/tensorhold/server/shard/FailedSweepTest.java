package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.shard.command.Command.VersionChange;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** The disk fails while the rows of a deleted version are freed. */
class FailedSweepTest {
  @Test
  void goesOnAfterTheNextFlush(@TempDir Path folder) throws IOException {
    TableSettings rows = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0);
    List<byte[]> log =
        List.of(
            EntryFormat.register(new ParameterRecord(7, DType.F32, Codec.F32, 0, 256, null, rows)),
            add(1),
            EntryFormat.version(VersionChange.seal(1, 7, 7)),
            add(2),
            EntryFormat.version(VersionChange.delete(1, 7, 7)),
            add(3));
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ReplayedShard shard = new ReplayedShard(folder, 64 << 20, rocks)) {
      shard.replay(log, 3);
      shard.flush();
      shard.replay(log, 4);
      shard.flush();
      Path staging = folder.resolve("staging");
      Files.delete(staging);
      Files.createFile(staging); // in the place of the folder: nothing can be written there
      assertThatThrownBy(shard::sweep).isInstanceOf(StoreException.class);
      Files.delete(staging);
      Files.createDirectory(staging);

      shard.replay(log, 5);
      shard.flush();
      shard.sweep();

      assertThat(shard.store.keptRows().any(7)).isFalse();
    }
  }

  private static byte[] add(long seq) {
    MemorySegment values = MemorySegment.ofArray(new float[] {1});
    return EntryFormat.step(
        null, new RowPush(new Tag(1, seq, 0), Operation.ADD, 7, Codec.F32, new long[] {1}, values));
  }
}
