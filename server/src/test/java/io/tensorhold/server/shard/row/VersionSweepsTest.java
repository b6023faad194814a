package io.tensorhold.server.shard.row;

import static org.assertj.core.api.Assertions.assertThat;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.numerics.Initializer;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.TableSettings;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class VersionSweepsTest {
  /** Each log entry asks whether a sweep is due, and a model may have thousands of tables. */
  @Test
  void tablesWithoutKeptRowsAreCheckedOnce(@TempDir Path folder) {
    ShardMetadata metadata = new ShardMetadata();
    TableSettings settings = new TableSettings(1, Initializer.of("zeros", Map.of(), 1), 0);
    for (long id = 1; id <= 3; id++) {
      metadata.parameters.replace(
          new ParameterRecord(id, DType.F32, Codec.F32, 0, 262_144, null, settings));
    }
    try (RocksDbResources rocks = new RocksDbResources(1 << 20);
        ShardStore store = new ShardStore(folder.resolve("db"), folder.resolve("staging"), rocks)) {
      VersionSweeps sweeps = new VersionSweeps(metadata, store.keptRows());
      sweeps.deleted(1, 3);
      List<Long> checked = new ArrayList<>();

      for (int entry = 0; entry < 2; entry++) {
        assertThat(sweeps.anyUnswept(table -> checked.add(table) && table == 3)).isTrue();
      }

      assertThat(checked).containsExactly(1L, 2L, 3L, 3L);
    }
  }
}
