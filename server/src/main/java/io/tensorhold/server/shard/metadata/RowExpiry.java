package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.shard.command.ParameterRecord;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/**
 * Replicated state for the admission and expiry of rows: how often keys were pushed lately, when
 * log entries were made, and which tombstones were removed.
 */
public final class RowExpiry {
  public final LogClock clock = new LogClock();
  private final TreeMap<Long, Long> tombstones = new TreeMap<>(Long::compareUnsigned);
  private final TreeMap<Long, FrequencySketch> frequencies = new TreeMap<>(Long::compareUnsigned);

  /** Tombstones of a table up to this log index may have been removed; 0 if none has. */
  public long removedTombstones(long table) {
    return tombstones.getOrDefault(table, 0L);
  }

  public void removeTombstones(long table, long index) {
    if (index > removedTombstones(table)) {
      tombstones.put(table, index);
    }
  }

  /** How often keys were pushed lately to a table whose admission counts them. */
  public FrequencySketch frequencies(ParameterRecord table) {
    return frequencies.computeIfAbsent(
        table.id(), id -> new FrequencySketch(table.settings().admission().window()));
  }

  public void drop(long first, long last) {
    tombstones.keySet().removeIf(table -> IdRanges.between(first, table, last));
    for (long table : List.copyOf(frequencies.keySet())) {
      if (IdRanges.between(first, table, last)) {
        frequencies.remove(table).close();
      }
    }
  }

  public long bytes() {
    return frequencies.values().stream().mapToLong(FrequencySketch::bytes).sum();
  }

  /**
   * On disk: do not change.
   *
   * <pre>
   * u32 n, n × (u64 index, u64 time in ms since 1970), u32 n, n × (u64 table, u64 tombstones),
   * u32 n, n × (u64 table, u32 window, u32 pushes since the halving, 4 × window × u8 counter)
   * </pre>
   */
  void write(DataOutput out) throws IOException {
    clock.write(out);
    out.writeInt(tombstones.size());
    for (Map.Entry<Long, Long> entry : tombstones.entrySet()) {
      out.writeLong(entry.getKey());
      out.writeLong(entry.getValue());
    }
    out.writeInt(frequencies.size());
    for (Map.Entry<Long, FrequencySketch> entry : frequencies.entrySet()) {
      out.writeLong(entry.getKey());
      entry.getValue().write(out);
    }
  }

  void read(DataInput in) throws IOException {
    clock.read(in);
    int count = in.readInt();
    for (int i = 0; i < count; i++) {
      tombstones.put(in.readLong(), in.readLong());
    }
    count = in.readInt();
    for (int i = 0; i < count; i++) {
      frequencies.put(in.readLong(), FrequencySketch.of(in));
    }
  }
}
