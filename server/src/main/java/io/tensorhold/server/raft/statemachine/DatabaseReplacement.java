package io.tensorhold.server.raft.statemachine;

import io.tensorhold.server.base.DataFiles;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The replacement of a shard's database by a snapshot that was received from another server. It is
 * atomic: after a kill between the renames, the next start completes it.
 */
record DatabaseReplacement(DataFiles.Replica files, RocksDbResources rocks) {
  private static final Logger log = LoggerFactory.getLogger(DatabaseReplacement.class);

  /** Replaces the database if a newer snapshot was received; deletes an older one. */
  void run() throws IOException {
    Path database = files.database();
    Path former = files.formerDatabase();
    Path received = files.received();
    FileUtil.createDirectories(files.directory());
    if (Files.exists(former)) { // a kill: whichever rename was the last, one of the two is whole
      if (Files.exists(database)) {
        FileUtil.delete(former);
      } else {
        Files.move(former, database);
      }
    }
    if (!Files.exists(received)) {
      return;
    }
    long there;
    try {
      there = indexOf(received);
    } catch (StoreException e) {
      if (!e.damage()) {
        throw e; // the log may be purged for it, and it can be opened later
      }
      log.error("the received snapshot {} can't be opened; it is fetched again", received, e);
      FileUtil.delete(received);
      return;
    }
    if (there > databaseIndex()) {
      if (Files.exists(database)) {
        Files.move(database, former);
      }
      FileUtil.move(received, database);
      FileUtil.delete(former);
    } else {
      FileUtil.delete(received);
    }
  }

  /** The same for a damaged database, which is deleted once the snapshot is seen to open. */
  void runOnDamaged() throws IOException {
    if (!Files.exists(files.received())) {
      throw new IOException("no snapshot was received to " + files.received());
    }
    try {
      var _ = indexOf(files.received());
    } catch (StoreException e) {
      if (e.damage()) {
        FileUtil.delete(files.received());
      }
      throw new IOException("the received snapshot can't be opened: " + e.getMessage(), e);
    }
    FileUtil.delete(files.database());
    run();
  }

  private long databaseIndex() {
    try {
      return indexOf(files.database());
    } catch (StoreException e) {
      if (!e.damage()) {
        throw e; // it may be newer, and can be opened later
      }
      log.error(
          "the database {} can't be opened; the received snapshot replaces it",
          files.database(),
          e);
      return -1;
    }
  }

  /** Log index that a database holds; −1 without one. */
  private long indexOf(Path database) {
    if (Files.notExists(database.resolve("CURRENT"))) {
      return -1;
    }
    try (ShardStore store = new ShardStore(database, files.staging(), rocks)) {
      return ShardState.flushedIndexOf(store);
    }
  }
}
