package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.metadata.ShardMetadata;
import io.tensorhold.server.store.KeptRows;
import java.util.Map;
import java.util.NavigableMap;
import java.util.NavigableSet;
import java.util.Objects;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.function.LongPredicate;
import org.jspecify.annotations.Nullable;

/**
 * The sweeps that deleted versions call for. One can begin when a flush has written the state
 * without the version. Runs under the shard's lock.
 */
final class VersionSweeps {
  private final ShardMetadata metadata;
  private final KeptRows stored;

  /** Tables of which a version was deleted since the last flush began. */
  private final NavigableSet<Long> unswept = new TreeSet<>();

  /** Sweeps that the current flush makes possible, and those that can begin. */
  private Map<Long, VersionSweep> prepared = new TreeMap<>();

  private final TreeMap<Long, VersionSweep> ready = new TreeMap<>();

  /** Sweeps that go on after {@link #retry} or a flush; they add themselves without the lock. */
  private final NavigableMap<Long, VersionSweep> failed = new ConcurrentSkipListMap<>();

  private long lastTable;

  VersionSweeps(ShardMetadata metadata, KeptRows stored) {
    this.metadata = metadata;
    this.stored = stored;
    if (metadata.versions.anyDeleted()) { // an earlier process may not have swept all
      deleted(0, -1);
    }
  }

  /** Notes that a version of the model with these parameters was deleted. */
  void deleted(long first, long last) {
    for (ParameterRecord parameter : metadata.parameters.all()) {
      if (parameter.isTable() && IdRanges.between(first, parameter.id(), last)) {
        unswept.add(parameter.id());
      }
    }
  }

  /**
   * Whether the next flush will let a table with kept rows be swept. Tables without any are
   * dropped, since each log entry asks: what they keep from now on is for versions that exist.
   */
  boolean anyUnswept(LongPredicate hasKeptRows) {
    while (!unswept.isEmpty() && !hasKeptRows.test(unswept.getFirst())) {
      unswept.removeFirst();
    }
    return !unswept.isEmpty();
  }

  /** Prepares the sweeps of the state that a flush will write. */
  void beginFlush() {
    prepared = new TreeMap<>();
    for (long table : unswept) {
      NavigableSet<Long> seals = metadata.versions.seals(table);
      prepared.put(
          table,
          new VersionSweep(
              stored, table, seals, metadata.index, sweep -> failed.put(table, sweep)));
    }
    unswept.clear();
  }

  void endFlush(boolean written) {
    if (written) {
      retry();
      ready.putAll(prepared);
    } else {
      unswept.addAll(prepared.keySet());
    }
    prepared = new TreeMap<>();
  }

  /** Lets the sweeps go on that have failed. */
  void retry() {
    for (var one = failed.pollFirstEntry(); one != null; one = failed.pollFirstEntry()) {
      ready.putIfAbsent(one.getKey(), one.getValue());
    }
  }

  boolean anyReady() {
    return !ready.isEmpty();
  }

  /** The next sweep that can begin, of the tables in turn; null if there is none. */
  @Nullable VersionSweep next() {
    if (ready.isEmpty()) {
      return null;
    }
    lastTable = Objects.requireNonNullElse(ready.higherKey(lastTable), ready.firstKey());
    return ready.remove(lastTable);
  }
}
