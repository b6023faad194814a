package io.tensorhold.server.shard;

import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.server.base.BlockKey;
import io.tensorhold.server.base.RowKey;
import io.tensorhold.server.shard.row.VersionSweep;
import io.tensorhold.server.store.DiskFaults;
import io.tensorhold.server.store.RocksDbResources;
import io.tensorhold.server.store.ShardStore;
import io.tensorhold.server.store.StoreException;
import io.tensorhold.server.store.StoreScan;
import java.lang.foreign.MemorySegment;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.util.List;
import java.util.Random;
import java.util.Set;
import java.util.TreeSet;
import org.jspecify.annotations.Nullable;

/** A shard's machine and its store, driven by a log that a test wrote. */
final class ReplayedShard implements AutoCloseable {
  private final Path directory;
  private final long budget;
  private final RocksDbResources rocks;
  private final DiskFaults faults;
  ShardStore store;
  ShardState state;
  private @Nullable ShardFlush flush;

  ReplayedShard(Path directory, long budget, RocksDbResources rocks) {
    this(directory, budget, rocks, DiskFaults.NONE);
  }

  ReplayedShard(Path directory, long budget, RocksDbResources rocks, DiskFaults faults) {
    this.directory = directory;
    this.budget = budget;
    this.rocks = rocks;
    this.faults = faults;
    this.store = open();
    this.state = new ShardState(0, store, () -> budget, Kernels.best());
  }

  private ShardStore open() {
    Path staging = directory.resolve("staging");
    return new ShardStore(directory.resolve("db"), staging, rocks, damage -> false, faults);
  }

  /** What a kill leaves: the store as last flushed. */
  void reopen() {
    close();
    store = open();
    state = new ShardState(0, store, () -> budget, Kernels.best());
  }

  void apply(List<byte[]> log, long index) {
    List<ByteBuffer> entry = List.of(ByteBuffer.wrap(log.get((int) index)));
    if (state.deletesRows(entry)) {
      endFlush();
    }
    state.apply(1, index, entry);
  }

  void replay(List<byte[]> log, long until) {
    for (long i = state.appliedIndex() + 1; i <= until; i++) {
      apply(log, i);
    }
  }

  /**
   * Applies a log up to an index, or meets with something: flushes, also some that fail or stay
   * under way for several entries, kills, and falling behind.
   */
  void replayOrNot(Random random, List<byte[]> log, long index) {
    switch (random.nextInt(10)) {
      case 0 -> flush();
      case 1 -> reopen();
      case 2, 3 -> {
        long applied = state.appliedIndex();
        replay(log, applied + random.nextLong(index - applied));
        beginFlush();
        replay(log, index); // the flush takes rows as they are after this
        endFlush(random.nextInt(3) > 0, random.nextInt(4) > 0);
        if (random.nextBoolean()) {
          reopen();
        }
      }
      case 4, 5 -> {
        // It falls behind.
      }
      default -> replay(log, index);
    }
  }

  void flush() {
    endFlush();
    beginFlush();
    endFlush();
  }

  /** A flush for whose files the disk has no space. */
  void flushWithoutSpace() {
    beginFlush();
    ShardFlush failing = flush;
    if (failing != null) {
      StoreException full = new StoreException("No space left on device", null, false, false);
      Runnable refuse =
          () -> {
            throw full;
          };
      assertThatThrownBy(() -> failing.run(refuse)).isSameAs(full);
      endFlush(false, false);
    }
  }

  /** Begins a flush that is under way until {@link #endFlush}. */
  void beginFlush() {
    endFlush();
    flush = state.beginFlush();
  }

  void endFlush() {
    endFlush(true, true);
  }

  /**
   * Ends the flush that is under way, if there is one.
   *
   * @param written whether it reached the disk
   * @param known whether the machine learns that, or believes that the disk has refused it
   */
  void endFlush(boolean written, boolean known) {
    ShardFlush ending = flush;
    flush = null;
    if (ending == null) {
      return;
    }
    boolean done = false;
    try {
      if (written) {
        ending.run();
        done = known;
      }
    } finally {
      state.endFlush(ending, done);
    }
  }

  /** Frees the rows of deleted versions, as far as they are flushed. */
  void sweep() {
    VersionSweep sweep = state.rows().nextSweep();
    while (sweep != null) {
      sweep = sweep.step() ? sweep : state.rows().nextSweep();
    }
  }

  /** The tensors and tables of which the database has blocks or rows. */
  Set<Long> stored() {
    Set<Long> found = new TreeSet<>();
    StoreScan.Visitor visitor =
        new StoreScan.Visitor() {
          @Override
          public void block(BlockKey key, MemorySegment block) {
            found.add(key.parameter());
          }

          @Override
          public void kept(BlockKey key, boolean written) {
            found.add(key.parameter());
          }

          @Override
          public void row(RowKey key, MemorySegment row) {
            found.add(key.table());
          }

          @Override
          public void keptRow(RowKey key, long seal, MemorySegment row) {
            found.add(key.table());
          }

          @Override
          public void state(MemorySegment record) {}

          @Override
          public void parameter(byte[] record) {}
        };
    try (StoreScan scan = store.scan()) {
      while (scan.step(visitor) >= 0) {
        // The visitor takes what there is.
      }
    }
    return found;
  }

  @Override
  public void close() {
    state.close();
    store.close();
  }
}
