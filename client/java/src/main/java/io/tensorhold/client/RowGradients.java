package io.tensorhold.client;

import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * Gradients of rows of a table, as a part of a worker's step; the table's optimizer makes one step
 * for each row.
 *
 * @param keys in any order; values of a key that comes several times are added up
 * @param values f32, row after row in the order of the keys; both arrays may be reused when the
 *     step has been submitted
 */
@SuppressWarnings("ArrayRecordComponent") // read once, and never changed
public record RowGradients(Table table, long[] keys, float[] values) {
  /** The same with each table once: a shard takes only the first gradient of a row in a step. */
  static List<RowGradients> byTable(List<RowGradients> all) {
    Map<Long, RowGradients> joined = new LinkedHashMap<>();
    all.forEach(some -> joined.merge(some.table.id(), some, RowGradients::followedBy));
    return List.copyOf(joined.values());
  }

  private RowGradients followedBy(RowGradients next) {
    long[] allKeys = Arrays.copyOf(keys, keys.length + next.keys.length);
    System.arraycopy(next.keys, 0, allKeys, keys.length, next.keys.length);
    float[] allValues = Arrays.copyOf(values, values.length + next.values.length);
    System.arraycopy(next.values, 0, allValues, values.length, next.values.length);
    return new RowGradients(table, allKeys, allValues);
  }
}
