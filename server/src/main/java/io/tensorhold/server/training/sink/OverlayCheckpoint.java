package io.tensorhold.server.training.sink;

import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.shard.ShardState;
import io.tensorhold.server.shard.command.Command.PutRows;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.store.BlockBuffer;
import java.lang.foreign.MemorySegment;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;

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
  /** Bytes of blocks that are queued at once: an entry on its way, and the next one. */
  private static final long QUEUED_BYTES = 2 * PushQueue.JOINED_BYTES;

  private final ShardState state;
  private final PushQueue queue;
  private final long term;
  private final Map<Long, ParameterRecord> parameters;
  private final NavigableMap<BlockKey, BlockBuffer> blocks;
  private final List<byte[]> pushes;
  private final List<ParameterRecord> tables;
  private final long model;
  private final long change;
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
    this.model = first;
    this.tables = new TreeMap<>(parameters).values().stream().filter(one -> one.isTable()).toList();
    synchronized (state) {
      state.overlay().freezeRows(term, first, last);
      blocks = state.overlay().blocks(term, first, last);
      pushes = state.overlay().checkpoint(first);
      change = state.overlay().lastChange(first);
    }
  }

  /** Logs it, on a thread of its own. */
  CompletableFuture<Checkpointed> log() {
    return CompletableFuture.supplyAsync(
        this::logAll, Thread.ofVirtual().name("checkpoint")::start);
  }

  private Checkpointed logAll() {
    try {
      logBlocks();
      tables.forEach(this::logRows);
      queue.requireLead(term); // frozen rows end with the term: their pushes must not count
      pushes.forEach(entry -> await(queue.command(term, LogEntry.of(entry), Set.of(), 0)));
      state.overlay().blocksLogged(blocks);
      state.overlay().loggedUpTo(model, change);
      return new Checkpointed(lastIndex, blocks.size(), bytes);
    } finally {
      blocks.values().forEach(BlockBuffer::release);
    }
  }

  /**
   * Logs the blocks. Each is copied for the log when there is a place for it in the queue: copies
   * of a whole model would not fit in the server's memory.
   */
  private void logBlocks() {
    record Queued(long bytesBefore, CompletableFuture<PushAck> ack) {}
    Deque<Queued> queued = new ArrayDeque<>();
    try {
      for (Map.Entry<BlockKey, BlockBuffer> block : blocks.entrySet()) {
        while (!queued.isEmpty()
            && (queued.peek().ack.isDone() || bytes - queued.peek().bytesBefore >= QUEUED_BYTES)) {
          await(queued.remove().ack);
        }
        queued.add(new Queued(bytes, put(block.getKey(), block.getValue().sealed())));
        bytes += block.getValue().bytes();
      }
      queued.forEach(one -> await(one.ack));
    } finally { // also after a failure, the next checkpoint begins behind all of this one
      queued.forEach(one -> one.ack.exceptionally(failure -> null).join());
    }
  }

  private CompletableFuture<PushAck> put(BlockKey key, MemorySegment block) {
    ParameterRecord parameter = Objects.requireNonNull(parameters.get(key.parameter()));
    long touched = Math.min(block.byteSize(), Limits.TOUCHED_BYTES);
    return queue.command(term, LogEntry.put(key, block), Set.of(parameter), touched);
  }

  /** Logs the frozen rows of a table, one command after another. */
  private void logRows(ParameterRecord table) {
    long from = Long.MIN_VALUE;
    while (true) {
      long[] keys = state.overlay().frozenKeys(term, table.id(), from);
      logRows(table, keys);
      if (keys.length == 0 || keys[keys.length - 1] == Long.MAX_VALUE) {
        break;
      }
      from = keys[keys.length - 1] + 1;
    }
    state.overlay().rowsLogged(term, table.id());
  }

  private void logRows(ParameterRecord table, long[] keys) {
    int count = Math.max(1, Limits.ENTRY_TARGET_BYTES / (table.rowBytes() + Long.BYTES));
    for (int first = 0; first < keys.length; first += count) {
      int end = Math.min(keys.length, first + count);
      PutRows put = state.overlay().frozenRows(term, table.id(), keys, first, end);
      bytes += put.rows().byteSize();
      long touched = (long) put.keys().length * table.rowBytes();
      await(queue.command(term, LogEntry.of(EntryFormat.putRows(put)), Set.of(table), touched));
    }
  }

  private void await(CompletableFuture<PushAck> ack) {
    lastIndex = Math.max(lastIndex, ack.join().logIndex());
  }
}
