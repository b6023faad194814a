package io.tensorhold.server.store;

import java.util.function.LongSupplier;
import org.rocksdb.BlockBasedTableConfig;
import org.rocksdb.BloomFilter;
import org.rocksdb.Cache;
import org.rocksdb.CompressionType;
import org.rocksdb.DataBlockIndexType;
import org.rocksdb.Env;
import org.rocksdb.IndexType;
import org.rocksdb.InfoLogLevel;
import org.rocksdb.LRUCache;
import org.rocksdb.Options;
import org.rocksdb.Priority;
import org.rocksdb.SstPartitionerFactory;
import org.rocksdb.SstPartitionerFixedPrefixFactory;
import org.rocksdb.WriteBufferManager;

/**
 * Resources shared by all databases of a server, so that their memory has one bound: block cache
 * and write buffers.
 *
 * <p>Tensor blocks are written by ingestion and cached by the shard, so RocksDB's cache has little
 * more than index and filter blocks. Those are partitioned into a few kilobytes, because a file
 * with a table's rows has megabytes of them, which would displace each other at every lookup. Data
 * blocks are small for the same lookups; a tensor's block is a data block of its own anyway.
 */
public final class RocksDbResources implements AutoCloseable {
  private static final long WRITE_BUFFER_BYTES = 4L << 20;
  static final int DATA_BLOCK_BYTES = 4 << 10;
  static final long TARGET_FILE_BYTES = 256L << 20;
  private static final long LEVEL_BASE_BYTES = 1L << 30;

  /**
   * Number of flushes that are compacted at once: the disk is busy with little else meanwhile.
   * Until then, a lookup of a row checks the filter of each.
   */
  private static final int MERGED_FLUSHES = 8;

  /** A number of files that no database reaches. */
  private static final int NEVER = 1 << 30;

  private final UnreadableParts unreadable;
  private final Cache cache;
  private final WriteBufferManager writeBuffers;
  private final BloomFilter bloom;

  /**
   * Ends compacted files where another kind of key begins, so that new blocks do not overlap old
   * ones.
   */
  private final SstPartitionerFactory kinds;

  /** Creates the resources with a block cache of so many bytes. */
  public RocksDbResources(long cacheBytes) {
    this(cacheBytes, System::nanoTime);
  }

  RocksDbResources(long cacheBytes, LongSupplier nanoTime) {
    unreadable = new UnreadableParts(nanoTime);
    RocksLibrary.load();
    bloom = new BloomFilter(10);
    kinds = new SstPartitionerFixedPrefixFactory(1);
    cache = new LRUCache(cacheBytes);
    writeBuffers = new WriteBufferManager(WRITE_BUFFER_BYTES * 4, cache);
    // Compactions get the processor time that lookups and pushes leave: they have the lowest
    // priority (nice 19).
    Env.getDefault().lowerThreadPoolCPUPriority(Priority.LOW);
  }

  /** What the disk could not read; a database that is opened again goes on with it. */
  UnreadableParts unreadable() {
    return unreadable;
  }

  Options options() {
    BlockBasedTableConfig table =
        new BlockBasedTableConfig()
            .setBlockCache(cache)
            .setBlockSize(DATA_BLOCK_BYTES)
            .setDataBlockIndexType(DataBlockIndexType.kDataBlockBinaryAndHash)
            .setFilterPolicy(bloom)
            .setIndexType(IndexType.kTwoLevelIndexSearch)
            .setPartitionFilters(true)
            .setPinTopLevelIndexAndFilter(true)
            .setCacheIndexAndFilterBlocks(true)
            .setFormatVersion(5);
    return new Options()
        .setCreateIfMissing(true)
        .setEnv(Env.getDefault())
        .setWriteBufferManager(writeBuffers)
        .setWriteBufferSize(WRITE_BUFFER_BYTES)
        .setCompressionType(CompressionType.NO_COMPRESSION)
        .setLevel0FileNumCompactionTrigger(MERGED_FLUSHES)
        // No write stalls: ingestion ignores them, but deletions and checkpoints would wait for a
        // compaction, and all flushes for those.
        .setLevel0SlowdownWritesTrigger(NEVER)
        .setLevel0StopWritesTrigger(NEVER)
        .setSoftPendingCompactionBytesLimit(0)
        .setHardPendingCompactionBytesLimit(0)
        .setTargetFileSizeBase(TARGET_FILE_BYTES)
        .setMaxBytesForLevelBase(LEVEL_BASE_BYTES)
        .setLevelCompactionDynamicLevelBytes(true)
        .setBytesPerSync(1 << 20)
        .setMaxOpenFiles(256)
        .setMaxBackgroundJobs(2)
        .setKeepLogFileNum(2)
        .setInfoLogLevel(InfoLogLevel.WARN_LEVEL)
        .setStatsDumpPeriodSec(0)
        .setSstPartitionerFactory(kinds)
        .setTableFormatConfig(table);
  }

  @Override
  public void close() {
    kinds.close();
    bloom.close();
    writeBuffers.close();
    cache.close();
  }
}
