package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.DirectIo;
import io.tensorhold.server.base.FileUtil;
import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.base.RowKey;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BiConsumer;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Predicate;
import org.jspecify.annotations.Nullable;
import org.rocksdb.Checkpoint;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.Options;
import org.rocksdb.ReadOptions;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;
import org.rocksdb.RocksIterator;
import org.rocksdb.Slice;
import org.rocksdb.Status;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * Database of one shard: its blocks, rows and parameters, and one record with all other state.
 *
 * <p>A flush writes a sorted file that is then ingested: the database has either the state before
 * the flush or the state after it. RocksDB's own write-ahead log is never used.
 */
public final class ShardStore implements AutoCloseable {
  private static final Logger log = LoggerFactory.getLogger(ShardStore.class);

  private static final int PROBED_DELETIONS = 4096;

  private final Path directory;
  private final Options options;
  private final Database database;
  private final Ingestion ingestion;
  private final Predicate<String> onDamage;
  private final UnreadableParts unreadable;
  private final DeletedRanges deleted;
  private final Compactions compactions;
  private final DamagedFiles damagedFiles;
  private final AheadMark ahead;
  private final RocksDbResources shared;

  private final AtomicInteger frees = new AtomicInteger();

  /** Locked during a flush, from its first file on; closing waits for it. */
  private final ReentrantLock flushing = new ReentrantLock();

  /** What {@link #freeIfPossible} has failed to free; guarded by {@link #flushing}. */
  private IdRanges unfreed = new IdRanges();

  /**
   * Opens the database in a directory, which is created if it does not exist.
   *
   * @param staging directory on the same file system for files to be ingested; files of an earlier
   *     process are removed
   * @param onDamage called with a description whenever damaged files are found; returns whether
   *     another replica will repair them
   * @param faults injects write errors in tests
   * @throws StoreException if RocksDB can't open it
   */
  @SuppressWarnings("this-escape")
  public ShardStore(
      Path directory,
      Path staging,
      RocksDbResources shared,
      Predicate<String> onDamage,
      DiskFaults faults) {
    this.directory = directory;
    this.onDamage = onDamage;
    this.deleted = new DeletedRanges(directory);
    this.damagedFiles = new DamagedFiles(directory);
    this.shared = shared;
    this.unreadable = shared.unreadable();
    this.options = shared.options();
    try {
      FileUtil.createDirectories(directory);
      FileUtil.createDirectories(staging);
      ahead = new AheadMark(directory);
      options.setUseDirectIoForFlushAndCompaction(DirectIo.isSupported(staging));
      database = new Database(directory, staging, options, faults);
      ingestion = new Ingestion(database, options, staging);
      compactions = new Compactions(this, directory, database, deleted, damagedFiles);
      ingestion.deleteLeftovers(); // only now: the database may have needed them
      damagedFiles.recall(options);
    } catch (RocksDBException | IOException e) {
      options.close();
      StoreException failure = failure("can't open the database in " + directory, e);
      throw StoreException.isMissing(e)
          ? new StoreException(String.valueOf(failure.getMessage()), e, true, failure.beingMended())
          : failure;
    }
  }

  /** A store without injected faults. */
  public ShardStore(
      Path directory, Path staging, RocksDbResources shared, Predicate<String> onDamage) {
    this(directory, staging, shared, onDamage, DiskFaults.NONE);
  }

  /** A store whose damage is not repaired. */
  public ShardStore(Path directory, Path staging, RocksDbResources shared) {
    this(directory, staging, shared, damage -> false);
  }

  /** An exception for a failed operation; damage is reported. */
  StoreException failure(String what, Exception e) {
    String text = what + ": " + e.getMessage();
    boolean damage = StoreException.isDamage(e);
    if (damage) {
      damagedFiles.distrustCache(text);
    }
    // Without another replica, nothing is lost that the disk may still give back.
    boolean mended = (damage || unreadable.lasts(e)) && onDamage.test(text);
    if (damage && !mended && !StoreException.isMissing(e)) { // a disk may be mounted again
      damagedFiles.add(text);
      return new StoreException(text, e, true, false);
    }
    return new StoreException(text, e, mended, mended);
  }

  /**
   * Whether a failed read is to be made once more, which then goes to the disk. A cable or a
   * controller can deliver wrong bytes of a sound file, and a loss is written over what is there.
   */
  boolean readsAgain(RocksDBException failure) {
    if (!StoreException.isDamage(failure) || StoreException.isMissing(failure)) {
      return false;
    }
    log.warn("a read of {} is made again: {}", directory, failure.getMessage());
    damagedFiles.distrustCache(String.valueOf(failure.getMessage()));
    return true;
  }

