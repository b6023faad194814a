package io.tensorhold.cli;

import io.tensorhold.client.Session;
import io.tensorhold.client.Table;
import io.tensorhold.client.TableScan;
import io.tensorhold.client.TableVersion;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.TensorholdException;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.Operation;
import java.util.Arrays;
import java.util.BitSet;
import java.util.concurrent.CompletionException;
import org.jspecify.annotations.Nullable;

/**
 * Has a table follow another, of the same store or not, that nobody else writes to.
 *
 * <p>Changes are values and may be applied twice, so that nothing is lost when it is killed: the
 * version is kept by the caller after its changes are. When the source has forgotten evictions, all
 * its rows are taken again, and then those leave the copy that were not among them: the copy's own
 * log says which it got before.
 */
final class TableFollower {
  private static final int CHECKED_VALUES = 1 << 20;

  private final TensorholdClient from;
  private final Table source;
  private final TensorholdClient to;
  private final Table copy;
  private long rows;
  private long evicted;

  TableFollower(TensorholdClient from, Table source, TensorholdClient to, Table copy) {
    this.from = from;
    this.source = source;
    this.to = to;
    this.copy = copy;
  }

  /** Rows that the last turn brought. */
  long rows() {
    return rows;
  }

  /** Rows that the last turn evicted. */
  long evicted() {
    return evicted;
  }

  /**
   * Brings the copy from a version to the present one.
   *
   * @param version null: the copy is to begin anew
   */
  TableVersion follow(@Nullable TableVersion version) {
    rows = 0;
    evicted = 0;
    try (Session session = to.openSession("follow " + source.model().name())) {
      if (version != null) {
        try {
          return take(session, from.changes(source, version));
        } catch (TensorholdException e) {
          if (!e.reason().equals("CHANGES_GONE")) {
            throw e;
          }
        }
      }
      TableScan before = to.scan(copy);
      before.summary();
      TableVersion all = take(session, from.scan(source));
      leave(session, before.version());
      return all;
    }
  }

  private TableVersion take(Session session, TableScan scan) {
    scan.values(
        new TableScan.Values() {
          @Override
          public boolean rows(long[] keys, float[] values) {
            var _ = session.pushRows(copy, Operation.ASSIGN, keys, values);
            rows += keys.length;
            return true;
          }

          @Override
          public void evicted(long[] keys) {
            var _ = session.evictRows(copy, keys);
            evicted += keys.length;
          }
        });
    makeDurable(session);
    return scan.version();
  }

  /** Evicts the rows that the copy has had since before a version of its own. */
  private void leave(Session session, TableVersion before) {
    to.scan(copy)
        .keys(
            (shard, keys, updated) -> {
              long since = before.indexes().get(shard);
              long[] old = new long[keys.length];
              int count = 0;
              for (int i = 0; i < keys.length; i++) {
                if (updated[i] <= since) {
                  old[count++] = keys[i];
                }
              }
              int most = Math.max(1, CHECKED_VALUES / source.dim());
              for (int first = 0; first < count; first += most) {
                evictGone(session, Arrays.copyOfRange(old, first, Math.min(count, first + most)));
              }
            });
    makeDurable(session);
  }

  /** Asks the source too: a fork's row keeps its age when it is assigned what it has inherited. */
  private void evictGone(Session session, long[] keys) {
    BitSet lacking;
    try {
      lacking = from.pullWrittenRows(source, keys, new float[keys.length * source.dim()]).join();
    } catch (CompletionException e) {
      throw e.getCause() instanceof TensorholdException cause ? cause : e;
    }
    long[] gone = lacking.stream().mapToLong(i -> keys[i]).toArray();
    if (gone.length > 0) {
      var _ = session.evictRows(copy, gone);
      evicted += gone.length;
    }
  }

  private void makeDurable(Session session) {
    session.flush();
    if (copy.model().model().getSpec().getDurability() == Durability.CHECKPOINTED) {
      var _ = to.checkpoint(copy.model());
    }
  }
}
