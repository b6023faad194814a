package io.tensorhold.server.shard.metadata;

import io.tensorhold.server.base.IdRanges;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.shard.command.ParameterRecord;
import java.io.DataInput;
import java.io.DataOutput;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Replicated state for the admission and expiry of rows: how often keys were pushed lately, when
 * log entries were made, and which tombstones were removed.
 */
public final class RowExpiry {
  public final LogClock clock = new LogClock();
  private final TreeMap<Long, Long> tombstones = new TreeMap<>(Long::compareUnsigned);
  private final TreeMap<Long, FrequencySketch> frequencies = new TreeMap<>(Long::compareUnsigned);

  /** By table, the size of the sketch that it has or is about to get. Not replicated. */
  private final Map<Long, Long> reserved = new ConcurrentHashMap<>();

  private long reservedBytes;
  private final AtomicLong sketchBytes = new AtomicLong();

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
        table.id(), id -> counted(id, new FrequencySketch(table.settings().admission().window())));
  }

  /** Whether a table needs a sketch for which no space is reserved. Needs no lock. */
  public boolean lacksSketch(ParameterRecord table) {
    return table.settings().admission().counts() && !reserved.containsKey(table.id());
  }

  /**
   * Reserves space for a table's sketch, until the table is dropped.
   *
   * @throws Refusal LIMIT if there is none
   */
  public void reserveSketch(ParameterRecord table) {
    if (lacksSketch(table)) {
      long bytes = FrequencySketch.bytes(table.settings().admission().window());
      if (reservedBytes + bytes > Limits.SKETCH_BYTES) {
        throw Refusal.limit(
            "sketch-bytes",
            reservedBytes + bytes,
            Limits.SKETCH_BYTES,
            "bytes of the admission counts of all tables on a shard: value=%d limit=%d; use smaller admission windows, or delete models");
      }
      count(table.id(), bytes);
    }
  }

  private FrequencySketch counted(long table, FrequencySketch sketch) {
    count(table, sketch.bytes());
    sketchBytes.addAndGet(sketch.bytes());
    return sketch;
  }

  private void count(long table, long bytes) {
    if (reserved.putIfAbsent(table, bytes) == null) {
      reservedBytes += bytes;
    }
  }

  public void drop(long first, long last) {
    tombstones.keySet().removeIf(table -> IdRanges.between(first, table, last));
    reserved.keySet().removeIf(table -> IdRanges.between(first, table, last));
    reservedBytes = reserved.values().stream().mapToLong(Long::longValue).sum();
    for (long table : List.copyOf(frequencies.keySet())) {
      if (IdRanges.between(first, table, last)) {
        FrequencySketch dropped = frequencies.remove(table);
        sketchBytes.addAndGet(-dropped.bytes());
        dropped.close();
      }
    }
  }

  /** Size of all sketches; needs no lock. */
  public long bytes() {
    return sketchBytes.get();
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
      long table = in.readLong();
      frequencies.put(table, counted(table, FrequencySketch.of(in)));
    }
  }
}