  /** An exception for a block or row that fails its checks; the damage is reported. */
  StoreException damaged(Record key, String fault) {
    String text =
        "%s %s in %s: %s".formatted(key instanceof RowKey ? "row" : "block", key, directory, fault);
    return new StoreException(text, null, true, onDamage.test(text));
  }

  /**
   * Reads a block into memory from {@link OffHeap} that the caller frees; null if there is none. Of
   * a lost block there is only the header, see {@link BlockLayout#lost}.
   *
   * @throws StoreException if the block can't be read or does not match its checksum
   */
  public @Nullable MemorySegment read(BlockKey key, long expectedBytes) {
    MemorySegment memory = OffHeap.allocate(expectedBytes);
    boolean good = false;
    try (ReadOptions read = new ReadOptions().setFillCache(false)) {
      byte[] keyBytes = StoreKeys.block(key);
      int found = readTwice(rocks -> rocks.get(read, direct(keyBytes), memory.asByteBuffer()));
      if (found == RocksDB.NOT_FOUND) {
        return null;
      }
      MemorySegment header = memory.asSlice(0, BlockLayout.HEADER_BYTES);
      if (found == header.byteSize() && BlockLayout.fault(header) == null) {
        return OffHeap.allocate(header.byteSize()).copyFrom(header);
      }
      String fault =
          found == expectedBytes
              ? BlockLayout.fault(memory)
              : "a block of %d bytes has %d in the database".formatted(expectedBytes, found);
      if (fault != null) {
        throw damaged(key, fault);
      }
      good = true;
      return memory;
    } catch (RocksDBException e) {
      throw failure("can't read block %s in %s".formatted(key, directory), e);
    } finally {
      if (!good) {
        OffHeap.free(memory);
      }
    }
  }

  private int readTwice(Database.Use<Integer> read) throws RocksDBException {
    try {
      return database.read(read);
    } catch (RocksDBException e) {
      if (!readsAgain(e)) {
        throw e;
      }
      return database.read(read);
    }
  }

  /**
   * Calls back with the record of the shard's state, unless nothing was flushed yet; not during a
   * flush. Its memory is outside the heap, and valid during the call.
   */
  public void readState(Consumer<MemorySegment> consumer) {
    try (ReadOptions read = new ReadOptions().setFillCache(false)) {
      int bytes = database.read(rocks -> rocks.get(read, StoreKeys.STATE, new byte[1]));
      if (bytes == RocksDB.NOT_FOUND) {
        return;
      }
      MemorySegment record = OffHeap.allocate(bytes);
      try {
        database.read(rocks -> rocks.get(read, direct(StoreKeys.STATE), record.asByteBuffer()));
        consumer.accept(record);
      } finally {
        OffHeap.free(record);
      }
    } catch (RocksDBException e) {
      throw failure("can't read the shard's state in " + directory, e);
    }
  }

  /** Calls back with every parameter record. */
  public void forEachParameter(BiConsumer<Long, byte[]> consumer) {
    forEach(
        StoreKeys.PARAMETERS_FROM,
        StoreKeys.PARAMETERS_TO,
        "the shard's parameters",
        at -> {
          consumer.accept(StoreKeys.parameterId(at.key()), at.value());
          return true;
        });
  }

  /**
   * Calls back with the keys of blocks preserved for versions, in order; the value is false if a
   * block had never been written.
   */
  public void forEachKept(BiConsumer<BlockKey, Boolean> consumer) {
    forEach(
        StoreKeys.KEPT_FROM,
        StoreKeys.KEPT_TO,
        "which blocks are kept",
        at -> {
          consumer.accept(StoreKeys.blockKey(at.key()), at.value()[0] != 0);
          return true;
        });
  }

  /** Iterates over the keys from one up to another, until the visitor returns false. */
  void forEach(byte[] from, byte[] end, String what, Predicate<RocksIterator> visitor) {
    try (Slice to = new Slice(end);
        ReadOptions read = new ReadOptions().setIterateUpperBound(to).setFillCache(false)) {
      database.read(
          rocks -> {
            try (RocksIterator at = rocks.newIterator(read)) {
              at.seek(from);
              while (at.isValid() && visitor.test(at)) {
                at.next(); // reads a block
              }
              at.status();
              return null;
            }
          });
    } catch (RocksDBException e) {
      throw failure("can't read %s in %s".formatted(what, directory), e);
    }
  }

  /**
   * False only if there is no key from one up to another. It ends soon, for the shard's lock is
   * held: there may be keys behind many deletions, or in a damaged part of an only replica.
   */
  boolean mayHave(byte[] from, byte[] end) {
    try (Slice to = new Slice(end);
        ReadOptions read = new ReadOptions().setIterateUpperBound(to).setFillCache(false)) {
      read.setMaxSkippableInternalKeys(PROBED_DELETIONS);
      return database.read(
          rocks -> {
            try (RocksIterator at = rocks.newIterator(read)) {
              at.seek(from);
              at.status();
              return at.isValid();
            }
          });
    } catch (RocksDBException e) {
      if (e.getStatus() != null && e.getStatus().getCode() == Status.Code.Incomplete) {
        return true;
      }
      StoreException failure = failure("can't look for rows in " + directory, e);
      if (!failure.isOfOnlyCopy()) {
        throw failure;
      }
      return true;
    }
  }

