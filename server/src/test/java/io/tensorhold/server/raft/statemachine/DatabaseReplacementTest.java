package io.tensorhold.server.raft.statemachine;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.shard.ShardFlush;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Objects;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** A received copy takes the database's place, wherever a kill cuts in. */
class DatabaseReplacementTest {
  @TempDir private Path folder;
  private final RocksDbResources rocks = new RocksDbResources(1 << 20);

  @AfterEach
  void close() {
    rocks.close();
  }

  private void database(String name, long index) {
    try (ShardStore store = new ShardStore(folder.resolve(name), folder.resolve("staging"), rocks);
        ShardState state = new ShardState(0, store, () -> 1 << 20, Kernels.best())) {
      state.advance(1, index);
      ShardFlush flush = Objects.requireNonNull(state.beginFlush());
      flush.run();
      state.endFlush(flush, true);
    }
  }

  private long adopted() throws IOException {
    DataFiles.Replica files = new DataFiles.Replica(folder);
    new DatabaseReplacement(files, rocks).run();
    assertThat(folder.resolve("db.old")).doesNotExist();
    assertThat(folder.resolve("received")).doesNotExist();
    try (ShardStore store = new ShardStore(files.database(), files.staging(), rocks)) {
      return ShardState.flushedIndexOf(store);
    }
  }

  @Test
  void newerCopyTakesThePlaceAndAnOlderOneDoesNot() throws IOException {
    database("db", 5);
    database("received", 9);
    assertThat(adopted()).isEqualTo(9);
    database("received", 7);
    assertThat(adopted()).isEqualTo(9);
  }

  @Test
  void killBetweenTheTwoRenamesIsFinishedByTheNextStart() throws IOException {
    database("db.old", 5);
    database("received", 9);
    assertThat(adopted()).isEqualTo(9);
  }

  @Test
  void killAfterTheSecondRenameLeavesTheCopy() throws IOException {
    database("db.old", 5);
    database("db", 9);
    assertThat(adopted()).isEqualTo(9);
  }

  @Test
  void formerDatabaseComesBackIfTheCopyCantBeOpened() throws IOException {
    database("db.old", 5);
    database("received", 9);
    Files.writeString(folder.resolve("received/CURRENT"), "no manifest");
    assertThat(adopted()).isEqualTo(5);
  }

  /** The log may be purged for it already. */
  @Test
  void copyThatCanNotBeOpenedNowIsKept() throws IOException {
    database("db", 5);
    database("received", 9);

    try (ShardStore _ =
        new ShardStore(folder.resolve("received"), folder.resolve("other"), rocks)) {
      assertThatThrownBy(this::adopted).isInstanceOf(StoreException.class);
    }

    assertThat(adopted()).isEqualTo(9);
  }

  /** As when the process has no file descriptors left. */
  @Test
  void databaseThatCanNotBeOpenedNowIsNotReplaced() throws IOException {
    database("db", 9);
    database("received", 5);
    try (ShardStore open = new ShardStore(folder.resolve("db"), folder.resolve("other"), rocks)) {
      assertThat(ShardState.flushedIndexOf(open)).isEqualTo(9);
      assertThatThrownBy(this::adopted).isInstanceOf(StoreException.class);
    }
    assertThat(adopted()).isEqualTo(9);
  }

  @Test
  void repairKeepsTheDatabaseIfTheCopyCantBeOpened() throws IOException {
    database("db", 5);
    database("received", 9);
    Files.writeString(folder.resolve("received/CURRENT"), "no manifest");
    DatabaseReplacement replacement = new DatabaseReplacement(new DataFiles.Replica(folder), rocks);
    assertThatThrownBy(replacement::runOnDamaged).isInstanceOf(IOException.class);
    assertThat(adopted()).isEqualTo(5);
  }
}
