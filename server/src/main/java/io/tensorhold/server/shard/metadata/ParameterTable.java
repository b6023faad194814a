package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.SharedRecords;
import io.tensorhold.server.store.ShardStore;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.NavigableMap;
import java.util.TreeMap;
import org.jspecify.annotations.Nullable;

/**
 * Parameters of a shard, and which of them have changed since the last flush.
 *
 * <p>The records are {@link SharedRecords}, in a list: a map's entry on each shard would take more
 * heap than the record does.
 */
public final class ParameterTable {
  /** Heap of an entry of {@link #changed}, besides the encoded record. */
  private static final int CHANGE_BYTES = 80;

  /** By unsigned id. New parameters have high ids, so few others move for them. */
  private final List<ParameterRecord> parameters = new ArrayList<>();

  /** Records changed since the last flush, and those of the current one; null deletes one. */
  private TreeMap<Long, byte @Nullable []> changed = new TreeMap<>(Long::compareUnsigned);

  private TreeMap<Long, byte @Nullable []> flushing = new TreeMap<>(Long::compareUnsigned);
  private long changedBytes;
  private long flushingBytes;

  void read(ShardStore store) {
    store.forEachParameter((id, bytes) -> put(ParameterRecord.of(bytes)));
  }

  /** Number of parameters with lower ids. */
  private int position(long id) {
    int low = 0;
    int high = parameters.size();
    while (low < high) {
      int middle = (low + high) >>> 1;
      if (Long.compareUnsigned(parameters.get(middle).id(), id) < 0) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low;
  }

  private boolean isAt(int position, long id) {
    return position < parameters.size() && parameters.get(position).id() == id;
  }

  private void put(ParameterRecord parameter) {
    int at = position(parameter.id());
    if (isAt(at, parameter.id())) {
      parameters.set(at, SharedRecords.of(parameter));
    } else {
      parameters.add(at, SharedRecords.of(parameter));
    }
  }

  public @Nullable ParameterRecord get(long id) {
    int at = position(id);
    return isAt(at, id) ? parameters.get(at) : null;
  }

  public Collection<ParameterRecord> all() {
    return parameters;
  }

  /** Adds a parameter; false if the table contains it. */
  boolean add(ParameterRecord parameter) {
    if (get(parameter.id()) != null) {
      return false;
    }
    replace(parameter);
    return true;
  }

  /** Replaces the record of a parameter. */
  public void replace(ParameterRecord parameter) {
    put(parameter);
    byte[] bytes = parameter.toBytes();
    changed.put(parameter.id(), bytes);
    changedBytes += CHANGE_BYTES + bytes.length;
  }

  /** Removes the parameters with the ids from first to last. */
  void drop(long first, long last) {
    int from = position(first);
    int to = from;
    while (to < parameters.size() && IdRanges.between(first, parameters.get(to).id(), last)) {
      changed.put(parameters.get(to++).id(), null);
    }
    parameters.subList(from, to).clear();
  }

  /** Heap of the new and changed records that no flush is writing yet. */
  public long changedBytes() {
    return changedBytes;
  }

  /** Records that a flush has to write. */
  public NavigableMap<Long, byte @Nullable []> beginFlush() {
    flushing = changed;
    flushingBytes = changedBytes;
    changedBytes = 0;
    changed = new TreeMap<>(Long::compareUnsigned);
    return flushing;
  }

  public void endFlush(boolean written) {
    if (!written) {
      flushing.putAll(changed); // later changes take precedence
      changed = flushing;
      changedBytes += flushingBytes;
    }
    flushing = new TreeMap<>(Long::compareUnsigned);
  }
}
