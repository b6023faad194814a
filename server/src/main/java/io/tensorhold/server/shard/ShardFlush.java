package io.tensorhold.server.shard;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.OffHeap;
import io.tensorhold.server.shard.block.ShardBlocks;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.shard.metadata.UnflushedEntries;
import io.tensorhold.server.shard.row.RowFlush;
import io.tensorhold.server.shard.row.ShardRows;
import io.tensorhold.server.store.AheadMark;
import io.tensorhold.server.store.FlushBatch;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import java.lang.foreign.MemorySegment;
import java.util.function.Supplier;

/**
 * State of a shard at one log index on its way to disk. Its blocks do not change until the flush
 * has ended; its rows do, see {@link RowFlush}.
 *
 * @param entries of the log since the flush before
 * @param applied gives the last entry that the shard has applied by now
 */
public record ShardFlush(
    ShardStore store,
    FlushBatch batch,
    UnflushedEntries entries,
    RowFlush dirtyRows,
    long term,
    long index,
    Supplier<AheadMark.Entry> applied) {
  /** Begins a flush; under the shard's lock. */
  static ShardFlush begin(
      ShardStore store,
      ShardMetadata metadata,
      ShardBlocks blocks,
      ShardRows rows,
      Supplier<AheadMark.Entry> applied) {
    MemorySegment state = metadata.toRecord(); // first: if it fails, nothing has begun
    RowFlush dirtyRows = rows.beginFlush();
    FlushBatch batch =
        new FlushBatch(
            blocks.cache().beginFlush(),
            state,
            metadata.parameters.beginFlush(),
            dirtyRows,
            blocks.versions().beginFlush(),
            blocks.cache().flushingDeletions());
    return new ShardFlush(
        store, batch, metadata.beginFlush(), dirtyRows, metadata.term, metadata.index, applied);
  }

  /** Writes the state where the log loses nothing; see the other method. */
  public void run() {
    run(() -> {});
  }

  /**
   * Writes the state, on any thread, while the shard continues.
   *
   * @param syncLog makes all entries durable that were applied so far. If a loss of power took some
   *     that the database has, the log could not be sent to a server that is behind. Rows may even
   *     contain some that the state lacks: other entries would get their indexes, and the rows
   *     would skip them as a replay
   * @throws StoreException if the disk fails; what it holds is then the state before or this one
   */
  public void run(Runnable syncLog) {
    try {
      store.flush(batch, () -> beforeCounting(syncLog));
    } catch (StoreException failure) {
      if (failure.lacksSpace()) {
        // The log has the deletion: it was synced before that was applied.
        store.freeIfPossible(entries.droppedUnused());
      }
      throw failure;
    }
    // Only now: after a kill, entries before this state may be applied again that copy from them.
    store.free(entries.dropped());
    store.freeIfPossible(new IdRanges()); // what a start could not
  }

  private void beforeCounting(Runnable syncLog) {
    AheadMark.Entry last = applied.get(); // first, so that the log has it
    syncLog.run();
    if (dirtyRows.hasRows() && last.index() > index) {
      store.ahead().raise(last);
    }
  }

  /** Ends the flush; under the shard's lock. */
  void end(boolean written, ShardMetadata metadata, ShardBlocks blocks, ShardRows rows) {
    OffHeap.free(batch.state());
    blocks.endFlush(written);
    rows.endFlush(dirtyRows, written);
    metadata.parameters.endFlush(written);
    if (!written) {
      metadata.undoFlush(entries);
    }
  }
}
