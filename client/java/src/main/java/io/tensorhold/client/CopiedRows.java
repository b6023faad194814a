package io.tensorhold.client;

import io.tensorhold.proto.v1.ScanRowsRequest;
import io.tensorhold.proto.v1.Version;
import java.util.BitSet;
import java.util.Set;
import org.jspecify.annotations.Nullable;

/** The rows that a table has in a version, in this process's memory. They never change. */
record CopiedRows(Table table, RowMap rows) {
  /** Reasons for which changes between two versions can't be had, but all rows of the later one. */
  private static final Set<String> GONE = Set.of("CHANGES_GONE", "VERSION_UNKNOWN");

  /**
   * Reads them.
   *
   * @param former rows of any version; if it is an earlier one of this table, only changes travel
   */
  static CopiedRows read(
      ClusterConnection cluster, Table table, Version version, @Nullable CopiedRows former) {
    ScanRowsRequest.Builder scan = ScanRowsRequest.newBuilder().setVersion(version.getId());
    if (former != null
        && table.id() == former.table.id()
        && version.getId() >= former.version().getId()) {
      try {
        scan.setSinceVersion(former.version().getId());
        return filled(cluster, table, scan, new RowMap(former.rows, version));
      } catch (TensorholdException e) {
        if (!GONE.contains(e.reason())) {
          throw e;
        }
      }
    }
    return filled(cluster, table, scan.clearSinceVersion(), new RowMap(version));
  }

  private static CopiedRows filled(
      ClusterConnection cluster, Table table, ScanRowsRequest.Builder scan, RowMap rows) {
    new TableScan(cluster, table, null, scan.build()).values(rows);
    return new CopiedRows(table, rows);
  }

  Version version() {
    return rows.version;
  }

  /** See {@link TableCopy#lookup}. */
  BitSet lookup(long[] keys, float[] values) {
    int dim = table.dim();
    RowBatch.requireValues(table, keys, values);
    BitSet missing = new BitSet();
    for (int i = 0; i < keys.length; i++) {
      float[] row = rows.get(keys[i]);
      if (row == null) {
        missing.set(i);
      } else {
        System.arraycopy(row, 0, values, i * dim, dim);
      }
    }
    return missing;
  }
}
