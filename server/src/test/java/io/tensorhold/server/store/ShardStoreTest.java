package io.tensorhold.server.store;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.base.RowKey;
import io.tensorhold.server.raft.SingleServerNode;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.foreign.MemorySegment;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import org.assertj.core.api.ThrowableAssert.ThrowingCallable;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledOnOs;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.rocksdb.RocksDBException;
import org.rocksdb.Status;

/** A store whose disk fails, or whose files are damaged. */
class ShardStoreTest extends StoreFixture {
  /** Otherwise each killed server would leave its copy in the system's folder for good. */
  @Test
  @EnabledOnOs(OS.LINUX)
  void theLibrarysFileIsGoneOnceItIsLoaded() throws IOException {
    assertThat(Files.readAllLines(Path.of("/proc/self/maps")))
        .filteredOn(line -> line.contains("librocksdbjni"))
        .isNotEmpty()
        .allMatch(line -> line.endsWith("(deleted)"));
  }

  /** An error that stays until the database is told to resume, as RocksDB keeps it. */
  private static final class FullDisk implements DiskFaults {
    private boolean full;
    private boolean failed;

    @Override
    public void beforeWrite() throws IOException {
      failed |= full;
      if (failed) {
        throw new IOException("File too large");
      }
    }

    @Override
    public void beforeResume() throws IOException {
      if (full) {
        throw new IOException("File too large");
      }
      failed = false;
    }
  }

  @Test
  void flushesContinueWhenTheDiskRecovers() {
    FullDisk disk = new FullDisk();
    store.close();
    store =
        new ShardStore(
            folder.resolve("db"), folder.resolve("staging"), rocks, damage -> false, disk);
    flush(7, 0, 1);
    disk.full = true;
    for (int i = 0; i < 2; i++) {
      assertThatThrownBy(() -> flush(7, 0, 2))
          .isInstanceOf(StoreException.class)
          .hasMessageContaining("File too large");
      assertThat(value(7, 0)).isEqualTo(1);
    }
    disk.full = false;
    flush(7, 0, 3);
    assertThat(value(7, 0)).isEqualTo(3);
  }

  /** As when the process has no file descriptors left: it can't be opened for reading either. */
  @Test
  void flushesContinueAfterTheDatabaseCouldNotBeOpenedAgain() throws Exception {
    FullDisk disk = new FullDisk();
    store.close();
    store =
        new ShardStore(
            folder.resolve("db"), folder.resolve("staging"), rocks, damage -> false, disk);
    flush(7, 0, 1);
    disk.full = true;
    assertThatThrownBy(() -> flush(7, 0, 2)).isInstanceOf(StoreException.class);
    disk.full = false;
    Path current = folder.resolve("db/CURRENT");
    Path aside = Files.move(current, folder.resolve("aside"));
    Files.createDirectory(current);
    for (int i = 0; i < 2; i++) {
      assertThatThrownBy(() -> flush(7, 0, 2)).isInstanceOf(StoreException.class);
    }
    Files.delete(current);
    Files.move(aside, current);
    flush(7, 0, 3);
    assertThat(value(7, 0)).isEqualTo(3);
  }

  /**
   * A compaction can't write its table files, because directories have their names. RocksDB keeps
   * that error.
   */
  @Test
  @Tag("long")
  void flushesContinueAfterAFailedCompaction() throws Exception {
    for (int i = 0; i < MERGED_FLUSHES; i++) {
      flush(7, 0, i);
    }
    List<Path> obstacles = new ArrayList<>();
    for (int i = 2; i < 12; i++) { // the first number is that of the next flush
      Path next = folder.resolve("db/%06d.sst".formatted(lastTableFile() + i));
      obstacles.add(next);
    }
    for (Path obstacle : obstacles) {
      Files.createDirectory(obstacle);
    }
    flush(7, 0, MERGED_FLUSHES);
    long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(60);
    while (!Files.readString(folder.resolve("db/LOG"))
        .contains("Waiting after background compaction error")) {
      assertThat(System.nanoTime()).as("the compaction fails in time").isLessThan(deadline);
      Thread.onSpinWait();
    }
    for (Path obstacle : obstacles) {
      Files.delete(obstacle);
    }
    flush(7, 0, -1);
    assertThat(value(7, 0)).isEqualTo(-1);
  }

