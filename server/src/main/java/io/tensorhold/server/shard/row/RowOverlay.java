package io.tensorhold.server.shard.row;

import static java.util.Objects.requireNonNull;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.update.RowUpdate;
import io.tensorhold.server.store.RowLayout;
import io.tensorhold.server.store.RowReads;
import io.tensorhold.server.store.StoreException;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.LongSupplier;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/**
 * Rows of CHECKPOINTED models that were changed since the last checkpoint. Runs under the shard's
 * lock.
 *
 * <p>A checkpoint freezes them: they stay as they are, below the rows that later pushes change,
 * until the log contains all of them. Frozen rows of a failed checkpoint belong to the next one.
 */
public final class RowOverlay {
  private final RowCachePool logged;
  private final LongSupplier limit;
  private final RowUpdate update;
  private final TreeMap<Long, RowCache> changed = new TreeMap<>(Long::compareUnsigned);
  private final TreeMap<Long, RowCache> frozen = new TreeMap<>(Long::compareUnsigned);
  private final RowMemory total = new RowMemory();
  private int[] slots = new int[RowReads.MOST];

  /**
   * An empty overlay.
   *
   * @param logged the rows as the log has them
   * @param limit of its size in bytes, which may change
   */
  RowOverlay(RowCachePool logged, LongSupplier limit, RowUpdate update) {
    this.logged = logged;
    this.limit = limit;
    this.update = update;
  }

  /** Layers in which to look up rows of a table, newest first: the last one is that of the log. */
  RowCache[] over(RowCache ofLog, long table) {
    RowCache newest = changed.get(table);
    RowCache[] below = below(ofLog, table);
    if (newest == null) {
      return below;
    }
    return Stream.concat(Stream.of(newest), Arrays.stream(below)).toArray(RowCache[]::new);
  }

  private RowCache[] below(RowCache ofLog, long table) {
    RowCache ofCheckpoint = frozen.get(table);
    return ofCheckpoint == null ? new RowCache[] {ofLog} : new RowCache[] {ofCheckpoint, ofLog};
  }

  /**
   * Applies a push.
   *
   * @param index counts the pushes, for stochastic rounding
   * @throws Refusal LIMIT if the overlay would become too large. An empty one takes any push, since
   *     no checkpoint could make more room
   */
  public void apply(RowPush push, ParameterRecord table, long index) {
    boolean empty = changed.isEmpty() && frozen.isEmpty();
    RowCache rows =
        changed.computeIfAbsent(
            table.id(), id -> new RowCache(table.rowBytes(), limit.getAsLong(), total));
    long[] keys = push.keys();
    if (slots.length < keys.length) {
      slots = new int[keys.length];
    }
    rows.find(keys, 0, keys.length, slots);
    long[] missing =
        IntStream.range(0, keys.length)
            .filter(i -> slots[i] == RowCache.ABSENT)
            .mapToLong(i -> keys[i])
            .toArray();
    if (!empty) {
      requireSpace((long) missing.length * rows.rowBytes());
    }
    if (missing.length > 0) {
      if (push.operation() == Operation.GRADIENT || push.operation() == Operation.ADD) {
        copy(table, missing, rows);
      } else {
        copyForOverwriting(table, missing, rows);
      }
      rows.find(keys, 0, keys.length, slots);
    }
    long valueBytes = push.valueBytes(table);
    for (int from = 0; from < keys.length; from += RowReads.MOST) {
      int to = Math.min(keys.length, from + RowReads.MOST);
      rows.touch(slots, from, to, rows.rowBytes());
      for (int i = from; i < to; i++) {
        MemorySegment page = rows.page(slots[i]);
        long row = rows.offset(slots[i]);
        update.apply(table, push, keys[i], push.values(), i * valueBytes, page, row, index);
      }
    }
  }

  /** Copies rows from the layers below. */
  private void copy(ParameterRecord table, long[] keys, RowCache rows) {
    logged.lookUp(
        table,
        below(logged.of(table), table.id()),
        keys,
        0,
        keys.length,
        new RowCachePool.RowVisitor() {
          @Override
          public void row(int i, MemorySegment memory, long row) {
            RowCachePool.requireIntact(table, keys[i], memory, row);
            rows.append(keys[i], memory, row);
          }

          @Override
          public void absent(int i) {
            appendAbsent(rows, keys[i]);
          }
        });
  }

