package io.tensorhold.client.archive;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ModelSpec;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.function.LongConsumer;
import org.jspecify.annotations.Nullable;

/** The rows of a model in a checkpoint: its {@link RowLayer}s merged, so that each comes once. */
final class ArchivedRows {
  private static final int BATCH_ROWS = 1 << 14;

  private final ObjectStore store;
  private final ModelSpec saved;
  private final LongConsumer progress;

  /** The chunks of each table and shard: a list for each layer, the newest first. */
  private final NavigableMap<Long, List<List<RowChunk>>> parts = new TreeMap<>();

  /** Takes rows as {@link io.tensorhold.client.TableScan.Whole} does; false: no more are wanted. */
  interface Sink {
    boolean rows(long[] keys, MemorySegment rows);
  }

  /**
   * The rows of a model of a manifest.
   *
   * @param progress takes bytes of chunks
   */
  ArchivedRows(ObjectStore store, Manifest manifest, ManifestModel model, LongConsumer progress) {
    this.store = store;
    this.saved = model.getSpec();
    this.progress = progress;
    List<Pack> packs = manifest.getPacksList().stream().map(Pack::new).toList();
    for (RowLayer layer : RowLayer.of(model, packs).reversed()) {
      Map<Long, List<RowChunk>> own = new TreeMap<>();
      for (RowChunk chunk : layer.chunks()) {
        own.computeIfAbsent(part(chunk.parameter(), chunk.shard()), _ -> new ArrayList<>())
            .add(chunk);
      }
      own.forEach(
          (part, chunks) -> parts.computeIfAbsent(part, _ -> new ArrayList<>()).add(chunks));
    }
  }

  private static long part(int parameter, int shard) {
    return ((long) parameter << 32) | Integer.toUnsignedLong(shard);
  }

  /** Pushes all rows to the tables of a model whose specification is the saved one. */
  void restore(Session session, ModelHandle model, int lanes) throws IOException {
    Lanes.run(lanes, List.copyOf(parts.values()), () -> part -> push(session, model, part));
  }

  /** Each batch is pushed while the next one is read. */
  private void push(Session session, ModelHandle model, List<List<RowChunk>> part)
      throws IOException {
    Table table =
        model.table(saved.getParameters(part.getFirst().getFirst().parameter()).getName());
    CompletableFuture<?>[] last = {CompletableFuture.completedFuture(null)};
    merge(
        table,
        part,
        (keys, rows) -> {
          last[0].join();
          last[0] = session.restoreRows(table, keys, rows);
          return true;
        });
    last[0].join();
  }

  /** Gives the rows of the table at a position of the specification, shard after shard. */
  void scan(Table table, int parameter, Sink sink) throws IOException {
    for (var part : parts.subMap(part(parameter, 0), part(parameter + 1, 0)).values()) {
      if (!merge(table, part, sink)) {
        return;
      }
    }
  }

  /** Gives the rows of one shard in batches, by rising key; false if the sink has had enough. */
  private boolean merge(Table table, List<List<RowChunk>> layers, Sink sink) throws IOException {
    List<Cursor> cursors = new ArrayList<>();
    for (List<RowChunk> chunks : layers) {
      cursors.add(new Cursor(chunks.iterator(), table));
    }
    long[] keys = new long[BATCH_ROWS];
    ByteBuffer rows = ByteBuffer.allocate(RowChunk.BYTES);
    while (true) {
      int count = fill(cursors, keys, rows.clear());
      if (count == 0) {
        return true;
      }
      if (!sink.rows(Arrays.copyOf(keys, count), MemorySegment.ofBuffer(rows.flip()))) {
        return false;
      }
    }
  }

  /** Takes as many of the next rows as fit and have one size; returns their number. */
  private static int fill(List<Cursor> cursors, long[] keys, ByteBuffer rows) throws IOException {
    int count = 0;
    for (Cursor row = first(cursors); row != null; row = first(cursors)) {
      long key = row.key;
      if (!row.evicted) {
        if (count == keys.length
            || row.rowBytes > rows.remaining()
            || rows.position() != count * row.rowBytes) {
          break;
        }
        keys[count++] = key;
        rows.put(row.bytes.array(), row.bytes.position() - row.rowBytes, row.rowBytes);
      }
      for (Cursor cursor : cursors) {
        if (!cursor.ended && cursor.key == key) {
          cursor.next();
        }
      }
    }
    return count;
  }

  /** The cursor with the lowest key; of several, the newest. */
  private static @Nullable Cursor first(List<Cursor> cursors) {
    Cursor first = null;
    for (Cursor cursor : cursors) {
      if (!cursor.ended && (first == null || cursor.key < first.key)) {
        first = cursor;
      }
    }
    return first;
  }

  /** Position in the rows that a layer has of one table and shard. */
  private final class Cursor {
    private final Iterator<RowChunk> chunks;
    private final long leastRowBytes;
    private @Nullable RowChunk chunk;
    private ByteBuffer bytes = ByteBuffer.allocate(0);
    private int rowBytes;
    private long key = Long.MIN_VALUE;
    private boolean evicted;
    private boolean ended;

    Cursor(Iterator<RowChunk> chunks, Table table) throws IOException {
      this.chunks = chunks;
      this.leastRowBytes = RowChunk.STEP_BYTES + table.rowBytes(table.codec());
      next();
    }

    /** Goes to the next key; the position of {@link #bytes} is then behind its row. */
    void next() throws IOException {
      boolean begins = chunk == null;
      if (!bytes.hasRemaining()) {
        if (!chunks.hasNext()) {
          ended = true;
          return;
        }
        chunk = chunks.next();
        bytes = chunk.read(store, saved);
        progress.accept(bytes.limit());
        rowBytes = bytes.getInt();
      }
      long before = key;
      boolean whole = bytes.remaining() >= RowChunk.KEY_BYTES;
      key = whole ? bytes.getLong() : key;
      evicted = whole && bytes.get() == RowChunk.EVICTED;
      int row = evicted ? 0 : rowBytes;
      if (!whole || (key <= before && !begins) || row < 0 || row > bytes.remaining()) {
        throw Objects.requireNonNull(chunk).damaged(store, saved, "it has no rows by rising key");
      }
      if (!evicted && (row < leastRowBytes || row > RowChunk.BYTES)) {
        String sizes = "value=%d allowed=%d..%d".formatted(row, leastRowBytes, RowChunk.BYTES);
        throw Objects.requireNonNull(chunk).damaged(store, saved, "bytes of a row: " + sizes);
      }
      bytes.position(bytes.position() + row);
    }
  }
}
