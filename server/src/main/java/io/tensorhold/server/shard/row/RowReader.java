package io.tensorhold.server.shard.row;

import io.tensorhold.numerics.Codec;
import io.tensorhold.numerics.DType;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.update.RowUpdate;
import io.tensorhold.server.store.RowLayout;
import java.lang.foreign.MemorySegment;
import java.util.Arrays;
import java.util.function.IntConsumer;
import org.jspecify.annotations.Nullable;

/**
 * Result of a read of rows, in the order of their keys. Rows can arrive in any order; those that
 * are left out leave gaps until {@link #finish}.
 */
final class RowReader implements RowCachePool.RowVisitor {
  private final RowUpdate update;
  private final ParameterRecord table;
  private final long[] keys;
  private final int first;
  private final Codec codec;
  private final MemorySegment out;
  private final long start;
  private final long bytes;
  private final @Nullable IntConsumer absent;
  private int[] gaps = new int[0];
  private int gapCount;

  /**
   * A result from {@code start} on, of the keys from {@code first} on.
   *
   * @param absent receives the positions of rows that no push has reached, which are left out; if
   *     it is null, they are read as their initializer defines them
   */
  RowReader(
      RowUpdate update,
      ParameterRecord table,
      long[] keys,
      int first,
      Codec codec,
      MemorySegment out,
      long start,
      @Nullable IntConsumer absent) {
    this.update = update;
    this.table = table;
    this.keys = keys;
    this.first = first;
    this.codec = codec;
    this.out = out;
    this.start = start;
    this.bytes = codec.bytes(DType.F32, table.settings().dim());
    this.absent = absent;
  }

  @Override
  public void row(int i, MemorySegment memory, long row) {
    if (RowLayout.live(memory, row)) {
      update.read(table, memory, row, codec, out, start + (i - first) * bytes);
    } else {
      RowCachePool.requireIntact(table, keys[i], memory, row);
      absent(i);
    }
  }

  @Override
  public void absent(int i) {
    if (absent == null) {
      update.readInitial(table, keys[i], codec, out, start + (i - first) * bytes);
      return;
    }
    if (gapCount == gaps.length) {
      gaps = Arrays.copyOf(gaps, Math.max(16, 2 * gapCount));
    }
    gaps[gapCount++] = i - first;
  }

  /** Closes the gaps in a result of so many rows, and returns its size in bytes. */
  long finish(int count) {
    if (absent == null || gapCount == 0) {
      return count * bytes;
    }
    Arrays.sort(gaps, 0, gapCount);
    long to = start;
    int gap = 0;
    for (int position = 0; position < count; position++) {
      if (gap < gapCount && gaps[gap] == position) {
        absent.accept(position);
        gap++;
      } else {
        long row = start + position * bytes;
        if (to != row) {
          MemorySegment.copy(out, row, out, to, bytes);
        }
        to += bytes;
      }
    }
    return to - start;
  }
}
