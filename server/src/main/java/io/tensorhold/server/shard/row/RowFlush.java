package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.metadata.ShardLock;
import io.tensorhold.server.store.FlushBatch;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.PriorityQueue;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/**
 * Dirty rows of a shard on their way to disk.
 *
 * <p>They are not frozen: each is copied in its present state, a few at a time under the shard's
 * lock, and may contain updates that came after the flush began. A replay skips those for that row,
 * by its log index. So a flush needs no more memory than {@value #COPIED_ROWS} rows and a {@link
 * KeyWindow}. The rows that were kept for versions come last, with all that were replaced until
 * then.
 */
public final class RowFlush implements FlushBatch.Rows {
  private static final int COPIED_ROWS = 512;

  /** Rows of a table: the live ones, or those of several seals. */
  static final class Part {
    private record Head(long key, int layer) {}

    private final long table;
    private final List<Layer> layers;

    /** The next keys of the layers that have any; null before the first. */
    private @Nullable PriorityQueue<Head> heads;

    Part(long table, List<Layer> layers) {
      this.table = table;
      this.layers = layers;
    }

    /** The layer with the lowest next key, and of these the first; null at the end. */
    private @Nullable Layer next() {
      if (heads == null) {
        heads =
            new PriorityQueue<>(Comparator.comparingLong(Head::key).thenComparingInt(Head::layer));
        for (int layer = 0; layer < layers.size(); layer++) {
          enqueue(heads, layer);
        }
      }
      // The first is out of date when its row was taken, or its rows are gone.
      for (Head first = heads.peek(); first != null; first = heads.peek()) {
        Layer layer = layers.get(first.layer);
        if (hasKey(layer) && layer.key() == first.key) {
          return layer;
        }
        enqueue(heads, heads.remove().layer);
      }
      return null;
    }

    private void enqueue(PriorityQueue<Head> queue, int layer) {
      if (hasKey(layers.get(layer))) {
        queue.add(new Head(layers.get(layer).key(), layer));
      }
    }

    private boolean hasKey(Layer layer) {
      return layer.hasKey(KeyWindow.OF_FLUSH / layers.size());
    }
  }

  /** Rows of a part that are kept for one seal, or {@link #LIVE}, by ascending keys. */
  static final class Layer {
    private final long seal;
    private final RowCache rows;
    private KeyWindow window = KeyWindow.END;
    private boolean begun;
    private int next;

    Layer(long seal, RowCache rows) {
      this.seal = seal;
      this.rows = rows;
    }

    /** Whether there is a next key; takes a window of up to so many if the last is used up. */
    private boolean hasKey(int most) {
      if (next == window.keys().length) {
        boolean more = !begun || !window.isLast();
        long from = begun ? window.last() + 1 : Long.MIN_VALUE;
        window = KeyWindow.END;
        begun = true;
        next = 0;
        if (more) {
          window = seal == LIVE ? rows.flushingKeys(from, most) : rows.keys(from, most);
        }
      }
      return next < window.keys().length && !rows.closed();
    }

    private long key() {
      return window.keys()[next];
    }
  }

  private final ShardLock lock;
  private final List<Part> parts = new ArrayList<>();
  private final int liveParts;
  private final VersionedRows versions;
  private MemorySegment copies = OffHeap.allocate(0);
  private int part;
  private int copied;
  private int at = -1;
  private boolean versionsBegun;
  private final long[] copiedKeys = new long[COPIED_ROWS];
  private final long[] copiedSeals = new long[COPIED_ROWS];

  /** Begins a flush of all dirty rows; under the shard's lock. */
  RowFlush(ShardLock lock, Map<Long, RowCache> caches, VersionedRows versions) {
    this.lock = lock;
    this.versions = versions;
    caches.forEach(
        (table, cache) -> {
          if (cache.dirtyBytes() > 0) {
            cache.beginFlush();
            parts.add(new Part(table, List.of(new Layer(LIVE, cache))));
          }
        });
    this.liveParts = parts.size();
    if (liveParts == 0) {
      beginVersions();
    }
  }

  @Override
  public boolean next() {
    at++;
    while (at == copied) {
      if (part == liveParts && !versionsBegun) {
        beginVersions();
      }
      if (part == parts.size()) {
        return false;
      }
      copy(parts.get(part));
    }
    return true;
  }

  private void beginVersions() {
    synchronized (lock) {
      lock.requireOpen();
      parts.addAll(versions.beginFlush());
      versionsBegun = true;
    }
  }

  /** Copies the next rows of a table, or advances to the next table if there are none. */
  private void copy(Part from) {
    at = 0;
    copied = 0;
    int rowBytes = from.layers.getFirst().rows.rowBytes();
    copies = OffHeap.atLeast((long) COPIED_ROWS * rowBytes, copies);
    synchronized (lock) {
      lock.requireOpen(); // else the flush would say that it has rows which it has not
      // The rows of a table that was dropped meanwhile are gone.
      NavigableSet<Long> seals = versionsBegun ? versions.seals(from.table) : new TreeSet<>();
      Layer layer = from.next();
      while (layer != null && copied < COPIED_ROWS) {
        long key = layer.key();
        layer.next++;
        int slot = layer.rows.find(key);
        if (layer.seal != LIVE
            && !VersionedRows.isRead(
                seals, layer.seal, layer.rows.page(slot), layer.rows.offset(slot))) {
          layer = from.next();
          continue; // its versions are deleted
        }
        long to = (long) copied * rowBytes;
        MemorySegment.copy(layer.rows.page(slot), layer.rows.offset(slot), copies, to, rowBytes);
        copiedKeys[copied] = key;
        copiedSeals[copied++] = layer.seal;
        layer = from.next();
      }
    }
    if (copied == 0) {
      part++;
    }
  }

  /** Whether it has any. If not, no later entry changes what the flush writes. */
  public boolean hasRows() {
    return !parts.isEmpty();
  }

  @Override
  public long table() {
    return parts.get(part).table;
  }

  @Override
  public long key() {
    return copiedKeys[at];
  }

  @Override
  public long seal() {
    return copiedSeals[at];
  }

  @Override
  public MemorySegment row() {
    int rowBytes = parts.get(part).layers.getFirst().rows.rowBytes();
    return copies.asSlice((long) at * rowBytes, rowBytes);
  }

  /** Ends the flush; under the shard's lock. */
  void end(boolean written) {
    for (Part ended : parts.subList(0, liveParts)) {
      Layer live = ended.layers.getFirst();
      if (!live.rows.closed()) {
        live.rows.endFlush(written);
      }
    }
    versions.endFlush(written);
    OffHeap.free(copies);
  }
}
