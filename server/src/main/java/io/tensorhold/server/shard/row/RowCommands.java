package io.tensorhold.server.shard.row;

import io.tensorhold.server.shard.command.Admission;
import io.tensorhold.server.shard.command.Command;
import io.tensorhold.server.shard.command.Outcome;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.RowPush;
import io.tensorhold.server.shard.command.RowPushValidator;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.metadata.FrequencySketch;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.update.RowUpdate;
import io.tensorhold.server.store.RowLayout;
import java.lang.foreign.MemorySegment;
import java.util.NavigableSet;
import org.jspecify.annotations.Nullable;

/**
 * Application of the log's commands to rows. Runs under the shard's lock.
 *
 * <p>During a replay, a row or tombstone may be ahead of the log, and skips the entries that it
 * contains. A row that was removed altogether has no index: the entries since the flush are applied
 * to it again, as if it had never been written, and end with the one that removes it.
 */
public final class RowCommands {
  private final ShardMetadata metadata;
  private final RowCachePool caches;
  private final RowUpdate update;

  /** Whether the push that is being applied names a lost row. */
  private boolean metLost;

  /** Log index of the latest seal of the command's table; −1 if there is none. */
  private long latestSeal;

  RowCommands(ShardMetadata metadata, RowCachePool caches, RowUpdate update) {
    this.metadata = metadata;
    this.caches = caches;
    this.update = update;
  }

  /** Applies a push of the log. The outcome is DAMAGED if some of its rows were lost. */
  public Outcome push(long index, RowPush all, @Nullable StepPart step) {
    Outcome rejection = metadata.rejection(all, step);
    if (rejection != null) {
      return rejection;
    }
    ParameterRecord table = metadata.parameters.get(all.table());
    if (table == null
        || !RowPushValidator.isValid(all, table)
        || !update.takes(all.hyper(), table)) {
      return Outcome.INVALID;
    }
    RowPush push = step == null ? all : (RowPush) metadata.steps.remaining(step, all);
    if (push.operation() == Operation.GRADIENT && table.settings().admission().counts()) {
      FrequencySketch frequencies = metadata.expiry.frequencies(table);
      for (long key : push.keys()) {
        frequencies.add(key);
      }
    }
    metLost = false;
    latestSeal = metadata.versions.latestSeal(table.id());
    boolean comparing = latestSeal >= 0 && metadata.versions.comparing(table.id());
    long valueBytes = push.valueBytes(table);
    caches.update(
        table,
        push.keys(),
        latestSeal < 0 && table.parents().isEmpty() && RowUpdate.replaces(table, push.operation()),
        (cache, slot, i, inherited) -> {
          if (!(inherited || comparing) || !assignsSame(push, table, cache, slot, i * valueBytes)) {
            pushRow(index, push, table, cache, slot, i, i * valueBytes);
          }
        });
    metadata.applied(all, step);
    return metLost ? Outcome.DAMAGED : Outcome.APPLIED;
  }

  /** Whether a push assigns the weights that a row has, as the load of a fine-tune does. */
  private static boolean assignsSame(
      RowPush push, ParameterRecord table, RowCache cache, int slot, long valuesAt) {
    long row = cache.offset(slot);
    long weights = row + RowLayout.HEADER_BYTES;
    long bytes = table.rowWeightBytes();
    return push.operation() == Operation.ASSIGN
        && push.codec() == table.codec()
        && RowLayout.live(cache.page(slot), row)
        && MemorySegment.mismatch(
                push.values(),
                valuesAt,
                valuesAt + bytes,
                cache.page(slot),
                weights,
                weights + bytes)
            < 0;
  }

  private void pushRow(
      long index,
      RowPush push,
      ParameterRecord table,
      RowCache cache,
      int slot,
      int i,
      long valuesAt) {
    MemorySegment page = cache.page(slot);
    long row = cache.offset(slot);
    long key = push.keys()[i];
    boolean gradient = push.operation() == Operation.GRADIENT;
    if ((gradient || push.operation() == Operation.ADD) && RowLayout.lost(page, row)) {
      cache.markDirty(slot); // disk may have no record of the loss yet
      metLost = true;
      return;
    }
    if (contains(cache, slot, index)
        || (gradient && !RowLayout.live(page, row) && !admits(table, key, index))) {
      return;
    }
    keep(table, key, page, row);
    update.apply(table, push, key, push.values(), valuesAt, page, row, index);
    RowLayout.setLogIndex(page, row, index);
    cache.markDirty(slot);
  }

