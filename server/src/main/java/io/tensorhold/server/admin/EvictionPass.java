package io.tensorhold.server.admin;

import io.tensorhold.numerics.Kernels;
import io.tensorhold.proto.v1.EvictionSpec;
import io.tensorhold.proto.v1.ParameterSpec;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.raft.ShardLog;
import io.tensorhold.server.shard.command.Command.EvictRows;
import io.tensorhold.server.shard.command.EntryFormat;
import io.tensorhold.server.shard.command.LogEntry;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.row.RowHistograms;
import io.tensorhold.server.shard.row.RowScan;
import io.tensorhold.server.shard.row.ShardRows;
import io.tensorhold.wire.RowShards;
import java.util.Arrays;
import java.util.function.BooleanSupplier;
import org.jspecify.annotations.Nullable;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * One pass over the rows of a table on one shard. If the table limits its number of rows, a first
 * scan counts them; a second one evicts.
 *
 * <p>Pushes continue meanwhile. Each row is named with the log index of its last update, and stays
 * if it was updated again by the time the command is applied. So the minimum number of rows is
 * kept, whatever is pushed.
 */
final class EvictionPass {
  private static final Logger log = LoggerFactory.getLogger(EvictionPass.class);

  private final ShardLog shard;
  private final long id;
  private final EvictionSpec spec;
  private final int shards;
  private final long now;
  private final boolean hiding;
  private final StepHistogram counts;

  /** Of the old and small rows, if some of them have to stay for the minimum number; else null. */
  private @Nullable StepHistogram rationed;

  private long evictable = Long.MAX_VALUE;
  private long[] keys = {};
  private long[] indexes = {};
  private int chosen;
  private int chosenLive;
  private long lastForgotten;
  private long evicted;

  /**
   * A pass that {@link #run} makes.
   *
   * @param shards of the cluster
   * @param now in milliseconds since 1970, as the log has it
   * @param hiding whether the table's tombstones hide rows of other tables, and have to stay
   */
  EvictionPass(ShardLog shard, ParameterSpec table, int shards, long now, boolean hiding) {
    this.shard = shard;
    this.id = table.getId();
    this.spec = table.getTable().getEviction();
    this.shards = RowShards.of(id, table.getTable().getShards(), shards).spread();
    this.now = now;
    this.hiding = hiding;
    this.counts = new StepHistogram(now);
  }

  /** Evicts rows, until none is left to evict or {@code stop} is true. */
  void run(BooleanSupplier stop) {
    ParameterRecord table = shard.state().parameter(id);
    if (table == null) {
      return; // nothing was pushed yet
    }
    // A row takes its memory until the next flush, and as much again if a version keeps it.
    keys = new long[Math.clamp(Limits.TOUCHED_BYTES / 2 / table.rowBytes(), 1, EvictRows.MOST)];
    indexes = new long[keys.length];
    ShardRows rows = shard.state().rows();
    long expired =
        spec.getTtlSeconds() == 0 ? -1 : rows.updatedBefore(now - 1000 * spec.getTtlSeconds());
    if (spec.getMaxRows() > 0 || spec.getKeepRows() > 0) {
      count(rows, table, expired, stop);
    }
    long lastTombstone =
        hiding
            ? -1
            : Math.min(
                rows.updatedBefore(now - 1000 * spec.getTombstoneSeconds()),
                rows.lastRemovable(table));
    try (RowScan scan = rows.scanStored(table);
        RowHistograms sums = new RowHistograms(table, Kernels.best())) {
      for (int count = scan.next(); count > 0 && !stop.getAsBoolean(); count = scan.next()) {
        for (int i = 0; i < count; i++) {
          choose(scan, i, expired, lastTombstone, sums);
        }
      }
    }
    if (!stop.getAsBoolean()) {
      send();
    }
    if (evicted > 0) {
      log.info("shard {}: {} rows of table {} are evicted", shard.shard(), evicted, id);
    }
  }

  /** Finds how many rows may go, and which are too many once the old and small ones have gone. */
  private void count(ShardRows rows, ParameterRecord table, long expired, BooleanSupplier stop) {
    long all = 0;
    StepHistogram due = new StepHistogram(now);
    try (RowScan scan = rows.scan(table, Long.MIN_VALUE);
        RowHistograms sums = new RowHistograms(table, Kernels.best())) {
      for (int count = scan.next(); count > 0 && !stop.getAsBoolean(); count = scan.next()) {
        all += count;
        for (int i = 0; i < count; i++) {
          (oldOrSmall(scan, i, expired, sums) ? due : counts).add(scan.steps(i));
        }
      }
    }
    evictable = Math.max(0, all - Math.ceilDiv(spec.getKeepRows(), shards));
    long most = spec.getMaxRows() == 0 ? Long.MAX_VALUE : Math.ceilDiv(spec.getMaxRows(), shards);
    counts.choose(counts.rows() - most);
    if (due.rows() > evictable) {
      due.choose(evictable);
      rationed = due;
    }
  }

  /** Whether a live row is to be evicted; to be called once for each. */
  private boolean takes(RowScan scan, int i, long expired, RowHistograms sums) {
    return oldOrSmall(scan, i, expired, sums)
        ? rationed == null || rationed.takes(scan.steps(i))
        : counts.takes(scan.steps(i));
  }

  private boolean oldOrSmall(RowScan scan, int i, long expired, RowHistograms sums) {
    return scan.logIndex(i) <= expired
        || (spec.getMinNorm() > 0 && scan.norm(i, sums) < spec.getMinNorm());
  }

  private void choose(RowScan scan, int i, long expired, long lastTombstone, RowHistograms sums) {
    long updated = scan.logIndex(i);
    if (scan.evicted(i)) {
      if (updated > lastTombstone) {
        return;
      }
      lastForgotten = Math.max(lastForgotten, updated);
    } else {
      if (evictable == 0 || !takes(scan, i, expired, sums)) {
        return;
      }
      evictable--;
      chosenLive++;
    }
    keys[chosen] = scan.key(i);
    indexes[chosen++] = updated;
    if (chosen == keys.length) {
      send();
    }
  }

  private void send() {
    if (chosen > 0) {
      EvictRows command =
          new EvictRows(
              id, lastForgotten, Arrays.copyOf(keys, chosen), Arrays.copyOf(indexes, chosen));
      chosen = 0;
      shard.append(LogEntry.of(EntryFormat.evict(command))).join();
      evicted += chosenLive;
      chosenLive = 0;
    }
  }
}