  /** How far its rows may be ahead of its state. */
  public AheadMark ahead() {
    return ahead;
  }

  /** Writes a flush that waits for nothing. */
  public void flush(FlushBatch writes) {
    flush(writes, () -> {});
  }

  /**
   * Writes a flush atomically and durably.
   *
   * <p>New blocks in a range without any, as a load writes them, get a file of their own: it does
   * not overlap others, so RocksDB never compacts it, which would write each block once more.
   *
   * @param before runs when all has been read from the batch, and before any of it counts
   * @throws StoreException if the disk fails; the database is unchanged, and the next flush makes
   *     it resume
   */
  public void flush(FlushBatch writes, Runnable before) {
    flushing.lock();
    try {
      database.requireOpen();
      boolean apart =
          writes.unkept().isEmpty()
              && !writes.blocks().isEmpty()
              && blocks().none(writes.blocks().navigableKeySet());
      reportCompaction();
      ingestion.run(
          writes, apart, before, e -> failure("can't flush to " + directory, e).isOfOnlyCopy());
      writes.unkept().forEach(keys -> keys.forEach(deleted::add));
      if (!writes.unkept().isEmpty()) {
        compactions.noteFreed();
      }
    } catch (RocksDBException e) {
      throw failure("can't flush to " + directory, e);
    } finally {
      flushing.unlock();
    }
  }

  /** Reports the damage that a compaction has found; throws if the database is to be replaced. */
  private void reportCompaction() {
    RocksDBException compaction = database.takeCorruption();
    if (compaction != null) {
      StoreException failure = failure("can't compact " + directory, compaction);
      if (failure.beingMended()) {
        throw failure;
      }
    }
  }

  /** Paths of table files that are damaged, and that no other replica repairs. */
  public List<String> damagedFiles() {
    return damagedFiles.names().stream().map(name -> directory.resolve(name).toString()).toList();
  }

  /**
   * Reads all bytes of the table files, without holding up others. A {@link #scan} leaves out what
   * is deleted; a copy has that too, and its compaction fails on it.
   *
   * @throws StoreException if a file can't be read or is damaged
   */
  public void verifyFiles() {
    try (Options own = shared.options()) {
      for (LiveFileMetaData live : database.read(RocksDB::getLiveFilesMetaData)) {
        Path file = directory.resolve(live.fileName().substring(1));
        try {
          DamagedFiles.verify(file, own);
        } catch (RocksDBException e) {
          if (!Files.notExists(file)) { // else a compaction has read and replaced it
            throw e;
          }
        }
      }
    } catch (RocksDBException e) {
      throw failure("can't read all files of " + directory, e);
    }
  }

  /**
   * Opens the database if a fault has left it closed. To be called regularly: a shard that is only
   * read gets no flush that would do so.
   */
  public void openIfClosed() {
    if (database.needsOpening() && flushing.tryLock()) {
      try {
        database.resume();
        log.info("the database in {} is open again", directory);
      } catch (RocksDBException e) {
        log.debug("the database in {} can't be opened yet: {}", directory, e.getMessage());
      } finally {
        flushing.unlock();
      }
    }
  }

  /**
   * Clears the database's error, unless a flush is under way.
   *
   * @param resumed runs after that, before anything else is deleted
   */
  void resumeUnlessFlushing(Runnable resumed) throws RocksDBException {
    if (flushing.tryLock()) {
      try {
        reportCompaction();
        database.resume();
        resumed.run();
      } finally {
        flushing.unlock();
      }
    }
  }

  /** The rewriting of files that RocksDB does not begin by itself. */
  public Compactions compactions() {
    return compactions;
  }

  /** How often {@link #free} has begun to delete something. */
  public int frees() {
    return frees.get();
  }

  /** As {@link #free}, but only logs a failure: the next call, or start, tries again. */
  public void freeIfPossible(IdRanges parameters) {
    flushing.lock();
    try {
      unfreed.addAll(parameters);
      free(unfreed);
      unfreed = new IdRanges();
    } catch (StoreException e) {
      log.warn("{}", e.getMessage());
    } finally {
      flushing.unlock();
    }
  }

