package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.IdRanges;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.SequencedSet;
import java.util.TreeSet;
import org.rocksdb.LiveFileMetaData;
import org.rocksdb.RocksDB;
import org.rocksdb.RocksDBException;
import org.rocksdb.RocksIterator;

/**
 * Deleted ranges whose keys share files with others, as all of the latest flushes do. Thread-safe.
 *
 * <p>RocksDB compacts those files after further flushes, which a full disk does not get. So the
 * database is rewritten if that frees a quarter of it or more. Blocks of deleted versions count
 * only while the disk is full: a job that keeps its last versions would have it rewritten at each
 * seal.
 */
final class DeletedRanges {
  private static final int LEAST_SHARE = 4;

  /** Smaller ranges are left to RocksDB. */
  private static final long LEAST_BYTES = 256 << 10;

  /** The latest so many deleted blocks are remembered. */
  private static final int MOST_BLOCKS = 8192;

  /** Least time between two measurements of them. */
  private static final long MEASURE_NANOS = 2_000_000_000L;

  private final Path directory;
  private final List<KeyRange> ranges = new ArrayList<>();
  private final SequencedSet<BlockKey> blocks = new LinkedHashSet<>();
  private boolean blocksWanted;
  private long nextMeasure = System.nanoTime();

  /** Of the database in a directory. */
  DeletedRanges(Path directory) {
    this.directory = directory;
  }

  synchronized void add(List<KeyRange> deleted) {
    ranges.addAll(deleted);
  }

  synchronized void add(BlockKey deleted) {
    blocks.add(deleted);
    if (blocks.size() > MOST_BLOCKS) {
      blocks.removeFirst();
    }
  }

  /** Forgets the blocks of parameters whose whole ranges count. */
  synchronized void forgetBlocks(IdRanges parameters) {
    blocks.removeIf(block -> parameters.contains(block.parameter()));
  }

  /** Has the next {@link #compact} count blocks too; returns whether one is due. */
  synchronized boolean wantSpace() {
    long now = System.nanoTime();
    if (now - nextMeasure < 0 || (blocks.isEmpty() && ranges.isEmpty())) {
      return false;
    }
    nextMeasure = now + MEASURE_NANOS;
    blocksWanted = true;
    return true;
  }

  private synchronized List<BlockKey> wantedBlocks() {
    List<BlockKey> wanted = blocksWanted ? List.copyOf(blocks) : List.of();
    blocksWanted = false;
    return wanted;
  }

  private synchronized List<KeyRange> take() {
    List<KeyRange> taken = List.copyOf(ranges);
    ranges.clear();
    return taken;
  }

  /** Rewrites the database on this thread, if that is worth it and the disk has the space. */
  void compact(RocksDB rocks) throws RocksDBException {
    List<KeyRange> deleted =
        take().stream().filter(range -> range.bytes(rocks) >= LEAST_BYTES).toList();
    List<BlockKey> counted = wantedBlocks();
    if (deleted.isEmpty() && counted.isEmpty()) {
      return;
    }
    List<LiveFileMetaData> files = rocks.getLiveFilesMetaData();
    long all = files.stream().mapToLong(LiveFileMetaData::size).sum();
    long garbage = deleted.stream().mapToLong(range -> range.bytes(rocks)).sum();
    garbage += rangesOf(rocks, counted).stream().mapToLong(range -> range.bytes(rocks)).sum();
    if (garbage < all / LEAST_SHARE
        || all - garbage > directory.toFile().getUsableSpace() / 2
        || files.stream().anyMatch(LiveFileMetaData::beingCompacted)) {
      add(deleted); // they count with those of the next flush
      return;
    }
    synchronized (this) {
      counted.forEach(blocks::remove);
    }
    FlushMerge.rewrite(rocks, files);
  }

  /**
   * Ranges from deleted blocks up to the next ones that stay. RocksDB measures by its index, whose
   * keys lie between those of the data: the range of a key alone has no size.
   */
  private static List<KeyRange> rangesOf(RocksDB rocks, List<BlockKey> blocks)
      throws RocksDBException {
    Map<BlockKey, KeyRange> byEnd = new HashMap<>();
    try (RocksIterator kept = rocks.newIterator()) {
      for (BlockKey block : new TreeSet<>(blocks)) {
        kept.seek(StoreKeys.kept(block));
        kept.status();
        BlockKey next = kept.isValid() ? StoreKeys.blockKey(kept.key()) : null;
        BlockKey end =
            next != null && next.sameBlock(block)
                ? next
                : new BlockKey(block.parameter(), block.block() + 1);
        byEnd.putIfAbsent(end, new KeyRange(StoreKeys.block(block), StoreKeys.block(end)));
      }
    }
    return List.copyOf(byEnd.values());
  }
}