  @Test
  void noCopyIsMadeOfAManifestWithAFlippedBit() throws Exception {
    flush(7, 0, 1);
    flush(8, 0, 1);
    Path database = Path.of(store.toString());
    Path manifest = database.resolve(Files.readString(database.resolve("CURRENT")).strip());
    byte[] bytes = Files.readAllBytes(manifest);
    int last = 0; // a record begins with 4 bytes of checksum, 2 of length, and its type
    for (int at = 0; at < bytes.length; at += 7 + (bytes[at + 4] & 0xff) + 256 * bytes[at + 5]) {
      last = at;
    }
    for (int at : new int[] {last, last + 5}) {
      bytes[at] ^= 16;
      Files.write(manifest, bytes);
      assertThatThrownBy(() -> store.checkpoint(folder.resolve("copy" + at)))
          .isInstanceOfSatisfying(StoreException.class, e -> assertThat(e.damage()).isTrue());
      bytes[at] ^= 16;
    }
    Files.write(manifest, bytes);
    store.checkpoint(folder.resolve("intact"));
  }

  /** A call into a closed RocksDB would end the process. */
  @Test
  void closedStoreRefusesEverything() {
    flush(7, 0, 1);
    StoreScan scan = store.scan();
    RowReads rows = store.rowReads(() -> false);
    store.close();
    BlockKey key = new BlockKey(7, 0);
    FlushBatch writes = new FlushBatch(new TreeMap<>(), arena.allocate(1));
    List<ThrowingCallable> uses =
        List.of(
            () -> store.read(key, BlockLayout.bytes(WEIGHT_BYTES, 0)),
            () -> store.readState(record -> {}),
            () -> store.bytes(),
            () -> store.liveRows().bytes(7),
            () -> store.scan(),
            () -> store.checkpoint(folder.resolve("copy")),
            () -> store.forEachParameter((id, record) -> {}),
            () -> store.forEachKept((kept, written) -> {}),
            () -> store.blocks().live(7, 0, 1, 1),
            () -> store.liveRows().forEach(7, (row, bytes) -> true),
            () -> store.free(ids(7)),
            () -> store.flush(writes),
            () -> rows.read(7, new long[1], 1, 64));
    for (ThrowingCallable use : uses) {
      assertThatThrownBy(use)
          .isInstanceOfSatisfying(
              Refusal.class, refusal -> assertThat(refusal.reason()).isEqualTo(Reason.UNAVAILABLE));
    }
    assertThatThrownBy(() -> scan.step(new StateVisitor())).isInstanceOf(StoreException.class);
    rows.close();
  }

  private static final class StateVisitor implements StoreScan.Visitor {
    @Override
    public void block(BlockKey key, MemorySegment block) {}

    @Override
    public void kept(BlockKey key, boolean written) {}

    @Override
    public void keptRow(RowKey key, long seal, MemorySegment row) {}

    @Override
    public void row(RowKey key, MemorySegment row) {}

    @Override
    public void state(MemorySegment record) {}

    @Override
    public void parameter(byte[] record) {}
  }

  @Test
  void emptyFolderThatIsRemovedIsNoDamage() throws IOException {
    Files.delete(folder.resolve("staging"));
    flush(7, 0, 1);
    assertThat(value(7, 0)).isEqualTo(1);
  }

  @Test
  void errorsOfTheFileSystemMakeAPartUnreadableAndThoseOfTheProcessDoNot() {
    String open = "While open a file for random read: 1.sst: ";
    assertThat(
            List.of(
                "While pread offset 0 len 4: 1.sst: Structure needs cleaning",
                open + "Stale file handle"))
        .allMatch(StoreException::saysUnreadable);
    assertThat(List.of(open + "Too many open files", open + "No such file or directory"))
        .noneMatch(StoreException::saysUnreadable);
  }