  /**
   * Frees the space of dropped parameters: their blocks and rows, with those kept for versions.
   * Call it when no replay of the log can read them.
   */
  public void free(IdRanges parameters) {
    if (parameters.isEmpty()) {
      return;
    }
    flushing.lock();
    try {
      database.requireOpen();
      deleted.forgetBlocks(parameters);
      List<KeyRange> stored = database.read(rocks -> KeyRange.stored(rocks, parameters));
      if (!stored.isEmpty()) {
        frees.incrementAndGet();
        database.resume();
        database.write(
            rocks -> {
              KeyRange.delete(rocks, stored);
              deleted.add(stored);
              compactions.noteFreed();
              return null;
            });
      }
    } catch (RocksDBException e) {
      throw failure("can't free the space of what was deleted in " + directory, e);
    } finally {
      flushing.unlock();
    }
  }

  /** Deletes keys, which are in order, atomically and durably. */
  void delete(List<byte[]> keys) {
    flushing.lock();
    try {
      ingestion.delete(keys);
    } catch (RocksDBException e) {
      throw failure("can't delete rows of versions in " + directory, e);
    } finally {
      flushing.unlock();
    }
  }

  /** The bytes of a stored row, live or kept, if they match their checksum. */
  MemorySegment checkedRow(byte[] key, byte[] value) {
    MemorySegment row = MemorySegment.ofArray(value);
    String fault = RowLayout.fault(row);
    if (fault != null) {
      throw damaged(StoreKeys.rowKey(key), fault);
    }
    return row;
  }

  /**
   * A reader for many rows at a time, for one thread at a time.
   *
   * @param losesDamaged whether a row that is damaged on disk counts as lost from now on; otherwise
   *     reading it fails
   */
  public RowReads rowReads(BooleanSupplier losesDamaged) {
    return new RowReads(this, database, losesDamaged);
  }

  /** The list of blocks. */
  public BlockList blocks() {
    return new BlockList(this, database);
  }

  /** The rows of tables as they are now. */
  public LiveRows liveRows() {
    return new LiveRows(this, database);
  }

  /** The rows that are kept for versions. */
  public KeptRows keptRows() {
    return new KeptRows(this, database);
  }

  /** Writes a copy of the database that can be opened, by hard links, to a new directory. */
  public void checkpoint(Path target) {
    flushing.lock();
    try {
      reportCompaction();
      database.resume(); // RocksDB makes none after a failure, and an idle shard has no flush
      database.read(
          rocks -> {
            try (Checkpoint checkpoint = Checkpoint.create(rocks)) {
              checkpoint.createCheckpoint(target.toString());
              return null;
            }
          });
    } catch (RocksDBException e) {
      if (!StoreException.saysUnreadable(String.valueOf(e.getMessage()))) { // it would not reopen
        database.markFailed(); // RocksJava can't report a failed write of the MANIFEST
      }
      throw failure("can't checkpoint " + directory, e);
    } finally {
      flushing.unlock();
    }
    requireWhole(target);
  }

  /** An open database never reads its MANIFEST, and a checkpoint copies it unchecked. */
  private void requireWhole(Path copy) {
    try (Options own = shared.options().setCreateIfMissing(false);
        RocksDB opened = RocksDB.openReadOnly(own, copy.toString())) {
      if (!Leftovers.unlisted(copy, opened).isEmpty()) {
        // RocksDB takes a record with a damaged length for the end of the file.
        throw ManifestEnd.early();
      }
    } catch (RocksDBException | IOException e) {
      throw failure("can't open a checkpoint of " + directory, e);
    }
  }

  /** A scan of a snapshot of the database; the caller closes it. */
  public StoreScan scan() {
    try {
      return database.scan(this);
    } catch (RocksDBException e) {
      throw failure("can't read " + directory, e);
    }
  }

  @Override
  public String toString() {
    return directory.toString();
  }

  /** Size of the live table files. */
  public long bytes() {
    return property("rocksdb.live-sst-files-size");
  }

  /** Compactions that run now. */
  public long runningCompactions() {
    return property("rocksdb.num-running-compactions");
  }

  /** About how much is to be rewritten until all levels have their right size. */
  public long uncompactedBytes() {
    return property("rocksdb.estimate-pending-compaction-bytes");
  }

  /** The live table files. A second, read-only instance may miss one that is being compacted. */
  List<LiveFileMetaData> files() throws RocksDBException {
    return database.read(RocksDB::getLiveFilesMetaData);
  }

  private long property(String name) {
    try {
      return database.read(rocks -> rocks.getLongProperty(name));
    } catch (RocksDBException e) {
      throw failure("can't measure " + directory, e);
    }
  }

  /** Closes the database after a flush in progress; later reads are refused. */
  @Override
  public void close() {
    flushing.lock();
    try {
      database.close();
      options.close();
    } finally {
      flushing.unlock();
    }
  }

  static ByteBuffer direct(byte[] bytes) {
    return ByteBuffer.allocateDirect(bytes.length).put(bytes).flip();
  }
}