  /** Keeps a row for the latest version, if this is its first change since. */
  private void keep(ParameterRecord table, long key, MemorySegment page, long row) {
    if (latestSeal >= 0) {
      caches.versions.keep(table, key, latestSeal, page, row);
    }
  }

  /** Whether a gradient may create a row. */
  private boolean admits(ParameterRecord table, long key, long index) {
    Admission admission = table.settings().admission();
    int seen = admission.counts() ? metadata.expiry.frequencies(table).of(key) : 0;
    return admission.equals(Admission.ALL) || admission.admits(table.id(), key, index, seen);
  }

  /** Whether a row contains a log entry already. */
  private static boolean contains(RowCache cache, int slot, long index) {
    if (cache.ahead(slot)) {
      if (index <= RowLayout.logIndex(cache.page(slot), cache.offset(slot))) {
        return true;
      }
      cache.clearAhead(slot);
    }
    return false;
  }

  /**
   * Evicts rows that have not changed since the leader selected them. Tombstones that are younger
   * than a version stay: without one, a key has no row in any version. So do those that hide a row
   * of a fork's parent.
   */
  public Outcome evict(long index, Command.EvictRows selected) {
    ParameterRecord table = metadata.parameters.get(selected.table());
    if (table == null || !table.isTable() || !RowPushValidator.ascending(selected.keys())) {
      return Outcome.INVALID;
    }
    latestSeal = metadata.versions.latestSeal(table.id());
    long forgotten = Math.min(selected.forgotten(), lastRemovable(metadata, table));
    metadata.expiry.removeTombstones(selected.table(), forgotten);
    caches.update(
        table,
        selected.keys(),
        false,
        (cache, slot, i, inherited) -> evictRow(index, table, selected, i, forgotten, cache, slot));
    return Outcome.APPLIED;
  }

  private void evictRow(
      long index,
      ParameterRecord table,
      Command.EvictRows selected,
      int i,
      long forgotten,
      RowCache cache,
      int slot) {
    long indexThen = selected.indexes()[i];
    MemorySegment page = cache.page(slot);
    long row = cache.offset(slot);
    if (contains(cache, slot, index)
        || RowLayout.absent(page, row)
        || RowLayout.lost(page, row)
        || RowLayout.logIndex(page, row) != indexThen) {
      return;
    }
    if (RowLayout.live(page, row)) {
      keep(table, selected.keys()[i], page, row);
      RowLayout.evict(page, row);
    } else if (indexThen <= forgotten) {
      RowLayout.remove(page, row);
    } else {
      return;
    }
    RowLayout.setLogIndex(page, row, index);
    cache.markDirty(slot);
  }

  /** Copies rows that a fork inherits to the fork. */
  public Outcome take(Command.TakeRows take) {
    ParameterRecord table = metadata.parameters.get(take.table());
    if (table == null || !table.isTable() || !RowPushValidator.ascending(take.keys())) {
      return Outcome.INVALID;
    }
    caches.update(
        table,
        take.keys(),
        false,
        (cache, slot, i, inherited) -> {
          // A flatten that was interrupted names the same rows again.
          if (inherited || RowLayout.lost(cache.page(slot), cache.offset(slot))) {
            cache.markDirty(slot);
          }
        });
    return Outcome.APPLIED;
  }

  /** Writes whole rows of a checkpoint. */
  public Outcome put(long index, Command.PutRows put) {
    ParameterRecord table = metadata.parameters.get(put.table());
    if (table == null
        || !table.isTable()
        || !RowPushValidator.ascending(put.keys())
        || put.rows().byteSize() != (long) put.keys().length * table.rowBytes()) {
      return Outcome.INVALID;
    }
    long rowBytes = table.rowBytes();
    latestSeal = metadata.versions.latestSeal(table.id());
    caches.update(
        table,
        put.keys(),
        latestSeal < 0,
        (cache, slot, i, inherited) -> {
          if (!contains(cache, slot, index)) {
            MemorySegment page = cache.page(slot);
            long row = cache.offset(slot);
            keep(table, put.keys()[i], page, row);
            MemorySegment.copy(put.rows(), i * rowBytes, page, row, rowBytes);
            RowLayout.setLogIndex(page, row, index);
            cache.markDirty(slot);
          }
        });
    return Outcome.APPLIED;
  }

  /** Tombstones of a table up to this log index can be removed. */
  static long lastRemovable(ShardMetadata metadata, ParameterRecord table) {
    NavigableSet<Long> seals = metadata.versions.seals(table.id());
    return !table.parents().isEmpty() ? 0 : seals.isEmpty() ? Long.MAX_VALUE : seals.first();
  }
}