  /** Its blocks would read as zeros, under a state record that says nothing is missing. */
  @Test
  void databaseThatIsGoneIsNotReplacedByAnEmptyOne() throws IOException {
    flush(7, 0, 1);
    Path aside = Files.move(folder.resolve("db"), folder.resolve("aside"));
    for (int i = 0; i < 2; i++) {
      assertThatThrownBy(() -> flush(8, 0, 2)).isInstanceOf(StoreException.class);
    }
    FileUtil.delete(folder.resolve("db"));
    Files.move(aside, folder.resolve("db"));
    flush(8, 0, 2);
    assertThat(value(7, 0)).isEqualTo(1);
  }

  /** A disk behind a network may be away for some seconds, and has lost nothing then. */
  @Test
  void partThatStaysUnreadableIsDamageIfAnotherReplicaHasIt() {
    AtomicLong time = new AtomicLong();
    List<String> found = new ArrayList<>();
    AtomicBoolean alone = new AtomicBoolean(true);
    try (RocksDbResources shared = new RocksDbResources(1 << 20, time::get);
        ShardStore replica =
            new ShardStore(
                folder.resolve("replica"),
                folder.resolve("flushes"),
                shared,
                damage -> found.add(damage) && !alone.get())) {
      RocksDBException first = new RocksDBException("While pread offset 8 len 4: a: I/O error");
      RocksDBException other =
          new RocksDBException("While pread offset 0 len 4: a: Input/output error");
      assertThat(replica.failure("reading", first).damage()).isFalse();
      time.set(UnreadableParts.LASTING.toNanos());
      assertThat(replica.failure("reading", other).damage()).isFalse();
      assertThat(found).isEmpty();
      assertThat(replica.failure("reading", first).damage()).as("the only replica").isFalse();
      alone.set(false);
      assertThat(replica.failure("reading", first).beingMended()).isTrue();
      assertThat(found).hasSize(2).allMatch(StoreException::saysUnreadable);
    }
  }

  @Test
  void aDatabaseThatAFaultHasClosedOpensWithoutAFlush() throws IOException {
    flush(7, 0, 2);
    Path current = folder.resolve("db/CURRENT");
    Path aside = Files.move(current, folder.resolve("aside"));
    for (int i = 0; i < 2; i++) { // the first failure has the second call open the database again
      assertThatThrownBy(() -> store.checkpoint(folder)).isInstanceOf(StoreException.class);
    }
    store.openIfClosed();
    assertThatThrownBy(() -> value(7, 0)).hasMessageContaining("is closed");
    Files.move(aside, current);
    store.openIfClosed();
    assertThat(value(7, 0)).isEqualTo(2);
  }

  /** Leaves a wrong bit in a deleted parameter, in a file that stays for the sake of others. */
  private void damageWhatIsDeleted() throws IOException {
    flush(7, 0, 1);
    flush(7, 0, 1234.5f);
    store.free(ids(7));
    store.close();
    int damaged = 0;
    for (Path file : FileUtil.list(folder.resolve("db"))) {
      if (file.toString().endsWith(".sst") && Files.size(file) > BLOCKS * WEIGHT_BYTES) {
        byte[] bytes = Files.readAllBytes(file);
        bytes[BLOCKS * WEIGHT_BYTES / 2] ^= 1;
        Files.write(file, bytes);
        damaged++;
      }
    }
    assertThat(damaged).isOne();
    open();
  }

  /** Each copy would have it, and all replicas would wait for a repair at their next compaction. */
  @Test
  void damageInWhatIsDeletedIsFoundInTheFiles() throws IOException {
    store.verifyFiles();
    damageWhatIsDeleted();
    assertThat(store.blocks().live(7, 0, BLOCKS, BLOCKS)).isEmpty();
    assertThat(store.damagedFiles()).isEmpty();
    assertThatThrownBy(store::verifyFiles).hasMessageContaining("checksum mismatch");
    assertThat(store.damagedFiles()).singleElement().asString().endsWith(".sst");
  }

  @Test
  void aDamagedFileIsKnownAfterARestartUntilItIsSound() throws IOException {
    damageWhatIsDeleted();
    assertThatThrownBy(store::verifyFiles).isInstanceOf(StoreException.class);
    List<String> found = store.damagedFiles();
    store.close();
    open();
    assertThat(store.damagedFiles()).hasSize(1).isEqualTo(found);

    store.close();
    Path file = Path.of(found.getFirst());
    byte[] bytes = Files.readAllBytes(file);
    bytes[BLOCKS * WEIGHT_BYTES / 2] ^= 1;
    Files.write(file, bytes);
    open();
    assertThat(store.damagedFiles()).isEmpty();
  }

