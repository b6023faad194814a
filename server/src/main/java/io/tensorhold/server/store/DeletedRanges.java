package io.tensorhold.server.store;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.IdRanges;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.SequencedSet;
import java.util.TreeSet;
import java.util.stream.Stream;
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
 * seal. So do small ranges, which are too many to be measured at each flush.
 */
final class DeletedRanges {
  private static final int LEAST_SHARE = 4;

  /** Ranges below this are small. */
  private static final long LEAST_BYTES = 256 << 10;

  /** The latest so many deleted blocks are remembered, and as many small ranges. */
  private static final int REMEMBERED = 8192;

  /** Least time between two measurements of them. */
  private static final long MEASURE_NANOS = 2_000_000_000L;

  private final Path directory;
  private final List<KeyRange> ranges = new ArrayList<>();
  private final SequencedSet<BlockKey> blocks = new LinkedHashSet<>();
  private final Deque<KeyRange> small = new ArrayDeque<>();
  private boolean spaceWanted;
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
    if (blocks.size() > REMEMBERED) {
      blocks.removeFirst();
    }
  }

  /** Forgets the blocks of parameters whose whole ranges count. */
  synchronized void forgetBlocks(IdRanges parameters) {
    blocks.removeIf(block -> parameters.contains(block.parameter()));
  }

  /**
   * Has the next {@link #compact} count blocks and small ranges too; returns whether one is due.
   */
  synchronized boolean wantSpace() {
    long now = System.nanoTime();
    if (now - nextMeasure < 0 || (blocks.isEmpty() && ranges.isEmpty() && small.isEmpty())) {
      return false;
    }
    nextMeasure = now + MEASURE_NANOS;
    spaceWanted = true;
    return true;
  }

  private synchronized void addSmall(KeyRange deleted) {
    small.add(deleted);
    if (small.size() > REMEMBERED) {
      small.removeFirst();
    }
  }

  private synchronized List<KeyRange> take() {
    List<KeyRange> taken = List.copyOf(ranges);
    ranges.clear();
    return taken;
  }

  /** Rewrites the database on this thread, if that is worth it and the disk has the space. */
  void compact(RocksDB rocks) throws RocksDBException {
    List<KeyRange> deleted = new ArrayList<>();
    for (KeyRange range : take()) {
      if (range.bytes(rocks) >= LEAST_BYTES) {
        deleted.add(range);
      } else {
        addSmall(range);
      }
    }
    List<BlockKey> counted;
    List<KeyRange> countedSmall;
    synchronized (this) {
      counted = spaceWanted ? List.copyOf(blocks) : List.of();
      countedSmall = spaceWanted ? List.copyOf(small) : List.of();
      spaceWanted = false;
    }
    if (deleted.isEmpty() && counted.isEmpty() && countedSmall.isEmpty()) {
      return;
    }
    List<LiveFileMetaData> files = rocks.getLiveFilesMetaData();
    long all = files.stream().mapToLong(LiveFileMetaData::size).sum();
    long garbage =
        Stream.of(deleted, countedSmall, rangesOf(rocks, counted))
            .flatMap(List::stream)
            .mapToLong(range -> range.bytes(rocks))
            .sum();
    if (garbage < all / LEAST_SHARE
        || all - garbage > directory.toFile().getUsableSpace() / 2
        || files.stream().anyMatch(LiveFileMetaData::beingCompacted)) {
      add(deleted); // they count with those of the next flush
      return;
    }
    synchronized (this) {
      counted.forEach(blocks::remove);
      small.clear();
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
