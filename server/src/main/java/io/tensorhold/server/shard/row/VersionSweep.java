package io.tensorhold.server.shard.row;

import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.store.KeptRows;
import io.tensorhold.server.store.StoreException;
import java.util.NavigableSet;
import java.util.function.Consumer;

/**
 * Deletion of a table's rows on disk that were kept for deleted versions, some at a time, while the
 * shard serves. It is no part of the log: what no version has is not read, and not compared between
 * replicas.
 *
 * <p>The versions are those of a state that is on disk, so that no replay needs what is deleted.
 */
public final class VersionSweep {
  private final KeptRows.Deletion deletion;
  private final Consumer<VersionSweep> retry;

  /**
   * A sweep that {@link #step} makes.
   *
   * @param seals of the versions of a state
   * @param index of that state; rows that are kept for later seals stay
   * @param retry gets this sweep after a failure that may pass
   */
  VersionSweep(
      KeptRows stored,
      long table,
      NavigableSet<Long> seals,
      long index,
      Consumer<VersionSweep> retry) {
    this.retry = retry;
    this.deletion =
        stored.deletion(
            table, (key, seal, row) -> seal <= index && !VersionedRows.isRead(seals, seal, row, 0));
  }

  /**
   * Continues the sweep; false at its end.
   *
   * @throws Refusal UNAVAILABLE if the replica was closed
   */
  public boolean step() {
    try {
      return deletion.step();
    } catch (Refusal | StoreException e) {
      if (!(e instanceof StoreException failure && failure.damage())) {
        retry.accept(this);
      }
      throw e;
    }
  }
}