  @Test
  void flushesAreMergedThoughAFileIsDamaged() throws IOException {
    damageWhatIsDeleted();
    for (int i = 0; i < 5 * FlushMerge.MOST; i++) {
      flush(8, 0, i);
      store.compactions().mergeFlushes();
    }
    assertThat(store.bytes()).isLessThan(2L * FlushMerge.MOST * BLOCKS * WEIGHT_BYTES);
    assertThat(value(8, 0)).isEqualTo(5 * FlushMerge.MOST - 1);
  }

  /** An idle shard has no flush, which would clear the error. */
  @Test
  void copyIsMadeAfterACompactionHasFailed() throws Exception {
    damageWhatIsDeleted();
    while (filesOfFlushes().size() < MERGED_FLUSHES) {
      flush(8, 0, 1);
    }
    Path log = folder.resolve("db/LOG");
    SingleServerNode.until(
        "the compaction", () -> read(log).contains("after background compaction error"));
    store.checkpoint(folder.resolve("copy"));
    assertThat(folder.resolve("copy/CURRENT")).exists();
  }

  private static String read(Path file) {
    try {
      return Files.readString(file);
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }

  /**
   * The only replica would mark the block as lost, and write that over it once the disk is back.
   */
  @Test
  void fileThatIsAwayForAMomentIsNoDamage() throws IOException {
    int files = 40; // RocksDB opens few of them as it starts
    for (int parameter = 1; parameter <= files; parameter++) {
      flush(parameter, 0, parameter);
    }
    store.close();
    open();
    Files.move(folder.resolve("db"), folder.resolve("away"));
    List<StoreException> failures = new ArrayList<>();
    for (int parameter = 1; parameter <= files; parameter++) {
      try {
        assertThat(value(parameter, 0)).isEqualTo(parameter);
      } catch (StoreException e) {
        failures.add(e);
      }
    }
    assertThat(failures).isNotEmpty().noneMatch(StoreException::damage);
    Files.move(folder.resolve("away"), folder.resolve("db"));
    for (int parameter = 1; parameter <= files; parameter++) {
      assertThat(value(parameter, 0)).isEqualTo(parameter);
    }
  }

  @ParameterizedTest
  @ValueSource(ints = {0, 2})
  void databaseIsNotReopenedFromAManifestThatEndsEarly(int recorded) throws IOException {
    FullDisk disk = new FullDisk();
    Path directory = folder.resolve("other");
    store.close();
    store = new ShardStore(directory, folder.resolve("staging"), rocks, _ -> false, disk);
    for (int i = 0; i < recorded; i++) {
      flush(7, 0, 1);
    }
    Path manifest = directory.resolve(Files.readString(directory.resolve("CURRENT")).strip());
    byte[] earlier = Files.readAllBytes(manifest);
    flush(7, 0, 2);
    Files.write(manifest, earlier);
    disk.full = true;
    assertThatThrownBy(() -> flush(8, 0, 3)).isInstanceOf(StoreException.class);
    disk.full = false;

    assertThatThrownBy(() -> flush(8, 0, 3))
        .isInstanceOfSatisfying(StoreException.class, e -> assertThat(e.damage()).isTrue());
    assertThat(value(7, 0)).isEqualTo(2);
  }

  @Test
  void stagedFileIsNotGivenUpWhileTheDiskFails() throws IOException {
    Path staging = folder.resolve("staging");
    Files.createFile(staging.resolve("1.sst"));
    StagedFiles.Opening opening =
        () -> {
          throw new RocksDBException(
              Files.exists(folder.resolve("000009.sst"))
                  ? new Status(Status.Code.IOError, Status.SubCode.None, "While fsync")
                  : new Status(Status.Code.Corruption, Status.SubCode.None, "No such file /9.sst"));
        };

    assertThatThrownBy(() -> new StagedFiles(folder, staging).open(opening))
        .hasMessage("While fsync");
  }
}
