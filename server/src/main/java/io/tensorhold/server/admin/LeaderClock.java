package io.tensorhold.server.admin;

import io.tensorhold.server.catalog.FormatLevel;
import io.tensorhold.server.raft.ShardLog;
import java.util.HashMap;
import java.util.Map;
import java.util.function.LongSupplier;

/**
 * The times that a leader logs, by which rows age: the log's time at the start of its term, plus
 * the time for which it has led.
 *
 * <p>Only a log's first time is the wall clock's. A wall clock that is corrected, or that of
 * another host, could make all rows look old at once, and eviction can't be undone. So rows never
 * count as older than they are, and they don't age while nobody could push to them. For one thread.
 */
final class LeaderClock {
  /** What a log's time is ahead of the monotonic clock in a term. */
  private record Offset(long term, long millis) {}

  private final LongSupplier monotonicMillis;
  private final Map<Integer, Offset> offsets = new HashMap<>();

  LeaderClock(LongSupplier monotonicMillis) {
    this.monotonicMillis = monotonicMillis;
  }

  /** The present time of a shard that this server leads. */
  long read(ShardLog shard, int formatLevel) {
    long term = shard.leadership().term();
    shard.fence().join();
    long now = monotonicMillis.getAsLong();
    Offset offset = offsets.get(shard.shard());
    // A successor of an earlier release would age all rows by what the log is behind its clock.
    boolean mixed = formatLevel < FormatLevel.LEADER_TIME;
    if (mixed || offset == null || offset.term != term) {
      long logged = shard.state().rows().logTime();
      boolean first = logged == Long.MIN_VALUE;
      long time = first || mixed ? System.currentTimeMillis() : logged + shard.millisLed();
      offset = new Offset(term, time - now);
      offsets.put(shard.shard(), offset);
    }
    return now + offset.millis;
  }
}
