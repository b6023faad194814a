package io.tensorhold.server.training;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.shard.Overlay;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.Command.PutRows;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.BlockBuffer;
import io.tensorhold.server.training.WritePath.Checkpointed;
import java.lang.foreign.MemorySegment;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * A checkpoint of a CHECKPOINTED model on one shard: the blocks and rows that changed since the
 * last one, as they were at one moment, and with them how far its ranks had come and which pushes
 * they hold.
 *
 * <p>To note the moment copies nothing; pushes go on while it is logged. Steps and pushes are
 * logged behind the values: what a crash in between leaves is then applied again, and not missing.
 * One at a time on a shard.
 */
final class OverlayCheckpoint {
  private final ShardState state;
  private final PushQueue queue;
  private final long term;
  private final Map<Long, ParameterRecord> parameters;
  private final NavigableMap<BlockKey, BlockBuffer> blocks;
  private final List<byte[]> pushes;

  /** Tables whose rows are still to be logged, and the sealed keys of the one that is. */
  private final Iterator<ParameterRecord> tables;

  private @Nullable ParameterRecord table;
  private long[] keys = new long[0];
  private int next;

  private long lastIndex;
  private long bytes;

  /**
   * The present moment of a model.
   *
   * @param parameters of the model
   * @param first id of its parameters
   * @param last id of its parameters
   */
  OverlayCheckpoint(
      PushQueue queue, long term, Map<Long, ParameterRecord> parameters, long first, long last) {
    this.state = queue.state();
    this.queue = queue;
    this.term = term;
    this.parameters = parameters;
    this.tables =
        new TreeMap<>(parameters).values().stream().filter(one -> one.isTable()).iterator();
    synchronized (state) {
      state.overlay().freezeRows(term, first, last);
      blocks = state.overlay().blocks(term, first, last);
      pushes = state.overlay().checkpoint(first);
    }
  }

  /** Logs it. */
  CompletableFuture<Checkpointed> log() {
    CompletableFuture<PushAck> before = new BlockLog().log().thenCompose(done -> logRows());
    for (byte[] entry : pushes) {
      before = before.thenCompose(done -> queue.command(entry, Set.of(), 0));
    }
    return before
        .thenApply(
            done -> {
              state.overlay().blocksLogged(blocks);
              return new Checkpointed(Math.max(lastIndex, done.logIndex()), blocks.size(), bytes);
            })
        .whenComplete((done, failure) -> blocks.values().forEach(BlockBuffer::release));
  }

  /**
   * Logs the blocks. Each is copied for the log when there is a place for it in the queue: copies
   * of a whole model would not fit in the server's memory.
   */
  private final class BlockLog {
    /** What is queued at once: an entry on its way, and the next one. */
    private static final long QUEUED_BYTES = 2 * PushQueue.JOINED_BYTES;

    private final CompletableFuture<Void> done = new CompletableFuture<>();
    private final Iterator<Map.Entry<BlockKey, BlockBuffer>> rest = blocks.entrySet().iterator();
    private long queued;
    private boolean sending;
    private @Nullable Throwable failed;

    CompletableFuture<Void> log() {
      send();
      return done;
    }

    /** Queues what has a place, by one thread at a time. */
    private void send() {
      synchronized (this) {
        if (sending) {
          return;
        }
        sending = true;
      }
      for (Map.Entry<BlockKey, BlockBuffer> block = next(); block != null; block = next()) {
        long size = block.getValue().bytes();
        var _ =
            command(block.getKey(), block.getValue().sealed())
                .whenComplete((ack, failure) -> ended(size, ack, failure));
      }
    }

    private CompletableFuture<PushAck> command(BlockKey key, MemorySegment block) {
      ParameterRecord parameter = Objects.requireNonNull(parameters.get(key.parameter()));
      long touched = Math.min(block.byteSize(), Limits.TOUCHED_BYTES);
      try {
        return queue.command(LogEntry.put(key, block), Set.of(parameter), touched);
      } catch (RuntimeException | OutOfMemoryError e) { // or the checkpoint would never end
        return CompletableFuture.failedFuture(e);
      }
    }

    /** The next block that has a place; null if there is none now. */
    private Map.@Nullable Entry<BlockKey, BlockBuffer> next() {
      Throwable why;
      synchronized (this) {
        if (failed == null && rest.hasNext() && queued < QUEUED_BYTES) {
          Map.Entry<BlockKey, BlockBuffer> block = rest.next();
          queued += block.getValue().bytes();
          return block;
        }
        sending = false;
        if (queued > 0) {
          return null;
        }
        why = failed;
      }
      if (why == null) {
        done.complete(null);
      } else {
        done.completeExceptionally(why);
      }
      return null;
    }

    private void ended(long size, @Nullable PushAck ack, @Nullable Throwable failure) {
      synchronized (this) {
        queued -= size;
        if (ack == null) {
          failed = failure;
        } else {
          bytes += size;
          lastIndex = Math.max(lastIndex, ack.logIndex());
        }
      }
      send();
    }
  }

  /** Logs the sealed rows, one command after another; ends with the answer to the last. */
  private CompletableFuture<PushAck> logRows() {
    Overlay rows = state.overlay();
    while (next == keys.length) {
      if (table != null) {
        rows.rowsLogged(term, table.id());
      }
      if (!tables.hasNext()) {
        return CompletableFuture.completedFuture(new PushAck(lastIndex, term, false));
      }
      table = tables.next();
      keys = rows.frozenKeys(term, table.id());
      next = 0;
    }
    ParameterRecord of = Objects.requireNonNull(table);
    int rowBytes = of.rowBytes();
    int count = Math.max(1, Limits.ENTRY_TARGET_BYTES / (rowBytes + Long.BYTES));
    int end = Math.min(keys.length, next + count);
    PutRows put = rows.frozenRows(term, of.id(), keys, next, end);
    next = end;
    bytes += put.rows().byteSize();
    return queue
        .command(EntryFormat.putRows(put), Set.of(of), (long) put.keys().length * rowBytes)
        .thenCompose(
            done -> {
              lastIndex = done.logIndex();
              return logRows();
            });
  }
}
