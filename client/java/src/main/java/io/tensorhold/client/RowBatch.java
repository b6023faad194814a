package io.tensorhold.client;

import io.tensorhold.proto.v1.Operation;
import io.tensorhold.wire.RowShards;
import java.lang.foreign.MemorySegment;
import java.lang.foreign.ValueLayout;
import java.nio.ByteOrder;

/**
 * The distinct keys of a batch in wire order, which is by shard and rising within a shard, with
 * their positions in the caller's arrays.
 *
 * <p>Keys are sorted by their bytes, lowest first, with their positions (LSD radix sort); bytes
 * that are the same in all keys are skipped, as most are. Then one more pass sorts by shard.
 */
final class RowBatch {
  private static final ValueLayout.OfFloat F32 =
      ValueLayout.JAVA_FLOAT_UNALIGNED.withOrder(ByteOrder.LITTLE_ENDIAN);

  /** Distinct keys, in wire order. */
  final long[] keys;

  /** How many of them there are. */
  final int count;

  /** The caller's positions, in wire order; those of one key together, rising. */
  final int[] positions;

  /** Where the positions of each key begin; one more for the end. */
  final int[] starts;

  /** Where the keys of each piece begin; one more for the end. */
  final int[] pieceStarts;

  private final int piecesPerShard;
  private final Table table;

  /**
   * Sorts keys.
   *
   * @param piecesPerShard that each shard's keys are cut into by their hashes
   */
  RowBatch(Table table, long[] asked, int shardCount, int piecesPerShard) {
    this.piecesPerShard = piecesPerShard;
    this.table = table;
    int pieces = shardCount * piecesPerShard;
    RowShards places = table.places(shardCount);
    int n = asked.length;
    long[] sorted = asked.clone();
    int[] order = new int[n];
    for (int i = 0; i < n; i++) {
      order[i] = i;
    }
    long varying = 0;
    for (int i = 1; i < n; i++) {
      varying |= asked[i] ^ asked[0];
    }
    long[] sortedTo = new long[n];
    int[] orderTo = new int[n];
    int[] counts = new int[257];
    for (int shift = 0; shift < 64; shift += 8) {
      if ((varying >>> shift & 0xff) == 0) {
        continue;
      }
      int flip = shift == 56 ? 0x80 : 0; // negative keys come first
      java.util.Arrays.fill(counts, 0);
      for (int i = 0; i < n; i++) {
        counts[(((int) (sorted[i] >>> shift) & 0xff) ^ flip) + 1]++;
      }
      for (int i = 0; i < 256; i++) {
        counts[i + 1] += counts[i];
      }
      for (int i = 0; i < n; i++) {
        int to = counts[((int) (sorted[i] >>> shift) & 0xff) ^ flip]++;
        sortedTo[to] = sorted[i];
        orderTo[to] = order[i];
      }
      long[] keysBefore = sorted;
      sorted = sortedTo;
      sortedTo = keysBefore;
      int[] orderBefore = order;
      order = orderTo;
      orderTo = orderBefore;
    }
    int[] pieceOf = new int[n];
    int[] next = new int[pieces + 1];
    for (int i = 0; i < n; i++) {
      pieceOf[i] = places.piece(sorted[i], piecesPerShard);
      next[pieceOf[i] + 1]++;
    }
    for (int i = 0; i < pieces; i++) {
      next[i + 1] += next[i];
    }
    for (int i = 0; i < n; i++) {
      int to = next[pieceOf[i]]++;
      sortedTo[to] = sorted[i];
      orderTo[to] = order[i];
    }
    keys = sortedTo;
    positions = orderTo;
    starts = new int[n + 1];
    pieceStarts = new int[pieces + 1];
    count = distinct(next);
  }

  /** Keeps one of equal keys, which are adjacent. */
  private int distinct(int[] pieceEnds) {
    int distinct = 0;
    int from = 0;
    for (int piece = 0; piece < pieces(); piece++) {
      pieceStarts[piece] = distinct;
      for (int i = from; i < pieceEnds[piece]; i++) {
        if (i == from || keys[i] != keys[distinct - 1]) {
          starts[distinct] = i;
          keys[distinct++] = keys[i];
        }
      }
      from = pieceEnds[piece];
    }
    pieceStarts[pieceStarts.length - 1] = distinct;
    starts[distinct] = positions.length;
    return distinct;
  }

  int pieces() {
    return pieceStarts.length - 1;
  }

  /** Number of keys of the piece that has most. */
  int largestPiece() {
    int largest = 0;
    for (int piece = 0; piece < pieces(); piece++) {
      largest = Math.max(largest, pieceStarts[piece + 1] - pieceStarts[piece]);
    }
    return largest;
  }

  /** The shard that a piece is of. */
  int shard(int piece) {
    return piece / piecesPerShard;
  }

  /** Checks that there are as many values as the keys take. */
  static void requireValues(Table table, long[] keys, float[] values) {
    long expected = (long) keys.length * table.dim();
    if (values.length != expected) {
      throw new TensorholdException(
          "PAYLOAD_LENGTH",
          "%d rows of %s, of %d elements each, take %d values: value=%d"
              .formatted(keys.length, table.name(), table.dim(), expected, values.length));
    }
  }

  /** The rows of some keys, in wire order; the last one if a key comes several times. */
  MemorySegment gather(MemorySegment rows, int rowBytes, int from, int to) {
    MemorySegment gathered = MemorySegment.ofArray(new byte[rowBytes * (to - from)]);
    for (int i = from; i < to; i++) {
      long row = (long) positions[starts[i + 1] - 1] * rowBytes;
      MemorySegment.copy(rows, row, gathered, (long) rowBytes * (i - from), rowBytes);
    }
    return gathered;
  }

  /**
   * The values of some keys, in wire order. If a key comes several times, the last ones if they are
   * weights, else their sum.
   */
  MemorySegment gather(Operation operation, float[] values, int dim, int from, int to) {
    MemorySegment rows = MemorySegment.ofArray(new byte[4 * dim * (to - from)]);
    boolean last =
        operation == Operation.ASSIGN
            || (operation == Operation.GRADIENT
                && table.model().parameter(table.name()).optimizerKind().equals("average"));
    for (int i = from; i < to; i++) {
      long at = 4L * dim * (i - from);
      int first = last ? starts[i + 1] - 1 : starts[i];
      MemorySegment.copy(values, positions[first] * dim, rows, F32, at, dim);
      for (int more = first + 1; more < starts[i + 1]; more++) {
        int source = positions[more] * dim;
        for (int e = 0; e < dim; e++) {
          rows.set(F32, at + 4L * e, rows.get(F32, at + 4L * e) + values[source + e]);
        }
      }
    }
    return rows;
  }
}