  /** The same for a push that overwrites the rows: those that are lost count as never written. */
  private void copyForOverwriting(ParameterRecord table, long[] keys, RowCache rows) {
    if (tryCopy(table, keys, rows)) {
      return;
    }
    List<Long> lost = new ArrayList<>();
    for (long key : keys) {
      if (rows.find(key) == RowCache.ABSENT && !tryCopy(table, new long[] {key}, rows)) {
        lost.add(key);
      }
    }
    lost.forEach(key -> appendAbsent(rows, key)); // only now: a failed push must not hide the loss
  }

  /** Copies rows; false if one of them is lost, and then only some are copied. */
  private boolean tryCopy(ParameterRecord table, long[] keys, RowCache rows) {
    try {
      copy(table, keys, rows);
      return true;
    } catch (StoreException e) {
      if (!e.damagedForGood()) {
        throw e;
      }
      return false;
    }
  }

  private static void appendAbsent(RowCache rows, long key) {
    int slot = rows.append(key);
    RowLayout.remove(rows.page(slot), rows.offset(slot));
  }

  private void requireSpace(long more) {
    long needed = bytes() + more;
    long allowed = limit.getAsLong();
    if (needed > allowed) {
      throw Refusal.limit(
          "row-overlay",
          needed,
          allowed,
          "the rows changed since the last checkpoint take %d bytes, limit=%d: checkpoint the model, or give the server more memory");
    }
  }

  /** Freezes the rows of the tables from first to last for a checkpoint. */
  public void freeze(long first, long last) {
    for (long table : tables(changed, first, last)) {
      RowCache rows = requireNonNull(changed.remove(table));
      RowCache older = frozen.put(table, rows);
      if (older != null) {
        older.forEachKey(
            key -> {
              if (rows.find(key) == RowCache.ABSENT) {
                int slot = older.find(key);
                rows.append(key, older.page(slot), older.offset(slot));
              }
            });
        older.close();
      }
    }
  }

  private static List<Long> tables(Map<Long, RowCache> rows, long first, long last) {
    return rows.keySet().stream().filter(id -> IdRanges.between(first, id, last)).toList();
  }

  /** The lowest keys of a table's frozen rows from one on, ascending; none at the end. */
  public long[] frozenKeys(long table, long from) {
    RowCache rows = frozen.get(table);
    return rows == null ? new long[0] : rows.keys(from, KeyWindow.OF_FLUSH).keys();
  }

  /** Copies those frozen rows that exist, of the keys from one position up to another. */
  public Command.PutRows frozenRows(long table, long[] keys, int from, int to) {
    RowCache rows = frozen.get(table);
    int rowBytes = rows == null ? 0 : rows.rowBytes();
    long[] copied = new long[to - from];
    MemorySegment bytes = MemorySegment.ofArray(new byte[Math.multiplyExact(to - from, rowBytes)]);
    int count = 0;
    for (int i = from; rows != null && i < to; i++) {
      int slot = rows.find(keys[i]);
      if (slot != RowCache.ABSENT) {
        long at = (long) count * rowBytes;
        MemorySegment.copy(rows.page(slot), rows.offset(slot), bytes, at, rowBytes);
        copied[count++] = keys[i];
      }
    }
    return new Command.PutRows(
        table, Arrays.copyOf(copied, count), bytes.asSlice(0, (long) count * rowBytes));
  }

  /** Removes the frozen rows of a table: the log contains them now. */
  public void logged(long table) {
    RowCache rows = frozen.remove(table);
    if (rows != null) {
      rows.close();
    }
  }

  public long bytes() {
    return total.bytes;
  }

  public void drop(long first, long last) {
    for (Map<Long, RowCache> rows : List.of(changed, frozen)) {
      for (long table : tables(rows, first, last)) {
        requireNonNull(rows.remove(table)).close();
      }
    }
  }

  public void clear() {
    for (Map<Long, RowCache> rows : List.of(changed, frozen)) {
      rows.values().forEach(RowCache::close);
      rows.clear();
    }
  }
}
